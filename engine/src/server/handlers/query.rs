//! `Query` opens a result stream, and `Fetch` returns its next batch.

use coldfront_core::frame::{Delivery, Failure, Frame, Kind, Query, Scope, Shortcut, StreamId};
use coldfront_core::ident::TableRef;
use coldfront_core::{lake_names, sqlstate};

use super::{json, make_ready, parse};
use crate::duckdb::ResultStream;
use crate::error;
use crate::server::request::Request;
use crate::server::stream::{Stream, StreamError};
use crate::server::worker::{Response, Worker};

pub fn query(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let query: Query = parse(frame)?;
    for number in &query.release {
        worker.streams.close_scope(Scope::Read(*number), &mut worker.scopes);
        worker.scopes.release(*number);
    }
    if worker.streams.contains(query.stream) {
        return Err(error::protocol(format!("stream {} is already open", query.stream)));
    }
    let is_raw = query.is_raw || query.scope == Scope::Write;
    let instance = make_ready(worker, request, query.scope, is_raw.then_some(&*query.sql).as_slice())?;
    if let Some(registration) = instance.registration().filter(|lake| lake.embedded().is_none()) {
        // The read will see at least the sequence number that is known before it starts.
        for table in lake_names::tables(&query.sql) {
            let sequence = registration.sequence_number(&table.namespace, &table.name);
            worker.served.insert(table, sequence);
        }
    }
    let places = std::mem::take(&mut worker.places);
    let transaction = worker.scopes.get(query.scope, &instance, &worker.session.inputs)?;
    let sql = transaction.locate(places, if is_raw { query.sql.clone() } else { String::new() });
    if !is_raw {
        for table in &query.tracked {
            worker.tracked.insert(table.clone(), transaction.table_metadata(request, table)?.current_snapshot_id());
        }
        let inputs = &worker.session.inputs;
        let shortcut = match &query.shortcut {
            Some(Shortcut { table, unless, sql }) if !transaction.has_row(request, inputs, table, unless)? => Some(sql),
            _ => None,
        };
        let (live, counters) = transaction.read(request, inputs, shortcut.unwrap_or(&query.sql), query.delivery)?;
        return respond(worker, request, &query, live, |stream| {
            stream.end.shortcut = shortcut.is_some();
            stream.counters = counters;
        });
    }
    transaction.prepare_raw(request, &query.sql)?;
    let sql = transaction.prepare(&sql)?;
    let located = |table| transaction.lease.as_ref().map_or_else(|| TableRef::clone(table), |lease| lease.table(table));
    let tracked: Vec<_> = query.tracked.iter().map(|table| (table.clone(), located(table))).collect();
    let opened = transaction.call(request, |connection| {
        for (table, located) in tracked {
            worker.tracked.insert(table, connection.current_snapshot(&located)?);
        }
        match query.scope {
            _ if query.delivery == Delivery::Ahead => connection.stream_ahead(&sql),
            Scope::Read(_) => connection.stream_query(&sql),
            Scope::Write => connection.stream(&sql),
        }
    });
    worker.scopes.undo_failed_write();
    respond(worker, request, &query, opened?, |_| {})
}

/// Registers the stream and returns its schema. `note` fills in the statistics that are sent at its end.
fn respond(
    worker: &mut Worker,
    request: &Request,
    query: &Query,
    live: ResultStream,
    note: impl FnOnce(&mut Stream),
) -> Result<Response, Failure> {
    let (mut stream, schema) = Stream::new(query.scope, live).map_err(|e| stream_failure(worker, request, &e))?;
    note(&mut stream);
    stream.is_buffering = query.delivery == Delivery::Buffered;
    worker.streams.add(query.stream, stream, &mut worker.scopes);
    Ok(Response::Frame(Kind::Schema, schema))
}

pub fn progress(worker: &Worker, frame: &Frame) -> Result<Response, Failure> {
    let StreamId { stream } = parse(frame)?;
    json(Kind::End, &worker.streams.progress(stream).unwrap_or_default())
}

pub fn fetch(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let StreamId { stream } = parse(frame)?;
    let fetched = worker.streams.fetch(stream, &mut worker.scopes, request);
    worker.scopes.undo_failed_write();
    match fetched {
        None => Err(error::protocol(format!("stream {stream} is not open"))),
        Some(Ok(Ok(batch))) => Ok(Response::Frame(Kind::Batch, batch)),
        Some(Ok(Err(end))) => json(Kind::End, &end),
        Some(Err(error)) => Err(stream_failure(worker, request, &error)),
    }
}

fn stream_failure(worker: &Worker, request: &Request, error: &StreamError) -> Failure {
    match error {
        _ if request.is_cancelled() => error::failure(sqlstate::QUERY_CANCELED, "the statement was cancelled"),
        StreamError::DuckDb(error) => match &worker.instance {
            Some(instance) => instance.explain(error, request.began),
            None => error::failure(sqlstate::INTERNAL, &error.message),
        },
        StreamError::Spill(error) => error::from_spill(error),
        // SQLSTATE `program_limit_exceeded`.
        StreamError::RowTooLarge { .. } => error::failure("54000", error.to_string()),
        StreamError::Encode(error) => error::failure(sqlstate::FEATURE_NOT_SUPPORTED, error.to_string()),
    }
}
