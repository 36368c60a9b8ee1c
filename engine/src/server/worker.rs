//! Executes a session's requests one at a time. Between requests it reads ahead in the stream that was fetched last.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use coldfront_core::frame::{Failure, Frame, Kind, MetadataLocation};
use coldfront_core::ident::TableRef;
use metrics::{counter, histogram};

use super::claims::Claim;
use super::file_jobs::FileJob;
use super::handlers;
use super::inbox::{Job, Next};
use super::pool::Opened;
use super::scopes::Scopes;
use super::session::Session;
use super::streams::Streams;
use crate::files::store::FileStore;
use crate::request::Request;
use crate::txn::Prepared;
use crate::{duckdb, error, metrics as names};

/// The state of a worker thread.
pub struct Worker {
    pub session: Arc<Session>,
    pub scopes: Scopes,
    pub streams: Streams,
    pub file_jobs: HashMap<u64, FileJob>,
    pub publishing_store: Option<FileStore>,
    pub opened: Option<Opened>,
    /// The metadata locations of the tables, for the next request.
    pub places: Vec<MetadataLocation>,
    /// The newest snapshot of each table as seen by the last query that tracked it.
    pub tracked: HashMap<TableRef, Option<i64>>,
    /// A commit that PostgreSQL has not confirmed yet.
    pub prepared: Option<Prepared>,
    /// Keeps the engine from restarting while there is such a commit, which outlasts the `Rollback` of its transaction.
    commit_claim: Option<Claim>,
    generation: u64,
}

/// The kind and the payload of the frame that answers a request.
pub struct Response(pub Kind, pub Vec<u8>);

/// Starts the worker of `generation`. `lost` means that a write transaction was abandoned with the previous worker.
pub fn spawn(session: Arc<Session>, generation: u64, lost: bool) {
    let mut scopes = Scopes::default();
    scopes.is_write_lost = lost;
    let worker = Worker {
        session: session.clone(),
        scopes,
        streams: Streams::default(),
        file_jobs: HashMap::new(),
        publishing_store: None,
        opened: None,
        places: Vec::new(),
        tracked: HashMap::new(),
        prepared: None,
        commit_claim: None,
        generation,
    };
    let count = session.count_worker();
    let name = format!("session-{}", session.number);
    let owner = session.clone();
    let spawned = std::thread::Builder::new().name(name).spawn(move || {
        owner.note_thread(duckdb::thread_id(), generation);
        // After a panic, the backend would wait for its answer without end, and keep its locks.
        if catch_unwind(AssertUnwindSafe(|| worker.run())).is_err() {
            tracing::error!(session = owner.number, "a request failed unexpectedly, so its session is closed");
            owner.disconnect();
        }
        drop(count);
    });
    if let Err(error) = spawned {
        tracing::error!(session = session.number, %error, "could not start a worker thread for a session");
        session.disconnect();
    }
}

impl Worker {
    fn run(mut self) {
        while let Some(job) = self.next() {
            self.serve(job);
        }
        self.finish();
    }

    /// Returns the next job. While the queue is empty, the streams give way to other sessions, or read ahead.
    fn next(&mut self) -> Option<Job> {
        let session = self.session.clone();
        let mut next = session.inbox.poll(self.generation);
        loop {
            match next {
                Next::Job(job) => return Some(job),
                Next::Stop => return None,
                Next::Empty => {}
            }
            let has_worked = self.streams.give_way(&mut self.scopes, &session.background, session.spill())
                || self.streams.read_ahead(&mut self.scopes, &session.background);
            next = if has_worked { session.inbox.poll(self.generation) } else { session.inbox.wait(self.generation) };
        }
    }

    fn serve(&mut self, job: Job) {
        let Some(request) = job.request else {
            match job.frame.kind {
                Kind::TableContext => handlers::table_context(self, &job.frame),
                Kind::Settle => handlers::settle(self, &job.frame),
                Kind::Fallback => handlers::fallback(self, &job.frame),
                Kind::CloseInputs => handlers::close_inputs(self, &job.frame),
                _ => handlers::close_stream(self, &job.frame),
            }
            return self.claim_for_commit();
        };
        let began = Instant::now();
        let outcome = self.dispatch(&request, &job.frame);
        self.claim_for_commit();
        let (kind, client) = (kind_label(job.frame.kind), job.guest.as_ref().unwrap_or(&self.session));
        match outcome {
            Ok(Response(answer, payload)) => {
                record(kind, "ok", began);
                client.answer(&request, answer, &payload);
            }
            Err(failure) => {
                record(kind, &failure.sqlstate, began);
                client.fail(&request, &self.session.mask(&failure));
            }
        }
    }

