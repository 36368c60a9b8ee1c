//! Changes tables of format version 3 with raw SQL, because only DuckDB writes row lineage and deletion vectors.

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::quote::literals;
use coldfront_core::write::{Action, RowIds, Rows};
use coldfront_lake::metadata::NewFile;

use super::RawTransaction;
use crate::request::Request;

impl RawTransaction<'_> {
    /// Returns the number of deleted rows.
    pub fn change_format_3(
        &mut self,
        request: &Request,
        table: &TableRef,
        actions: &[Action],
        added: &[NewFile],
    ) -> Result<u64, Failure> {
        let mut deleted = 0;
        for action in actions {
            let source = match action {
                Action::Update(Rows { input, .. }) | Action::Delete(RowIds::Input(input)) => {
                    format!("coldfront_input({input})")
                }
                Action::Delete(RowIds::Query(sql)) => format!("({sql})"),
                Action::Truncate => {
                    self.execute(request, &format!("DELETE FROM {table}"))?;
                    continue;
                }
                _ => continue,
            };
            let condition = "t.filename = s.f AND t.file_row_number = s.n";
            deleted += self
                .execute(request, &format!("DELETE FROM {table} AS t USING {source} AS s (f, n) WHERE {condition}"))?;
        }
        if !added.is_empty() {
            let files = literals(added.iter().map(|new| new.file.file_path()));
            self.execute(
                request,
                &format!("INSERT INTO {table} FROM read_parquet([{files}], hive_partitioning = false)"),
            )?;
        }
        Ok(deleted)
    }
}
