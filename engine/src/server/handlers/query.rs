//! `Query` opens a result stream, and `Fetch` returns its next batch. `Share`, `FetchShared` and `ShareInput` serve
//! parallel queries.

use coldfront_core::frame::{Delivery, Failure, Frame, Kind, Query, Scope, SharedFetch, StreamId};
use coldfront_core::{lake_names, sqlstate, write};

use super::{idle_transaction, json, open, parse, transaction};
use crate::error;
use crate::instance::SessionConnection;
use crate::request::Request;
use crate::server::scopes::aborted;
use crate::server::stream::{Stream, StreamError};
use crate::server::worker::{Response, Worker};
use crate::server::{pool, shared_inputs, shared_streams};

pub fn query(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let query: Query = parse(frame)?;
    for number in &query.release {
        worker.streams.close_scope(Scope::Read(*number), &mut worker.scopes);
        worker.scopes.release(Scope::Read(*number));
    }
    if worker.streams.contains(query.stream) {
        return Err(error::protocol(format!("stream {} is already open", query.stream)));
    }
    let (mut stream, schema) = match query.is_raw {
        true => open_raw(worker, request, &query)?,
        false => open_scans(worker, request, &query)?,
    };
    if let Some(transaction) = worker.scopes.existing(query.scope) {
        let numbered = |table| transaction.lake.sequence_number(&table).map(|number| (table, number));
        for (table, sequence) in lake_names::tables(&query.sql).into_iter().filter_map(numbered) {
            worker.session.note_served(request, &table, sequence);
        }
    }
    stream.is_buffering = query.delivery == Delivery::Buffered;
    stream.spool = query.is_spooled.then(|| worker.session.spill().clone());
    worker.streams.add(query.stream, stream, &mut worker.scopes);
    Ok(Response(Kind::Schema, schema))
}

/// A stream and its schema message.
type Opened = (Stream, Vec<u8>);

fn open_scans(worker: &mut Worker, request: &Request, query: &Query) -> Result<Opened, Failure> {
    let inputs = worker.session.inputs.clone();
    for (table, writes) in &query.uncommitted {
        let writer =
            worker.scopes.existing(Scope::Write).filter(|writer| !writer.connection.failed).ok_or_else(aborted)?;
        let savepoint = writer.writes.get(*writes as usize).copied().unwrap_or(writer.lake.savepoint());
        if let Some(metadata) = writer.lake.table_at(table, savepoint)? {
            transaction(worker, query.scope)?.lake.pin(table, metadata);
        }
    }
    for table in &query.tracked {
        let metadata = transaction(worker, query.scope)?.table_metadata(request, table)?;
        worker.tracked.insert(table.clone(), metadata.current_snapshot_id());
    }
    let transaction = idle_transaction(worker, request, query.scope)?;
    let sql = &query.sql;
    let probe =
        query.search.as_ref().map(|search| transaction.probe_for(request, &inputs, search)).transpose()?.flatten();
    let (live, counters) = match query.search.as_ref().zip(probe.as_ref()) {
        Some((search, probe)) => {
            transaction.read_clusters(request, &inputs, sql, query.delivery, Some((&search.table, probe)))?
        }
        None if query.delivery == Delivery::WholeFiles => {
            (transaction.find_whole_files(request, &inputs, sql, query.file_choice.as_ref())?, None)
        }
        None => transaction.read(request, &inputs, sql, query.delivery)?,
    };
    let (mut stream, schema) =
        Stream::new(query.scope, live).map_err(|e| stream_failure(worker.opened.as_ref(), request, &e))?;
    stream.counters = counters;
    stream.end.clusters = probe.map(|probe| probe.clusters() as u32);
    Ok((stream, schema))
}

