//! `Files` runs one step of a COPY that reads or writes files, or passes it on if it is one of a refresh.

use std::fs::Permissions;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use coldfront_core::files::{self, Chunk, Compression, Content, Load, Place, Step};
use coldfront_core::frame::{BATCH_TARGET_BYTES, Failure, Frame, Kind, Scope};
use coldfront_core::sqlstate;
use coldfront_core::write::Origin;
use iceberg::spec::FormatVersion;

use super::{instance, json, parse, publishing, transaction};
use crate::error::{self, failure};
use crate::files::store::{File, FileStore};
use crate::files::{convert, describe, exact, export, sandbox};
use crate::input::Input;
use crate::request::Request;
use crate::server::file_jobs::{AbortOnDrop, FileJob, Producer};
use crate::server::staged_input::StagedInput;
use crate::server::worker::{Response, Worker};

pub fn files(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let files::Request { job: number, step } = parse(frame)?;
    let is_canceled = &|| request.is_cancelled();
    match step {
        Step::Open(place) => {
            let mut job = new_job(worker, &place)?;
            match place.path {
                Some(pattern) => job.files = job.store.find(&pattern, is_canceled)?.into(),
                None => start_writer(worker, number, &mut job, Content::Bytes, Compression::None)?,
            }
            worker.file_jobs.insert(number, job);
        }
        Step::Create { place, content, compression } => {
            let mut job = new_job(worker, &place)?;
            sandbox::require_writable(&job.path, &place.landmarks)?;
            if let Some(url) = &place.path {
                job.store.refuse_target(url, is_canceled)?;
            }
            start_writer(worker, number, &mut job, content, compression)?;
            worker.file_jobs.insert(number, job);
        }
        Step::Await => await_file(job(worker, number)?, request)?,
        Step::Describe(format) => {
            let job = job(worker, number)?;
            return json(Kind::Done, &describe::run((&job.store, &job.files), &job.path, &format, is_canceled)?);
        }
        Step::Load(load) => return json(Kind::Done, &stage(worker, request, number, load)?),
        Step::Convert { format, columns } => {
            let job = job(worker, number)?;
            let (store, files) = (job.store.clone(), job.files.clone());
            job.chunks = Some(Producer::start(move |send, is_canceled| {
                convert::run((&store, &files), format, &columns, is_canceled, send)
            })?);
        }
        Step::Next => {
            let job = job(worker, number)?;
            let chunks = match &job.chunks {
                Some(chunks) => chunks,
                None => job.chunks.insert(read_back(job.path.clone())?),
            };
            return Ok(chunks
                .next(request)?
                .map_or(Response(Kind::End, Vec::new()), |chunk| Response(Kind::Batch, chunk.encode())));
        }
        Step::Publish(asked) => return publishing::act(worker, request, number, *asked),
        Step::Close => {
            worker.file_jobs.remove(&number);
            worker.session.inputs.remove(number);
        }
    }
    json(Kind::Done, &())
}

fn job(worker: &mut Worker, number: u64) -> Result<&mut FileJob, Failure> {
    worker.file_jobs.get_mut(&number).ok_or_else(|| error::protocol(format!("file job {number} is not open")))
}

fn new_job(worker: &mut Worker, place: &Place) -> Result<FileJob, Failure> {
    worker.session.add_secrets(place.lake.secrets());
    sandbox::require_visible(place.path.as_deref().unwrap_or_default(), &place.landmarks)?;
    let instance = instance(worker)?;
    let (path, temporary) = match &place.path {
        Some(path) => (path.clone(), None),
        None => {
            let file = tempfile::NamedTempFile::new_in(&instance.limits.spill_dir).map_err(no_temporary_file)?;
            (std::path::absolute(file.path()).map_err(no_temporary_file)?.display().to_string(), Some(file))
        }
    };
    let store = FileStore::new(place, &instance.objects, worker.session.engine.directories.clone());
    Ok(FileJob { temporary, ..FileJob::new(store, path) })
}

fn no_temporary_file(cause: std::io::Error) -> Failure {
    failure(sqlstate::IO_ERROR, format!("could not use a temporary file: {cause}"))
}

