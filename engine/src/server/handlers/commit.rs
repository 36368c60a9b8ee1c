//! `Commit` prepares the write transaction and ends all read transactions. `Protocol` performs the other steps of a
//! commit to a REST catalog.

use coldfront_core::commit::{Plan, Protocol};
use coldfront_core::frame::{Failure, Frame, Kind, Scope};

use super::{instance, json, parse};
use crate::index::Version;
use crate::instance::view;
use crate::publish;
use crate::request::Request;
use crate::server::worker::{Response, Worker};
use crate::txn::Prepared;

pub fn commit(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let plan: Option<Plan> = parse(frame)?;
    worker.streams.clear();
    worker.session.inputs.clear();
    let mut changed = Vec::new();
    if let Some(transaction) = worker.scopes.existing(Scope::Write) {
        transaction.lake.set_locations(std::mem::take(&mut worker.places));
        let lake = &transaction.lake;
        for metadata in lake.changed_tables().iter().filter_map(|table| lake.peek(table, &|| false).ok()) {
            let objects = lake.instance.objects.clone();
            changed.push(Version { objects, metadata, snapshot: None, staged: Vec::new(), is_committed: true });
        }
    }
    worker.prepared = worker.scopes.commit(request, plan.unwrap_or_default())?;
    changed.into_iter().for_each(|version| worker.session.indexes().follow(version));
    json(Kind::Done, &worker.prepared.as_ref().map(Prepared::records).unwrap_or_default())
}

pub fn protocol(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let (instance, is_canceled) = (instance(worker)?, || request.is_cancelled());
    match parse(frame)? {
        Protocol::ChangedTables => {
            let writer = worker.scopes.existing(Scope::Write);
            json(Kind::Done, &writer.map(|writer| writer.lake.changed_tables()).unwrap_or_default())
        }
        Protocol::RowCounts => {
            let writer = worker.scopes.existing(Scope::Write);
            json(Kind::Done, &writer.map(|writer| writer.lake.row_counts()).unwrap_or_default())
        }
        Protocol::Publish => {
            if let Some(Prepared::Rest(commit)) = worker.prepared.take() {
                commit.publish(&|| request.is_asked_to_stop())?;
            }
            json(Kind::Done, &())
        }
        Protocol::Recover { table, state, server, removes_tag, is_background } => {
            if is_background && state.request.is_some() {
                publish::check_postponement(&instance)?;
            }
            json(Kind::Done, &publish::recover(&instance, &table, &state, &server, removes_tag, &is_canceled)?)
        }
        Protocol::Inspect { table, view } => json(Kind::Done, &view::inspect(&instance, &table, &view, &is_canceled)?),
        Protocol::Progress(probe) => json(Kind::Done, &publish::progress(&instance, &probe, &is_canceled)?),
        Protocol::DropAbandoned { table, server } => {
            json(Kind::Done, &publish::drop_abandoned(&instance, &table, &server, &is_canceled)?)
        }
    }
}
