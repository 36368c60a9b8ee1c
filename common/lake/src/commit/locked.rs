//! Commits for a program that holds a table's write lock. Other engines do not take that lock and may commit first, in
//! which case the caller rebuilds its commit on the new head, a limited number of times.

use std::future::Future;

use crate::catalog::{Catalog, TableId};
use crate::commit::Prepared;
use crate::error::LakeError;
use crate::error::answer::Outcome;
use crate::metadata::Loaded;
use crate::read::Reader;

/// The number of conflicts after which a task gives up.
const TRIES: usize = 20;

/// The commits of one task on a table.
pub struct Commits<'a> {
    catalog: &'a Catalog,
    table: &'a TableId,
    reader: &'a Reader,
    lost: usize,
}

impl<'a> Commits<'a> {
    pub fn new(catalog: &'a Catalog, table: &'a TableId, reader: &'a Reader) -> Self {
        Self { catalog, table, reader, lost: 0 }
    }

    /// Sends a commit once `held` confirms that the write lock is still held. Returns `None` after a conflict, for the
    /// caller to rebuild the commit. The metadata files of a commit that is not sent or that conflicts are deleted.
    pub async fn send<E: From<LakeError>>(
        &mut self,
        prepared: Prepared,
        held: impl Future<Output = Result<(), E>>,
    ) -> Result<Option<Loaded>, E> {
        if let Err(lost) = held.await {
            prepared.discard(self.reader).await;
            return Err(lost);
        }
        match prepared.apply(self.catalog, self.table, self.reader).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if error.outcome() == Outcome::LostRace && self.lost + 1 < TRIES => {
                self.lost += 1;
                tracing::info!(table = %self.table, "the table was changed concurrently; retrying the commit");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}
