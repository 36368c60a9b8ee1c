//! Runs the extension's queries on the engine's own scans. A transaction reads one state of each table.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use coldfront_core::frame::{Delivery, Failure};
use coldfront_core::ident::TableRef;
use coldfront_core::lake_names::{self, TableUse};
use iceberg::spec::TableMetadata;

use super::request::Request;
use super::scopes::Transaction;
use super::session::SessionInputs;
use crate::duckdb::ResultStream;
use crate::error;
use crate::scan::{self, Scan, Tombstones};
use crate::storage::Counters;

/// The state in which a transaction first read each table.
pub type Pinned = HashMap<TableRef, Arc<TableMetadata>>;

/// Marks a query that has no rows in some snapshot.
struct EmptyResult;

impl Transaction {
    /// Returns the state of a table that this transaction reads.
    pub fn table_metadata(&mut self, request: &Request, table: &TableRef) -> Result<Arc<TableMetadata>, Failure> {
        if let Some(metadata) = self.pinned.get(table) {
            return Ok(metadata.clone());
        }
        let location = self.lease.as_ref().and_then(|lease| lease.place(table));
        let metadata =
            self.connection.instance.table_metadata(table, location.as_deref(), &|| request.is_cancelled())?;
        self.pinned.insert(table.clone(), metadata.clone());
        Ok(metadata)
    }

    /// Starts a query. The counters belong to its scans.
    pub fn read(
        &mut self,
        request: &Request,
        inputs: &SessionInputs,
        sql: &str,
        delivery: Delivery,
    ) -> Result<(ResultStream, Option<Arc<Counters>>), Failure> {
        let query = scan::rewrite(sql, |used| self.scan(request, inputs, used))?;
        let rows = self.call(request, |connection| match delivery {
            Delivery::Ahead => connection.stream_ahead(&query.sql),
            Delivery::Streamed | Delivery::Buffered => connection.stream_query(&query.sql),
        })?;
        Ok((rows, query.counters))
    }

    /// Prepares the tables of a raw query. DuckDB reports those that cannot be loaded.
    pub fn prepare_raw(&mut self, request: &Request, sql: &str) -> Result<(), Failure> {
        // The ownership of a table is checked with this function, also before a table with lost files is dropped.
        if sql.contains("iceberg_table_properties(") {
            return Ok(());
        }
        let (objects, is_canceled) = (self.connection.instance.objects.clone(), || request.is_cancelled());
        for table in lake_names::tables(sql) {
            if let Ok(metadata) = self.table_metadata(request, &table) {
                objects.wait(&is_canceled, Scan::open(&objects, metadata, None, &is_canceled)?.prepare_raw())?;
            }
        }
        Ok(())
    }

    fn scan(&mut self, request: &Request, inputs: &SessionInputs, used: &TableUse) -> Result<Scan, Failure> {
        let metadata = self.table_metadata(request, &used.table)?;
        let mut scan =
            Scan::open(&self.connection.instance.objects, metadata, used.snapshot, &|| request.is_cancelled())?;
        if let Some(input) = used.tombstones {
            let unreadable = || error::protocol(format!("input {input} is not a complete list of rows"));
            scan.tombstones = tombstones(inputs, input).ok_or_else(unreadable)?;
        }
        Ok(scan)
    }

    /// Returns whether a query of one table has a row. The absence of rows is cached for the table's state.
    pub fn has_row(
        &mut self,
        request: &Request,
        inputs: &SessionInputs,
        table: &TableRef,
        sql: &str,
    ) -> Result<bool, Failure> {
        let (metadata, objects) = (self.table_metadata(request, table)?, self.connection.instance.objects.clone());
        let state = (metadata.current_snapshot_id(), metadata.current_schema_id());
        let key = objects.table(&metadata).key.child(format!("{state:?} {sql}"));
        if objects.cache.parsed::<EmptyResult>(key).is_some() {
            return Ok(false);
        }
        let (mut rows, _) = self.read(request, inputs, sql, Delivery::Streamed)?;
        let has_row = self.call(request, |_| rows.next_chunk())?.is_some();
        if !has_row {
            objects.cache.add_parsed(key, EmptyResult, 0);
        }
        Ok(has_row)
    }
}

/// Reads an input of file names and row positions.
fn tombstones(inputs: &SessionInputs, number: u64) -> Option<Tombstones> {
    let mut reader = inputs.get(number).filter(|input| input.rows().is_some())?.reader().ok()?;
    let mut tombstones = Tombstones::new();
    while let Some(batch) = reader.next_batch().ok()? {
        let [files, positions] = batch.columns() else { return None };
        for (file, position) in files.as_string_opt::<i32>()?.iter().zip(positions.as_primitive_opt::<Int64Type>()?) {
            Arc::make_mut(tombstones.entry(file?.to_owned()).or_default()).insert(position?.try_into().ok()?);
        }
    }
    Some(tombstones)
}
