//! Commits of a program that holds a table's claim. Writers that know nothing of claims may still come in between: then the
//! commit is built anew on the head that they made, some times.

use std::future::Future;

use crate::LakeError;
use crate::catalog::{Catalog, Loaded, TableId};
use crate::commit::Prepared;
use crate::read::Reader;

/// Commits that others may win.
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

    /// Sends a commit if `held` says that the claim is still ours. None if the head had moved: it is to be built anew. What
    /// was written for one that is not applied is removed.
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
            Err(LakeError::Conflict { .. }) if self.lost + 1 < TRIES => {
                self.lost += 1;
                tracing::info!(table = %self.table, "the head moved; committing again");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}
