//! Runs a statement in the engine outside of a plan and collects its rows.

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::{
    frame::{Delivery, Kind, Query, Scope, Weight},
    write::is_query,
};

use super::{client::Interrupts, copy_guard, session, write};
use crate::{
    catalog::relocation,
    convert::text_rows,
    error::{Error, Result},
    pg::xact,
};

/// Runs a statement and collects about `limit` rows, converted by `convert`. Returns `None` if a query's result has
/// unsupported types. Unless it `is_raw`, it runs on the engine's own scans.
pub fn collect<T>(
    sql: &str,
    scope: Scope,
    is_raw: bool,
    limit: usize,
    convert: impl Fn(&RecordBatch) -> Result<Vec<T>>,
) -> Result<Option<Vec<T>>> {
    let mut out = Vec::new();
    let mut take = |batch: &RecordBatch| {
        out.extend(convert(batch)?);
        Ok(out.len() < limit)
    };
    let is_known = read_batches(sql, scope, is_raw, Delivery::Streamed, text_rows::are_known, &mut take)?;
    Ok(is_known.then_some(out))
}

/// Runs a query on the engine's own scans, and passes each batch to `take` until it returns false.
pub fn scan(sql: &str, scope: Scope, take: &mut dyn FnMut(&RecordBatch) -> Result<bool>) -> Result<()> {
    read_batches(sql, scope, false, Delivery::Streamed, |_| true, take).map(drop)
}

/// Like [`scan`], but the query also sees the rows that delete files have removed.
pub fn scan_with_deleted(sql: &str, scope: Scope, take: &mut dyn FnMut(&RecordBatch) -> Result<bool>) -> Result<()> {
    read_batches(sql, scope, false, Delivery::WithDeleted, |_| true, take).map(drop)
}

/// Like [`scan`], but the query sees only about so many rows of each table.
pub fn scan_sample(
    sql: &str,
    scope: Scope,
    rows: u64,
    take: &mut dyn FnMut(&RecordBatch) -> Result<bool>,
) -> Result<()> {
    read_batches(sql, scope, false, Delivery::Sample(rows), |_| true, take).map(drop)
}

/// Runs a statement and passes each batch to `take` until it returns false. Returns false if `accepts` rejects a
/// query's schema.
fn read_batches(
    sql: &str,
    scope: Scope,
    is_raw: bool,
    delivery: Delivery,
    accepts: impl Fn(&arrow_schema::Schema) -> bool,
    take: &mut dyn FnMut(&RecordBatch) -> Result<bool>,
) -> Result<bool> {
    // DuckDB's own Iceberg reader opens each file at the location that the metadata gives.
    if is_raw {
        relocation::await_relocation();
    }
    session::ensure_connected()?;
    if scope == Scope::Write && !is_query(sql) {
        write::admit_raw_sql(sql)?;
    }
    let unreadable =
        |e: arrow_schema::ArrowError| Error::EngineLost { cause: format!("Could not decode the engine's rows: {e}.") };
    let mut decoder = StreamDecoder::new();
    let stream = session::with(|s| {
        s.refuse_doomed()?;
        s.txn.used = true;
        // Callers pass snapshot 0 to request a new one.
        let scope = match scope {
            Scope::Read(_) => Scope::Read(s.new_snapshot()),
            Scope::Write => Scope::Write,
        };
        let stream = s.new_stream();
        if is_raw { s.send_write_context(scope, sql) } else { s.send_context(scope, sql) }?;
        let release = s.take_released();
        let request = Query {
            stream,
            scope,
            sql: sql.to_owned(),
            search: None,
            is_raw,
            tracked: Vec::new(),
            uncommitted: Vec::new(),
            delivery,
            file_choice: None,
            is_spooled: false,
            weight: Some(Weight::of(is_raw)),
            release,
        };
        let call =
            |c: &mut crate::engine::client::Connection| c.call(Kind::Query, Kind::Schema, &request, Interrupts::Serve);
        let frame = if scope == Scope::Write { s.write_call(call)? } else { call(s.connection()?)? };
        if let Scope::Read(snapshot) = scope {
            s.release_snapshot(snapshot);
        } else if !is_query(sql) {
            // Only the engine knows which tables the statement wrote to.
            s.txn.raw_writes.push(xact::writing_command() + 1);
            s.txn.writes += 1;
            // Plans may rely on generated columns, which raw SQL does not compute.
            crate::pg::inval::discard_plans();
        }
        decoder.decode(&mut Buffer::from_vec(frame.payload)).map_err(unreadable)?;
        Ok(stream)
    })?;
    if scope == Scope::Write && !is_query(sql) {
        // As after a function's write to a heap table, each new snapshot sees it, even before the calling statement ends.
        xact::see_last_command();
        copy_guard::check_raw_write()?;
    }
    if is_query(sql) && decoder.schema().is_some_and(|schema| !accepts(&schema)) {
        session::with(|s| s.close_stream(stream));
        return Ok(false);
    }
    loop {
        let frame = session::with(|s| s.fetch(stream))?;
        if frame.kind == Kind::End {
            return Ok(true);
        }
        if let Some(batch) = decoder.decode(&mut Buffer::from_vec(frame.payload)).map_err(unreadable)?
            && !take(&batch)?
        {
            session::with(|s| s.close_stream(stream));
            return Ok(true);
        }
    }
}
