//! Sends a scan's query to the engine.

use coldfront_core::{
    allocator,
    frame::{Delivery, FileChoice, Kind, Query, Scope, Weight},
    vector::Search,
};

use super::{
    node::{ScanNode, ScanTable},
    output::Output,
    shared,
    snapshot::{self, Access, Choice},
};
use crate::{
    catalog::{embedded, installation, lake, table::Table},
    convert::KEPT_BUFFER_BYTES,
    delta::{ReadCheck, dependencies},
    engine::{
        client::{Connection, Interrupts},
        session,
        version::Version,
    },
    error::Result,
    pg::{
        statistics::{self, Counter},
        xact,
    },
    txn::{joint, subxact},
    watermark,
};

/// The parts of a scan that depend on the kind of its plan node.
pub trait Scan {
    fn node(&mut self) -> &mut ScanNode;

    /// Builds the request for the given version of each table, and sends the rows that it needs from PostgreSQL.
    fn request(&self, versions: &[Version]) -> Result<Request>;
}

/// A query for the engine, and the layout of its result.
#[derive(Default)]
pub struct Request {
    pub sql: String,
    pub search: Option<Search>,
    pub delivery: Delivery,
    pub file_choice: Option<FileChoice>,
    pub is_spooled: bool,
    pub weight: Weight,
    pub outputs: Vec<Output>,
    /// The file name and the row number follow the outputs.
    pub with_row_ids: bool,
    /// The statement may change or lock the rows that it finds.
    pub writes: bool,
}

/// Opens the scan's stream on the table versions that match the statement's snapshot. The stream stays closed if the
/// scan's one-time condition is false.
pub fn open(scan: &mut impl Scan, access: Access) -> Result<()> {
    let node = &*scan.node();
    let choices = node.tables.iter().map(|table| snapshot::choose(node, table, access)).collect::<Result<Vec<_>>>();
    if !node.may_have_rows() {
        // Hot rows stay readable until the extension has been updated.
        return choices.map(drop).or_else(|error| installation::check_version().map_or(Ok(()), |()| Err(error)));
    }
    let choices = choices?;
    let sent = send(scan, &choices, access);
    let node = scan.node();
    if let Err(error) = sent {
        let mut read = node.tables.iter().zip(pinned(node, &choices, access));
        return Err(read.find_map(|(table, version)| snapshot::expired(&table.name, version, &error)).unwrap_or(error));
    }
    for (table, choice) in node.tables.iter().zip(choices).filter(|(_, choice)| choice.is_new) {
        shared::choose(node.executor(), &table.name, snapshot::pinned(table, choice.version, access));
    }
    Ok(())
}

fn pinned(node: &ScanNode, choices: &[Choice], access: Access) -> Vec<Version> {
    node.tables.iter().zip(choices).map(|(table, choice)| snapshot::pinned(table, choice.version, access)).collect()
}

/// At REPEATABLE READ and SERIALIZABLE, records the snapshot in which the transaction first reads each table.
fn note_heads(node: &ScanNode, choices: &[Choice]) -> Result<()> {
    if xact::uses_transaction_snapshot() {
        for (table, choice) in node.tables.iter().zip(choices) {
            session::with(|s| s.note_head(&table.name, choice.version))?;
        }
    }
    Ok(())
}

fn send(scan: &mut impl Scan, choices: &[Choice], access: Access) -> Result<()> {
    lake::require_configured()?;
    session::ensure_connected()?;
    // Run-time values may come from other scans, which must not reconnect after this one has sent its inputs.
    session::with(|s| s.txn.mark_used());
    if access == Access::Isolated {
        // Its SQL names the heads. Other scans note them as close to the engine's own lookup as possible.
        note_heads(scan.node(), choices)?;
    }
    let versions = pinned(scan.node(), choices, access);
    let Request { sql, search, delivery, file_choice, is_spooled, weight, outputs, with_row_ids, writes } =
        scan.request(&versions)?;
    allocator::keep_buffers(KEPT_BUFFER_BYTES);

    let node = scan.node();
    // A scan that computed a run-time value may have renewed the read scope, so it is looked up only now.
    let scope = if access.uses_write_scope() { Scope::Write } else { Scope::Read(shared::scope(node.executor())) };
    let check = |(table, choice): (&ScanTable, &Choice)| {
        let scope = if table.visible_writes.is_some() { Scope::Write } else { scope };
        let check = ReadCheck::new(&table.name, table.foreign_table, table.delta?, choice.version, scope, writes);
        let is_overtaken = table.visible_writes.is_some_and(|seen| seen != session::with(|s| s.txn.write_count()));
        Some(if is_overtaken { check.of_earlier_state() } else { check })
    };
    let checks: Vec<ReadCheck> = node.tables.iter().zip(choices).filter_map(check).collect();
    let uncommitted =
        node.tables.iter().filter_map(|table| Some((table.name.clone(), table.visible_writes?))).collect();
    let tracked = checks.iter().filter_map(ReadCheck::tracked).collect();
    session::with(|s| s.refuse_doomed())?;
    note_heads(node, choices)?;
    let (stream, schema) = session::with(|s| {
        s.send_context(scope, &sql)?;
        let (stream, release) = (s.new_stream(), s.take_released());
        let query = Query {
            stream,
            scope,
            sql,
            search,
            is_raw: false,
            delivery,
            file_choice,
            is_spooled,
            weight: Some(weight),
            tracked,
            uncommitted,
            release,
        };
        let call = |c: &mut Connection| c.call(Kind::Query, Kind::Schema, &query, Interrupts::Serve);
        let response = if scope == Scope::Write { s.write_call(call) } else { call(s.connection()?) };
        response.map(|frame| (stream, frame.payload))
    })?;
    subxact::note_stream(stream);
    node.stream.start(stream, schema, outputs, with_row_ids)?;
    if !embedded::is_used() {
        // After a missed cutover, a change of rows since the choice would have selected a state without the moved rows.
        for (table, _) in node.tables.iter().zip(choices).filter(|(_, choice)| choice.is_new) {
            joint::refuse_unreadable(&table.name, node.snapshot())?;
        }
    }
    for (table, choice) in node.tables.iter().zip(choices) {
        watermark::served(&table.name, choice.version, None);
        Table::real_table_of(table.foreign_table).inspect(|real| statistics::count_for(*real, Counter::Scans, 1));
        // A real table knows more exactly what it reads.
        if let Some(delta) = table.delta.filter(|_| !node.is_nested) {
            dependencies::read(table.foreign_table, delta, node.snapshot(), || None);
        }
    }
    checks.iter().try_for_each(|check| check.run(node.snapshot()))
}
