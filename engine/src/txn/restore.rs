//! Plans a snapshot that has the files of an earlier one. [`LakeTransaction::change_files`] adds it.

use std::sync::Arc;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_lake::commit::{self, restore};
use coldfront_lake::read::Reader;
use iceberg::spec::Snapshot;

use super::LakeTransaction;
use crate::request::IsCanceled;

impl LakeTransaction {
    /// Returns the change that gives a table exactly the files of `target`, with their data sequence numbers. The
    /// table's metadata need not list that snapshot, but its files must exist.
    pub fn plan_restore(
        &mut self,
        table: &TableRef,
        target: &Snapshot,
        is_canceled: IsCanceled<'_>,
    ) -> Result<commit::Change, Failure> {
        let (metadata, objects) = (self.table(table, is_canceled)?, self.instance.objects.clone());
        self.require_writable(table, &metadata)?;
        let reader = Reader::uncached(Arc::new(objects.table(&metadata)));
        let change = objects.wait(is_canceled, restore::plan(&reader, &metadata, target))?;
        objects.wait(is_canceled, restore::check_files(objects.stores.as_ref(), &change))?;
        Ok(change)
    }
}