fn start_writer(
    worker: &Worker,
    number: u64,
    job: &mut FileJob,
    content: Content,
    compression: Compression,
) -> Result<(), Failure> {
    let input = worker.session.inputs.get_or_add(number, || Input::streamed(number, worker.session.spill().clone()));
    let (store, url, mut reader) = (job.store.clone(), job.path.clone(), input.clone().reader()?);
    let mut abort = AbortOnDrop(input.clone());
    job.input = Some(input);
    job.writer = Some(Producer::start(move |_, is_canceled| {
        let _guard = &mut abort;
        export::run(&store, &url, (&content, compression), &mut || Ok(reader.next_batch()?), is_canceled)
    })?);
    Ok(())
}

fn await_file(job: &mut FileJob, request: &Request) -> Result<(), Failure> {
    if job.input.as_ref().is_some_and(|input| input.is_arriving()) {
        return Ok(());
    }
    job.writer.take().map(|writer| writer.next(request)).transpose()?;
    if job.temporary.is_none() && job.path.starts_with('/') {
        // This is the mode that PostgreSQL's COPY gives a file. Some file systems have no modes.
        let _ = std::fs::set_permissions(&job.path, Permissions::from_mode(0o644));
    } else if job.temporary.is_some() {
        let size = std::fs::metadata(&job.path).map_err(no_temporary_file)?.len();
        job.files = [File { url: job.path.clone(), name: "STDIN".into(), size, e_tag: None }].into();
    }
    Ok(())
}

fn read_back(path: String) -> Result<Producer<Chunk>, Failure> {
    Producer::start(move |send, _| {
        let mut file = std::fs::File::open(path).map_err(no_temporary_file)?;
        loop {
            let mut bytes = Vec::new();
            match file.by_ref().take(BATCH_TARGET_BYTES as u64).read_to_end(&mut bytes).map_err(no_temporary_file)? {
                0 => return Ok(()),
                _ => send(Chunk { bytes, ..Chunk::default() })?,
            }
        }
    })
}

/// Returns the number of staged rows. The transaction's end removes the files of an attempt that was given up.
fn stage(worker: &mut Worker, request: &Request, number: u64, load: Load) -> Result<Option<u64>, Failure> {
    let (job, is_canceled) = (job(worker, number)?, &|| request.is_cancelled());
    let (store, files, session, input) = (job.store.clone(), job.files.clone(), worker.session.clone(), load.input);
    let transaction = transaction(worker, Scope::Write)?;
    let metadata = transaction.lake.peek(&load.table, is_canceled)?;
    // DuckDB copies the rows of format version 3 to files of its own.
    if metadata.format_version() == FormatVersion::V3 || !exact::is_large((&store, &files), load.min_rows, is_canceled)?
    {
        return Ok(None);
    }
    let columns: Vec<String> = load.rules.iter().map(|rule| rule.name.clone()).collect();
    transaction.lake.stamp = load.stamp;
    let writer = transaction.lake.writer(&load.table, metadata.clone(), &columns, Some(input), &Origin::default())?;
    let name = load.table.clone();
    let batches = Producer::start(move |send, is_canceled| {
        let is_complete = exact::read((&store, &files), &load, is_canceled, &mut |batch| send(batch).is_ok())?;
        if is_complete { Ok(()) } else { Err(error::protocol("the rows need a conversion")) }
    })?;
    let mut has_given_up = false;
    let written = writer.write_all(|| batches.next(request).inspect_err(|_| has_given_up = true), is_canceled);
    let files = match written {
        Err(failure) if has_given_up && !is_canceled() => {
            tracing::info!(table = %name, reason = failure.message, "COPY loads the rows one by one");
            return Ok(None);
        }
        written => written?,
    };
    let rows = files.iter().map(|new| new.file.record_count()).sum();
    let staged = session.inputs.get_or_add(input, || Input::without_rows(input, session.spill().clone()));
    transaction.staged.insert(input, StagedInput::written(staged, metadata, files));
    Ok(Some(rows))
}
