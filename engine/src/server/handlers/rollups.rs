//! `Rollups` finds the changes that other writers have made to a table, or sets the metrics of rollups.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use coldfront_core::frame::{Failure, Frame, Kind, Source};
use coldfront_core::ranges::{EVERYTHING, Ranges};
use coldfront_core::rollup::{self, Changed, Changes, Mark, Status};
use metrics::gauge;

use super::{done, instance, json, parse};
use crate::metrics as names;
use crate::request::Request;
use crate::scan::changed_times;
use crate::server::worker::{Response, Worker};

/// The rollups of each database that have metrics. A series cannot be removed, so a dropped rollup reports zero.
static SHOWN: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

pub fn rollups(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    match parse(frame)? {
        rollup::Request::Changes(asked) => json(Kind::Done, &changes(worker, request, &asked)?),
        rollup::Request::Report(all) => {
            report(&worker.session.hello().map(|hello| hello.database.clone()).unwrap_or_default(), all);
            done(0)
        }
    }
}

fn changes(worker: &mut Worker, request: &Request, asked: &Changes) -> Result<Changed, Failure> {
    let (instance, is_canceled) = (instance(worker)?, || request.is_cancelled());
    worker.places.clear();
    let metadata = instance.table_metadata(&asked.table, asked.source.as_ref(), &is_canceled)?;
    let mark = Mark {
        snapshot: asked.until.map_or(metadata.current_snapshot_id(), |until| until.snapshot),
        fields: asked.columns.iter().map(|name| metadata.current_schema().field_id_by_name(name)).collect(),
    };
    let own = match &asked.source {
        Some(Source::View(view)) => Some(&view.seen.as_ref().unwrap_or(&view.latest).pointer),
        _ => None,
    };
    let times = match (&asked.since, mark.fields.first()) {
        (Some(since), Some(Some(field))) if since.fields == mark.fields => {
            let (objects, snapshots) = (&instance.objects, (since.snapshot, mark.snapshot));
            objects.wait(&is_canceled, changed_times::between(objects, &metadata, snapshots, *field, own))?
        }
        _ => Ranges::of(EVERYTHING),
    };
    Ok(Changed { mark, sequence: metadata.current_snapshot().map_or(0, |head| head.sequence_number()), times })
}

fn report(database: &str, all: Vec<Status>) {
    let current: Vec<_> = all.iter().map(|status| status.rollup.clone()).collect();
    let former = SHOWN.lock().unwrap_or_else(PoisonError::into_inner).insert(database.to_owned(), current.clone());
    let gone = former.into_iter().flatten().filter(|rollup| !current.contains(rollup));
    for status in gone.map(|rollup| Status { rollup, ..Status::default() }).chain(all) {
        let show = |name: &'static str, value: f64| {
            gauge!(name, "database" => database.to_owned(), "rollup" => status.rollup.clone()).set(value);
        };
        show(names::ROLLUP_STALE_SINCE, status.stale_since);
        show(names::ROLLUP_REFRESHED, status.refreshed_at);
        show(names::ROLLUP_PROGRESS, status.progress);
        show(names::ROLLUP_FAILED, u8::from(status.has_failed).into());
    }
}