    fn claim_for_commit(&mut self) {
        if self.prepared.is_some() != self.commit_claim.is_some() {
            self.commit_claim = self.prepared.is_some().then(|| self.session.engine.claims.add());
        }
    }

    fn dispatch(&mut self, request: &Arc<Request>, frame: &Frame) -> Result<Response, Failure> {
        if frame.kind == Kind::Hello {
            return handlers::hello(self, frame);
        }
        if self.session.hello().is_none() {
            return Err(error::protocol("the first request of a session must be a hello"));
        }
        match frame.kind {
            Kind::Query => handlers::query(self, request, frame),
            Kind::Fetch => handlers::fetch(self, request, frame),
            Kind::Share => handlers::share(self, frame),
            Kind::ShareInput => handlers::share_input(self, frame),
            Kind::BlockRanges => handlers::block_ranges(self, frame),
            Kind::FetchShared => handlers::fetch_shared(self, request, frame),
            Kind::Progress => handlers::progress(self, frame),
            Kind::Rollups => handlers::rollups(self, request, frame),
            Kind::History => handlers::history(self, request, frame),
            Kind::Vectors => handlers::vectors(self, request, frame),
            Kind::Prewarm => handlers::prewarm(self, request, frame),
            Kind::Seek => handlers::seek(self, request, frame),
            Kind::Index => handlers::index(self, request, frame),
            Kind::Files => handlers::files(self, request, frame),
            Kind::Exec => handlers::exec(self, request, frame),
            Kind::Write => handlers::write(self, request, frame),
            Kind::Stage => handlers::stage(self, request, frame),
            Kind::Commit => handlers::commit(self, request, frame),
            Kind::Protocol => handlers::protocol(self, request, frame),
            Kind::Rollback => handlers::rollback(self),
            Kind::Stats => handlers::stats(self, frame),
            Kind::Undo => handlers::undo(self, request, frame),
            Kind::Upkeep => handlers::upkeep(self, request, frame),
            Kind::Erase => handlers::erase(self, frame),
            Kind::Describe => handlers::describe(self, request, frame),
            Kind::Deltas => handlers::report(self, frame),
            other => Err(error::protocol(format!("{other:?} is not a request"))),
        }
    }

    /// Rolls back all open transactions when the session or this worker ends.
    fn finish(mut self) {
        self.streams.clear();
        self.scopes.roll_back();
    }
}

/// Records the metrics of a completed statement.
fn record(kind: &'static str, outcome: &str, began: Instant) {
    counter!(names::STATEMENTS_TOTAL, "kind" => kind, "outcome" => outcome.to_owned()).increment(1);
    histogram!(names::STATEMENT_SECONDS, "kind" => kind).record(began.elapsed().as_secs_f64());
}

fn kind_label(kind: Kind) -> &'static str {
    match kind {
        Kind::Hello => "hello",
        Kind::Query => "query",
        Kind::Fetch | Kind::FetchShared => "fetch",
        Kind::Progress => "progress",
        Kind::Rollups => "rollups",
        Kind::History => "history",
        Kind::Prewarm => "prewarm",
        Kind::Vectors => "vectors",
        Kind::Exec | Kind::Write => "exec",
        Kind::Stage => "stage",
        Kind::Seek => "seek",
        Kind::Index => "index",
        Kind::Files => "files",
        Kind::Commit => "commit",
        Kind::Protocol => "publish",
        Kind::Rollback => "rollback",
        Kind::Stats | Kind::Describe => "stats",
        Kind::Undo => "undo",
        Kind::Upkeep | Kind::Erase => "upkeep",
        Kind::Deltas => "deltas",
        _ => "other",
    }
}
