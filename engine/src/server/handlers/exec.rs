//! `Exec` runs raw SQL to completion.

use coldfront_core::frame::{Exec, Failure, Frame, Scope};

use super::{done, idle_transaction, parse};
use crate::request::Request;
use crate::server::worker::{Response, Worker};

pub fn exec(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let Exec { scope, sql } = parse(frame)?;
    let transaction = idle_transaction(worker, request, scope)?;
    done(match scope {
        Scope::Write => transaction.statement(|transaction| transaction.raw().execute(request, &sql))?,
        Scope::Read(_) => {
            let sql = transaction.raw().attach(request, &sql)?;
            transaction
                .connection
                .call(request, |connection| connection.begin_read_only().and_then(|()| connection.execute(&sql)))?
        }
    })
}
