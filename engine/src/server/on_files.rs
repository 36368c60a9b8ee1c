//! Queries that are answered from files which the engine has chosen: see [`crate::pick`].

use coldfront_core::pick::Pick;
use iceberg::spec::TableMetadata;

use super::request::Request;
use super::scopes::Transaction;
use crate::duckdb::{Error, ResultStream};
use crate::instance::SessionConnection;
use crate::pick::source;

impl Transaction {
    /// Opens `sql` on the files that can have its rows, and says how many these are. None where DuckDB is to read the table
    /// itself; the second value is what it has to be asked then, so that all queries of a transaction see one state.
    pub fn open_on_files(
        &mut self,
        request: &Request,
        pick: &Pick,
        sql: &str,
    ) -> (Option<(ResultStream, u64)>, Option<String>) {
        if self.reads_tables {
            return (None, None);
        }
        let (Some(before), Some(after)) = (sql.get(..pick.from), sql.get(pick.to..)) else { return (None, None) };
        let instance = self.connection.instance.clone();
        let place = self.lease.as_ref().and_then(|lease| lease.place(&pick.table));
        let picked = instance
            .picker
            .as_ref()
            .zip(instance.registration())
            .and_then(|(picker, catalog)| picker.pick(catalog, (pick, sql), place, &self.pinned));
        if let Some(picked) = picked {
            let text = picked.source.between(before, after);
            let open =
                |connection: &mut SessionConnection| match connection.are_complete(&picked.metadata, picked.unproven) {
                    Ok(true) => connection.stream_table_files(&text).map(Some),
                    Ok(false) => Ok(None),
                    Err(error) => Err(error),
                };
            match self.call(request, open) {
                Ok(None) => {}
                Ok(Some(live)) => {
                    self.pinned.insert(pick.table.clone(), picked.metadata);
                    return (Some((live, picked.files)), None);
                }
                Err(failure) => {
                    tracing::debug!(table = %pick.table, message = failure.message, "cannot read chosen files");
                    self.begin_anew();
                }
            }
        }
        self.reads_tables = true;
        let pinned = self.pinned.get(&pick.table).and_then(|metadata| metadata.current_snapshot_id());
        let same_state = pinned
            .filter(|_| pick.snapshot.is_none() && self.lease.is_none())
            .map(|id| format!("{before}{} AT (VERSION => {id}){after}", pick.table));
        (None, same_state)
    }

    /// A statement that fails may take its transaction along.
    fn begin_anew(&mut self) {
        if self.failed {
            let begun = self.connection.execute("ROLLBACK; BEGIN TRANSACTION READ ONLY");
            self.failed = begun.is_err();
        }
    }
}

impl SessionConnection {
    /// Whether all of these data files can be read without their table.
    fn are_complete(&mut self, metadata: &TableMetadata, files: Vec<String>) -> Result<bool, Error> {
        if files.is_empty() {
            return Ok(true);
        }
        let mut lacking = self.stream_table_files(&source::incomplete_files(metadata, &files))?;
        while let Some(chunk) = lacking.next_chunk()? {
            if chunk.num_rows() > 0 {
                return Ok(false);
            }
        }
        if let Some(picker) = &self.instance.picker {
            picker.prove(files);
        }
        Ok(true)
    }
}
