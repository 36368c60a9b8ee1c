//! `History` lists the committed states of a table, or finds one of them.

use coldfront_core::frame::{Failure, Frame, Kind};
use coldfront_core::history::History;
use coldfront_core::sqlstate;

use super::{instance, json, parse};
use crate::error::failure;
use crate::request::Request;
use crate::scan::timeline;
use crate::server::worker::{Response, Worker};

/// The table property with the sequence number from which snapshots have the current labels of their enums.
const LABELS_SINCE: &str = "coldfront.labels-since-sequence";

pub fn history(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let (History { table, point }, instance) = (parse(frame)?, instance(worker)?);
    let location = std::mem::take(&mut worker.places).into_iter().find(|location| location.table == table);
    let is_canceled = || request.is_cancelled();
    let metadata =
        instance.table_metadata(&table, location.as_ref().map(|location| &location.metadata), &is_canceled)?;
    let io = instance.objects.table(&metadata);
    let (metadata, states) = instance.objects.wait(&is_canceled, timeline::search(&io, &metadata, point))?;
    let first_valid = metadata.properties().get(LABELS_SINCE).and_then(|sequence| sequence.parse().ok());
    let is_outdated = |id| metadata.snapshot_by_id(id).is_some_and(|state| Some(state.sequence_number()) < first_valid);
    if let Some(state) = point.and(states.last()).filter(|state| !state.is_current && is_outdated(state.snapshot_id)) {
        let message = format!("snapshot {} of {table} is older than the renaming of an enum value", state.snapshot_id);
        let hint = "An administrator can read it, with the former labels, through coldfront.query().";
        return Err(Failure { hint: Some(hint.into()), ..failure(sqlstate::FEATURE_NOT_SUPPORTED, message) });
    }
    json(Kind::Done, &states)
}
