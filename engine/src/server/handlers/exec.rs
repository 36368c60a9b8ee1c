//! `Exec` runs a statement to completion. Its input may still be arriving while it runs.

use std::sync::Arc;
use std::time::Instant;

use coldfront_core::frame::{Done, Exec, Failure, Frame, Kind, Scope};

use super::{json, make_ready, parse};
use crate::error;
use crate::server::request::Request;
use crate::server::scopes::{Transaction, Write};
use crate::server::session::Session;
use crate::server::worker::{self, Response, Worker};

pub fn exec(worker: &mut Worker, request: &Arc<Request>, frame: &Frame) -> Result<Response, Failure> {
    let exec: Exec = parse(frame)?;
    let input = exec.input;
    let outcome = start(worker, request, exec);
    if let (Some(number), Err(_)) = (input, &outcome) {
        worker.session.inputs.remove(number);
    }
    outcome
}

fn start(worker: &mut Worker, request: &Arc<Request>, exec: Exec) -> Result<Response, Failure> {
    let instance = make_ready(worker, request, exec.scope, &[&exec.sql])?;
    let (inputs, places) = (worker.session.inputs.clone(), std::mem::take(&mut worker.places));
    let transaction = worker.scopes.get(exec.scope, &instance, &inputs)?;
    let sql = transaction.locate(places, exec.sql);
    if let (Some(number), Scope::Write) = (exec.input, exec.scope) {
        return spawn(worker, request, sql, number);
    }
    let outcome = run(&worker.session, transaction, request, &sql);
    worker.scopes.undo_failed_write();
    json(Kind::Done, &outcome?)
}

/// Runs the statement on `transaction` and drops the inputs that it read.
fn run(session: &Session, transaction: &mut Transaction, request: &Request, sql: &str) -> Result<Done, Failure> {
    let sql = transaction.prepare(sql)?;
    let outcome = transaction.call(request, |c| c.execute(&sql));
    for number in transaction.connection.take_used_inputs() {
        session.inputs.remove(number);
    }
    Ok(Done { rows: outcome?, files: transaction.new_files() })
}

/// Runs the statement in a separate thread, which sends the response and returns the transaction when joined.
fn spawn(worker: &mut Worker, request: &Arc<Request>, sql: String, number: u64) -> Result<Response, Failure> {
    let Some(mut transaction) = worker.scopes.take_write() else {
        return Err(error::protocol("the write transaction is in use"));
    };
    let (session, owned) = (worker.session.clone(), request.clone());
    let name = format!("exec-{}", session.number);
    let count = session.count_worker();
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let _count = count;
        let began = Instant::now();
        let outcome = run(&session, &mut transaction, &owned, &sql);
        session.inputs.remove(number);
        match outcome {
            Ok(done) => {
                worker::record("exec", "ok", began);
                let payload = serde_json::to_vec(&done).unwrap_or_default();
                session.answer(&owned, Kind::Done, &payload);
            }
            Err(failure) => {
                worker::record("exec", &failure.sqlstate, began);
                session.fail(&owned, &failure);
            }
        }
        if transaction.failed {
            transaction.undo();
        }
        transaction
    });
    let thread =
        thread.map_err(|e| error::failure("53000", format!("could not start a thread for a statement: {e}")))?;
    worker.scopes.write = Write::Busy { request: request.clone(), thread };
    Ok(Response::Later)
}
