//! Runs the extension's queries on the engine's own scans. A transaction reads one state of each table.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::frame::{Delivery, Failure, FileChoice};
use coldfront_core::ident::TableRef;
use coldfront_core::lake_names::TableUse;
use coldfront_lake::deletes::positions::Positions;
use iceberg::spec::TableMetadata;

use super::row_ids;
use super::scopes::Transaction;
use crate::admission::Meter;
use crate::duckdb::{self, ResultStream};
use crate::index::DeferredReader;
use crate::input::SessionInputs;
use crate::instance::SessionConnection;
use crate::request::Request;
use crate::scan::{self, Probe, Rewritten, Sample, Scan, WholeFiles};
use crate::storage::Counters;

/// A query whose scans are bound to the states of their tables. It reads the same rows however often it starts.
pub struct BoundQuery {
    query: Rewritten,
    is_ahead: bool,
}

impl BoundQuery {
    pub fn counters(&self) -> Option<Arc<Counters>> {
        self.query.counters.clone()
    }

    pub fn start(&self, connection: &mut SessionConnection) -> Result<ResultStream, duckdb::Error> {
        if let Some(counters) = &self.query.counters {
            counters.files.store(0, Relaxed);
            counters.files_pruned.store(0, Relaxed);
        }
        if self.is_ahead { connection.stream_ahead(&self.query.sql) } else { connection.stream_query(&self.query.sql) }
    }
}

impl Transaction {
    /// Returns the state of a table that this transaction reads.
    pub fn table_metadata(&mut self, request: &Request, table: &TableRef) -> Result<Arc<TableMetadata>, Failure> {
        self.lake.table(table, &|| request.is_cancelled())
    }

    /// Starts a query without waiting for a place. The counters belong to its scans.
    pub fn read(
        &mut self,
        request: &Request,
        inputs: &SessionInputs,
        sql: &str,
        delivery: Delivery,
    ) -> Result<(ResultStream, Option<Arc<Counters>>), Failure> {
        let query = self.bind(request, inputs, sql, delivery, None, None)?;
        Ok((self.connection.call(request, |connection| query.start(connection))?, query.counters()))
    }

    /// Starts a query for [`Delivery::WholeFiles`].
    pub fn find_whole_files(
        &mut self,
        request: &Request,
        inputs: &SessionInputs,
        sql: &str,
        choice: Option<&FileChoice>,
    ) -> Result<ResultStream, Failure> {
        let files = WholeFiles::among(choice.cloned());
        let count = scan::rewrite(&format!("SELECT count(*) FROM ({sql})"), |used| {
            let mut scan = self.scan(request, inputs, used)?;
            scan.whole_files = Some(files.clone());
            Ok(scan)
        })?;
        self.connection.call(request, |connection| connection.execute(&count.sql))?;
        self.connection.call(request, |connection| connection.stream(&files.query()))
    }

    /// Opens the scans of a query. A probe applies to one of its tables.
    pub fn bind(
        &mut self,
        request: &Request,
        inputs: &SessionInputs,
        sql: &str,
        delivery: Delivery,
        probe: Option<(&TableRef, &Probe)>,
        meter: Option<Arc<Meter>>,
    ) -> Result<BoundQuery, Failure> {
        let query = scan::rewrite(sql, |used| {
            let mut scan = self.scan(request, inputs, used)?;
            scan.probe = probe.filter(|(table, _)| **table == used.table).map(|(_, probe)| probe.clone());
            scan.meter = meter.clone();
            scan.ignores_delete_files = delivery == Delivery::WithDeleted;
            if let Delivery::Sample(rows) = delivery {
                scan.sample = Some(Sample::new(rows));
            }
            Ok(scan)
        })?;
        Ok(BoundQuery { query, is_ahead: delivery == Delivery::Ahead })
    }

    fn scan(&mut self, request: &Request, inputs: &SessionInputs, used: &TableUse) -> Result<Scan, Failure> {
        let metadata = self.table_metadata(request, &used.table)?;
        let reader = Arc::new(DeferredReader::new(metadata.clone()));
        let mut scan =
            Scan::open(&self.connection.instance.objects, metadata, used.snapshot, &|| request.is_cancelled())?;
        scan.page_reader = Some(reader);
        let mut rows = Positions::new();
        used.tombstones.iter().try_for_each(|input| row_ids::add_input(&mut rows, inputs, *input))?;
        scan.tombstones = rows.into_iter().map(|(file, rows)| (file, Arc::new(rows))).collect();
        scan.add_staged(&inputs.files(&used.staged)?);
        Ok(scan)
    }
}
