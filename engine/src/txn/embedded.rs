//! Prepares a commit to the embedded lake: writes a new metadata file for each table and makes all files durable. The
//! commit takes effect when PostgreSQL has stored the new locations and committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use coldfront_core::frame::{Failure, Moved, Source};
use coldfront_lake::LakeError;
use coldfront_lake::embedded::Error;
use iceberg::spec::TableMetadata;

use super::{Change, LakeTransaction};
use crate::catalog::embedded::Catalog;
use crate::error;
use crate::journal::attempts::Attempt;
use crate::publish::change::parse;
use crate::request::IsCanceled;

/// A commit whose outcome PostgreSQL has yet to report. If it never does, all files are kept.
pub struct Prepared {
    catalog: Arc<Catalog>,
    pub moved: Vec<Moved>,
    files: BTreeSet<String>,
    attempts: Vec<Attempt>,
}

impl LakeTransaction {
    pub(super) fn prepare(&self, catalog: &Arc<Catalog>, is_canceled: IsCanceled<'_>) -> Result<Prepared, Failure> {
        let (mut moved, mut files, mut attempts) = (Vec::new(), BTreeSet::new(), Vec::new());
        let file_of = |table| self.locations.get(table).and_then(Source::file).map(str::to_owned);
        for change in self.changes.all() {
            if let Change::Drop { table, purge, is_new: false } = change {
                let from = file_of(table).ok_or_else(|| error::no_table(table))?;
                moved.push(Moved { table: table.clone(), from: Some(from), to: None, purge: *purge });
            }
        }
        for (table, change) in self.changes.changed_tables() {
            let staged = change.creation.as_ref().map(|_| TableMetadata::clone(&change.base));
            let from = file_of(table).filter(|_| staged.is_none());
            let updates = parse(table, change.dated_updates().into())?;
            let (shared, name, base, required) =
                (catalog.clone(), table.name.clone(), from.clone(), change.requirements());
            // A clone has its own copy of a warehouse in the data directory, so nobody looks for its commits there.
            let records = (!shared.files.is_in_data_directory).then(|| self.instance.journals.attempts.clone());
            let write = move || {
                let next = shared.files.build_next(&name, base.as_deref(), staged, &required, updates)?;
                let attempt = records.map(|records| records.begin(&next.table_uuid, &next.location));
                shared.files.write(&next.location, &next.content).map(|()| (next.location, attempt))
            };
            let next = match self.instance.lake.has_directory() {
                true => write(),
                // After a cancellation the thread may still write its file, which is then an orphan.
                false => {
                    let task = async { tokio::task::spawn_blocking(write).await.map_err(LakeError::Task) };
                    self.instance.objects.wait(is_canceled, task)?
                }
            };
            let (to, attempt) = next.map_err(failure)?;
            attempts.extend(attempt);
            self.staging.adopt(&to);
            files.extend(change.files.iter().chain([&to]).cloned());
            moved.push(Moved { table: table.clone(), from, to: Some(to), purge: false });
        }
        catalog.files.sync(&files).map_err(failure)?;
        // The mark protects the files even if the journal cannot be removed.
        self.staging.committing();
        self.staging.committed();
        Ok(Prepared { catalog: catalog.clone(), moved, files, attempts })
    }
}

impl Prepared {
    /// Removes the files that PostgreSQL's commit or rollback has made obsolete.
    pub fn settle(self, committed: bool) {
        if !committed {
            // The records stay if a file cannot be removed.
            match self.catalog.files.remove(&self.files) {
                Ok(()) => self.attempts.into_iter().for_each(Attempt::end),
                Err(error) => tracing::warn!(%error, "could not remove the files of a commit that was rolled back"),
            }
            return;
        }
        self.attempts.into_iter().for_each(Attempt::end);
        for metadata in self.moved.iter().filter(|moved| moved.purge).filter_map(|moved| moved.from.as_ref()) {
            if let Err(error) = self.catalog.files.purge(metadata) {
                tracing::warn!(%error, "could not remove the files of a dropped table");
            }
        }
    }
}

fn failure(cause: Error) -> Failure {
    match cause {
        Error::Conflict(message) => error::conflict(&message),
        other => error::from_embedded(&other.into()),
    }
}
