//! The requests of the worker that publishes tables.

use coldfront_core::files::Place;
use coldfront_core::frame::{Failure, Kind};
use coldfront_core::publishing::{self, Action, Table, Written};
use coldfront_lake::publishing::Location;
use futures::FutureExt;

use super::{instance, json};
use crate::error;
use crate::files::sandbox;
use crate::files::store::FileStore;
use crate::input::Input;
use crate::request::Request;
use crate::server::file_jobs::{AbortOnDrop, FileJob, Producer};
use crate::server::worker::{Response, Worker};

pub fn act(worker: &mut Worker, request: &Request, job: u64, asked: publishing::Request) -> Result<Response, Failure> {
    let (store, is_canceled) = (store(worker, &asked.place)?, &|| request.is_cancelled());
    let location = Location::new(store.stores(), asked.place.path.as_deref().unwrap_or_default(), asked.kept_bytes);
    match asked.action {
        Action::Survey { directories } => json(Kind::Done, &store.wait(is_canceled, location.survey(directories))?),
        Action::Put { objects } => json(Kind::Done, &store.wait(is_canceled, location.put(objects))?),
        Action::Remove { names } => json(Kind::Done, &store.wait(is_canceled, location.remove(&names))?),
        Action::Marks { uuid, text } => json(Kind::Done, &store.wait(is_canceled, location.marks(&uuid, text))?),
        Action::BeginData { table } => json(Kind::Done, &begin_data(worker, job, store, location, table)?),
        Action::AwaitData => json(Kind::Done, &await_data(worker, request, job)?),
        Action::Deletes { table, files } => {
            json(Kind::Done, &store.wait(is_canceled, location.deletes(&table, files))?)
        }
        Action::Manifests { table, snapshot, parent, files } => {
            json(Kind::Done, &store.wait(is_canceled, location.manifests(&table, snapshot, parent, files))?)
        }
    }
}

/// The requests of a session share their connections and their credentials.
fn store(worker: &mut Worker, place: &Place) -> Result<FileStore, Failure> {
    let path = place.path.as_deref().unwrap_or_default();
    sandbox::require_visible(path, &place.landmarks)?;
    sandbox::require_writable(path, &place.landmarks)?;
    if let Some(known) = worker.publishing_store.as_ref().filter(|known| known.stores().lake == place.lake) {
        return Ok(known.clone());
    }
    worker.session.add_secrets(place.lake.secrets());
    let store = FileStore::new(place, &instance(worker)?.objects, worker.session.engine.directories.clone());
    Ok(worker.publishing_store.insert(store).clone())
}

fn begin_data(
    worker: &mut Worker,
    job: u64,
    store: FileStore,
    location: Location,
    table: Table,
) -> Result<(), Failure> {
    let input = worker.session.inputs.get_or_add(job, || Input::deeply_queued(job, worker.session.spill().clone()));
    let (mut reader, abort, own) = (input.clone().reader()?, AbortOnDrop(input.clone()), store.clone());
    let mut writer = location.writer(&table).map_err(|error| store.failure(&error))?;
    let published = Producer::start(move |send, is_canceled| {
        let _abort = abort;
        let written = (|| {
            while let Some(batch) = reader.next_batch()? {
                own.wait(is_canceled, writer.write(&batch))?;
            }
            Ok(())
        })();
        if written.is_err() {
            // The next survey finds any file that this leaves.
            let _ = own.wait(&|| false, writer.abort().map(Ok));
            return written;
        }
        send(own.wait(is_canceled, async { location.describe(writer.finish().await?) })?)
    })?;
    let job_state = FileJob { input: Some(input), published: Some(published), ..FileJob::new(store, String::new()) };
    worker.file_jobs.insert(job, job_state);
    Ok(())
}

fn await_data(worker: &Worker, request: &Request, job: u64) -> Result<Option<Vec<Written>>, Failure> {
    match worker.file_jobs.get(&job) {
        Some(FileJob { input: Some(input), .. }) if input.is_arriving() => Ok(None),
        Some(FileJob { published: Some(writer), .. }) => writer.next(request),
        _ => Err(error::protocol(format!("job {job} writes no published files"))),
    }
}
