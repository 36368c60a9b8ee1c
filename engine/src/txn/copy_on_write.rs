//! Replaces a transaction's delete files with copies of their data files, if the table's properties ask for that.
//!
//! The backend requests this once, just before the commit. Until then, its cursors and undrained changes rely on the
//! positions of rows, and a file that many statements change is copied only once.

use std::collections::HashSet;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_lake::commit::{self, copy_on_write};
use coldfront_lake::read::Reader;
use coldfront_lake::{LakeError, view};

use super::LakeTransaction;
use crate::request::IsCanceled;

impl LakeTransaction {
    pub fn tables_to_copy(&self) -> Vec<TableRef> {
        let needs_copies = |table: &TableRef| self.unfilled.contains(table) || !self.files_to_copy(table).is_empty();
        self.changed_tables().into_iter().filter(needs_copies).collect()
    }

    pub(super) fn files_to_copy(&self, table: &TableRef) -> HashSet<String> {
        let written = self.changes.change_of(table).into_iter().flat_map(|change| &change.files);
        written.filter_map(|file| self.interim_deletes.get(file).cloned()).collect()
    }

    /// Copies the data files that lack the default of an added column, and reveals the hidden columns.
    pub fn write_defaults(&mut self, table: &TableRef, is_canceled: IsCanceled<'_>) -> Result<(), Failure> {
        let metadata = self.table(table, is_canceled)?;
        self.require_writable(table, &metadata)?;
        self.reveal(table, &metadata)?;
        let (metadata, objects) = (self.table(table, is_canceled)?, self.instance.objects.clone());
        let reader = Reader::uncached(self.staging.io(table, &metadata, None));
        let change = objects.wait(is_canceled, async {
            let paths =
                view::lacking_defaults(&reader, &metadata).await?.iter().map(|file| file.path.clone()).collect();
            match copy_on_write::rewrite(&reader, &metadata, paths, self.write_options(table)).await? {
                change if change.removed.is_empty() => commit::move_specs(&reader, &metadata).await,
                change => Ok(Some(change)),
            }
        })?;
        if let Some(change) = change {
            self.change_files(table, change, is_canceled)?;
        }
        self.unfilled.remove(table);
        Ok(())
    }

    pub fn copy_on_write(&mut self, table: &TableRef, is_canceled: IsCanceled<'_>) -> Result<(), Failure> {
        if self.unfilled.contains(table) {
            self.write_defaults(table, is_canceled)?;
        }
        let (metadata, objects) = (self.table(table, is_canceled)?, self.instance.objects.clone());
        let reader = Reader::uncached(self.staging.io(table, &metadata, None));
        let rewrite = copy_on_write::rewrite(&reader, &metadata, self.files_to_copy(table), self.write_options(table));
        match objects.wait(is_canceled, async { Ok(rewrite.await) })? {
            Ok(change) if change.removed.is_empty() => Ok(()),
            Ok(change) => self.change_files(table, change, is_canceled),
            // No later drain could copy these rows either, and their changes have been acknowledged.
            Err(error @ (LakeError::Refused(_) | LakeError::Arrow { .. } | LakeError::Parquet { .. })) => {
                tracing::warn!(%table, %error, "could not copy the changed data files; committing delete files instead");
                Ok(())
            }
            Err(error) => Err(objects.failure(&error)),
        }
    }
}