fn open_raw(worker: &mut Worker, request: &Request, query: &Query) -> Result<Opened, Failure> {
    let (opened, spill) = (open(worker)?, worker.session.spill().clone());
    let explain = |error| stream_failure(Some(&opened), request, &error);
    let transaction = idle_transaction(worker, request, query.scope)?;
    if query.scope != Scope::Write || write::is_query(&query.sql) {
        let sql = transaction.raw().attach(request, &query.sql)?;
        let live = transaction.connection.call(request, |connection| match query.scope {
            Scope::Read(_) => connection.begin_read_only().and_then(|()| connection.stream_query(&sql)),
            Scope::Write => connection.stream(&sql),
        })?;
        return Stream::new(query.scope, live).map_err(explain);
    }
    let run = |connection: &mut SessionConnection, sql: &str| {
        let live = connection.call(request, |connection| connection.stream(sql))?;
        let (mut stream, schema) = Stream::new(query.scope, live).map_err(explain)?;
        let completed = request.call(connection.interrupter(), || stream.complete(&spill));
        completed.inspect_err(|_| connection.probe()).map_err(explain)?;
        Ok((stream, schema))
    };
    transaction.statement(|transaction| transaction.raw().write(request, &query.sql, run))
}

pub fn progress(worker: &Worker, frame: &Frame) -> Result<Response, Failure> {
    let StreamId { stream } = parse(frame)?;
    json(Kind::End, &worker.streams.progress(stream).unwrap_or_default())
}

pub fn share(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let StreamId { stream } = parse(frame)?;
    let stream = worker.streams.get(stream).ok_or_else(shared_streams::closed)?;
    json(Kind::Done, &stream.share.insert(worker.session.engine.shared_streams.add(&worker.session)).key)
}

pub fn share_input(worker: &Worker, frame: &Frame) -> Result<Response, Failure> {
    let input = worker.session.inputs.get(parse(frame)?).ok_or_else(shared_inputs::closed)?;
    json(Kind::Done, &worker.session.engine.shared_inputs.add(&input))
}

pub fn fetch_shared(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let SharedFetch { key, wants_schema } = parse(frame)?;
    let (number, stream) = worker.streams.shared(key).ok_or_else(shared_streams::closed)?;
    if wants_schema {
        return Ok(Response(Kind::Schema, stream.schema.clone()));
    }
    stream.share.as_ref().and_then(|share| share.failure.clone()).map_or(Ok(()), Err)?;
    let response = next_batch(worker, request, number);
    if let Some(share) = worker.streams.get(number).and_then(|stream| stream.share.as_mut()) {
        share.failure = response.as_ref().err().cloned();
    }
    response
}

pub fn fetch(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    next_batch(worker, request, parse::<StreamId>(frame)?.stream)
}

fn next_batch(worker: &mut Worker, request: &Request, stream: u32) -> Result<Response, Failure> {
    let fetched = worker.streams.fetch(stream, &mut worker.scopes, request);
    match fetched {
        None => Err(error::protocol(format!("stream {stream} is not open"))),
        Some(Ok(Ok(batch))) => Ok(Response(Kind::Batch, batch)),
        Some(Ok(Err(end))) => json(Kind::End, &end),
        Some(Err(error)) => Err(stream_failure(worker.opened.as_ref(), request, &error)),
    }
}

fn stream_failure(opened: Option<&pool::Opened>, request: &Request, error: &StreamError) -> Failure {
    match error {
        _ if request.is_cancelled() => error::failure(sqlstate::QUERY_CANCELED, "the statement was cancelled"),
        StreamError::DuckDb(error) => match opened {
            Some(opened) => opened.instance.explain(error, request.began),
            None => error::failure(sqlstate::INTERNAL, &error.message),
        },
        StreamError::Spill(error) => error::from_spill(error),
        // SQLSTATE `program_limit_exceeded`.
        StreamError::RowTooLarge { .. } => error::failure("54000", error.to_string()),
        StreamError::Encode(error) => error::failure(sqlstate::FEATURE_NOT_SUPPORTED, error.to_string()),
    }
}
