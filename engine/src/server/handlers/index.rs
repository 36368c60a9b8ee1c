//! `Seek` reads rows through an index, and `Index` builds, describes and removes indexes. Outside of the write transaction,
//! neither needs a table context or leaves a transaction behind.

use std::sync::Arc;

use coldfront_core::frame::{Failure, Frame, Kind, MetadataLocation, Scope, TableIdentity};
use coldfront_core::index::Target;
use coldfront_core::index::requests::Request as IndexRequest;
use coldfront_core::index::seek::{Seek, Subject, decode};

use super::{instance, json, parse, transaction};
use crate::error;
use crate::index::{Lookup, State, Version};
use crate::request::Request;
use crate::server::lookups::Resolved;
use crate::server::worker::{Response, Worker};

pub fn seek(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let (seek, tail): (Seek, _) = decode(&frame.payload).map_err(invalid)?;
    let known = worker.session.lookups.get(tail);
    let (resolved, state) = match known.as_ref().and_then(|known| Some((known, known.state_for(&seek)?))) {
        Some((known, state)) => (known.clone(), Some(state)),
        None => resolve(worker, request, &seek, tail, known.as_deref())?,
    };
    let Resolved { subject, lookup, .. } = &*resolved;
    worker.session.engine.indexes.set_size(subject.target.size_mb);
    let reply = match state {
        Some(state) => lookup.seek(&state, &seek, &|| request.is_cancelled())?,
        None => lookup.decline(1),
    };
    worker.session.note_served(request, &subject.target.table, lookup.sequence);
    Ok(Response(Kind::Done, reply))
}

fn invalid(cause: impl std::fmt::Display) -> Failure {
    error::protocol(format!("Seek: {cause}"))
}

fn resolve(
    worker: &mut Worker,
    request: &Request,
    seek: &Seek,
    tail: &[u8],
    known: Option<&Resolved>,
) -> Result<(Arc<Resolved>, Option<Arc<State>>), Failure> {
    let subject: Arc<Subject> = match known {
        Some(known) => known.subject.clone(),
        None => Arc::new(serde_json::from_slice(tail).map_err(invalid)?),
    };
    let (instance, target) = (instance(worker)?, &subject.target);
    if seek.refresh_heads {
        instance.require_catalog()?.forget_heads();
    }
    let head = instance.known_head(&target.table);
    let (mut version, sequence) = version(worker, request, target)?;
    version.snapshot = seek.snapshot;
    // If the head has changed meanwhile, it is unknown which one was used.
    let head = head.filter(|old| instance.known_head(&target.table).is_some_and(|new| Arc::ptr_eq(old, &new)));
    let metadata = Arc::downgrade(&version.metadata);
    let is_same = |known: &&Resolved| {
        let read = (known.lookup.snapshot, known.lookup.sequence);
        known.metadata.ptr_eq(&metadata) && read == (version.snapshot_id(), sequence) && known.state.strong_count() > 0
    };
    let lookup = match known.filter(is_same) {
        Some(known) => known.lookup.clone(),
        None => Arc::new(Lookup::new(worker.session.indexes(), &version, sequence, &target.index, &subject.columns)),
    };
    let state = lookup.state(&version, &|| request.is_cancelled())?;
    let resolved = Arc::new(Resolved {
        subject,
        lookup,
        state: state.as_ref().map(Arc::downgrade).unwrap_or_default(),
        instance: Arc::downgrade(&instance),
        metadata,
        head: head.as_ref().map(Arc::downgrade).unwrap_or_default(),
        is_current: version.snapshot_id() == version.metadata.current_snapshot_id(),
    });
    worker.session.lookups.add(tail, resolved.clone());
    Ok((resolved, state))
}

/// Returns the state of a target, and its sequence number without the changes of the transaction.
fn version(worker: &mut Worker, request: &Request, target: &Target) -> Result<(Version, i64), Failure> {
    let (instance, table) = (instance(worker)?, &target.table);
    worker.session.engine.indexes.set_size(target.size_mb);
    instance.require_catalog()?.bind(vec![TableIdentity { table: table.clone(), uuid: target.uuid.clone() }]);
    let (metadata, base) = if target.is_in_write {
        worker.places.extend(target.source.clone().map(|metadata| MetadataLocation { table: table.clone(), metadata }));
        let transaction = transaction(worker, Scope::Write)?;
        (transaction.table_metadata(request, table)?, transaction.lake.sequence_number(table))
    } else {
        (instance.table_metadata(table, target.source.as_ref(), &|| request.is_cancelled())?, None)
    };
    let sequence = base.unwrap_or(metadata.last_sequence_number());
    let (is_committed, staged) =
        (sequence == metadata.last_sequence_number(), worker.session.inputs.files(&target.staged)?);
    Ok((Version { objects: instance.objects.clone(), metadata, snapshot: None, staged, is_committed }, sequence))
}

pub fn index(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let (session, is_canceled) = (worker.session.clone(), &|| request.is_cancelled());
    let indexes = session.indexes();
    let mut version = |target: &Target| version(worker, request, target).map(|(version, _)| version);
    match parse(frame)? {
        IndexRequest::Cover { target, build } => {
            json(Kind::Done, &indexes.cover(&version(&target)?, &target.index, build, is_canceled)?)
        }
        IndexRequest::Add { target, files, input } => {
            let coverage = version(&target).and_then(|version| {
                let mut keys = session.inputs.complete(input)?;
                indexes.add(&version, &target.index, &files, &mut || Ok(keys.next_batch()?), is_canceled)
            });
            session.inputs.remove(input);
            json(Kind::Done, &coverage?)
        }
        IndexRequest::Retain { target, kept } => {
            indexes.store.set_size(target.size_mb);
            match target.uuid.as_ref().filter(|_| kept.is_empty()) {
                // The table may be gone, and the lake unavailable.
                Some(uuid) => indexes.remove_table(uuid),
                None => indexes.retain(&version(&target)?.metadata, &kept),
            }
            json(Kind::Done, &())
        }
        IndexRequest::Verify { target } => {
            json(Kind::Done, &indexes.verify(&version(&target)?, &target.index, is_canceled)?)
        }
        IndexRequest::Expect { target, files } => {
            indexes.expect(&version(&target)?, &files, is_canceled)?;
            json(Kind::Done, &())
        }
    }
}
