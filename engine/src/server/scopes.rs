//! The transactions of a session: one read transaction per number, and one write transaction.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use coldfront_core::commit::Plan;
use coldfront_core::frame::{Failure, Scope};
use coldfront_core::sqlstate;

use super::pool::Opened;
use super::staged_input::StagedInput;
use crate::duckdb::{Error, Interrupter};
use crate::error::failure;
use crate::input::SessionInputs;
use crate::instance::SessionConnection;
use crate::raw::{RawState, RawTransaction};
use crate::request::Request;
use crate::txn::{LakeTransaction, Prepared};

/// A lake transaction, and the DuckDB connection that computes for it.
///
/// The connection is normally in autocommit mode, so a failed statement leaves it usable.
pub struct Transaction {
    pub connection: SessionConnection,
    /// The stream that occupies the connection.
    pub live: Option<u32>,
    pub raw: RawState,
    /// The writers must stop before the lake transaction removes their files, so they are declared first.
    pub staged: HashMap<u64, StagedInput>,
    pub lake: LakeTransaction,
    /// The savepoint before each successful write request.
    pub writes: Vec<usize>,
}

impl Transaction {
    pub fn raw(&mut self) -> RawTransaction<'_> {
        let Self { connection, lake, raw, writes, .. } = self;
        RawTransaction { connection, lake, raw, write_number: writes.len() }
    }

    pub fn interrupter(&self) -> Interrupter {
        self.connection.interrupter()
    }

    /// Runs a write request atomically, and counts it if it succeeds.
    pub fn statement<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let savepoint = self.lake.savepoint();
        let outcome = run(self);
        match outcome {
            Ok(_) => self.writes.push(savepoint),
            Err(_) => self.connection.failed |= self.lake.roll_back_to(savepoint).is_err(),
        }
        outcome
    }

    /// Undoes all write requests but the first `kept`, and the staging of inputs from `first_input` on.
    pub fn undo(&mut self, kept: usize, first_input: u64) {
        self.staged.retain(|input, _| *input < first_input);
        self.raw().undo_own_tables(kept);
        if let Some(savepoint) = self.writes.get(kept) {
            self.connection.failed |= self.lake.roll_back_to(*savepoint).is_err();
        }
        self.writes.truncate(kept);
        self.lake.remove_garbage(&self.staged.keys().copied().collect::<Vec<_>>());
    }
}

/// All transactions of a session.
#[derive(Default)]
pub struct Scopes {
    open: HashMap<Scope, Transaction>,
    /// Whether the write transaction was abandoned with a thread that could not be stopped. The client must roll back.
    pub is_write_lost: bool,
    /// A connection without a transaction, kept for the next one.
    spare: Option<SessionConnection>,
}

impl Scopes {
    /// Returns the transaction of `scope`, starting it if necessary.
    pub fn get(
        &mut self,
        scope: Scope,
        opened: &Opened,
        inputs: &Arc<SessionInputs>,
    ) -> Result<&mut Transaction, Failure> {
        if scope == Scope::Write && self.is_write_lost {
            return Err(aborted());
        }
        if !self.open.contains_key(&scope) {
            let transaction = self.begin(opened, inputs).map_err(|e| opened.instance.explain(&e, Instant::now()))?;
            self.open.insert(scope, transaction);
        }
        self.existing(scope).filter(|transaction| !transaction.connection.failed).ok_or_else(aborted)
    }

    /// Returns the transaction of `scope` if there is one.
    pub fn existing(&mut self, scope: Scope) -> Option<&mut Transaction> {
        self.open.get_mut(&scope)
    }

    fn begin(&mut self, opened: &Opened, inputs: &Arc<SessionInputs>) -> Result<Transaction, Error> {
        let connection = self.spare.take().map_or_else(|| opened.instance.connect(inputs), Ok)?;
        Ok(Transaction {
            connection,
            live: None,
            raw: RawState::new(opened.raw.clone()),
            staged: HashMap::new(),
            lake: LakeTransaction::new(opened.instance.clone()),
            writes: Vec::new(),
        })
    }

    /// Prepares the commit of the write transaction, and ends all others. Their streams must be closed.
    pub fn commit(&mut self, request: &Request, plan: Plan) -> Result<Option<Prepared>, Failure> {
        let (write, is_lost) = (self.open.remove(&Scope::Write), self.is_write_lost);
        self.roll_back();
        let Some(mut transaction) = write else { return if is_lost { Err(aborted()) } else { Ok(None) } };
        if transaction.connection.failed {
            return Err(aborted());
        }
        transaction.staged.clear();
        if transaction.connection.transaction_status().is_open {
            transaction.connection.call(request, |connection| connection.execute("COMMIT"))?;
        }
        transaction.raw().detach();
        self.keep(transaction.connection);
        transaction.lake.commit(plan, &|| request.is_asked_to_stop())
    }

    /// Rolls back one transaction, whose streams must be closed.
    pub fn release(&mut self, scope: Scope) {
        let Some(mut transaction) = self.open.remove(&scope) else { return };
        if transaction.raw().roll_back_connection() && !transaction.raw.has_committed_temporary {
            transaction.raw().detach();
            self.keep(transaction.connection);
        }
    }

    /// Rolls back all transactions.
    pub fn roll_back(&mut self) {
        self.is_write_lost = false;
        self.open.keys().copied().collect::<Vec<_>>().into_iter().for_each(|scope| self.release(scope));
    }

    pub fn drop_spare(&mut self) {
        self.spare = None;
    }

    /// Keeps an idle connection for reuse.
    fn keep(&mut self, connection: SessionConnection) {
        if !connection.instance.is_broken() {
            self.spare.get_or_insert(connection).failed = false;
        }
    }
}

pub fn aborted() -> Failure {
    let message = "an earlier statement of this transaction failed, so its cold tables cannot be used any more";
    let detail =
        "The statement could not be stopped, or raw SQL had changed DuckDB's own tables, which have no savepoints.";
    Failure { detail: Some(detail.into()), ..failure(sqlstate::IN_FAILED_SQL_TRANSACTION, message) }
}
