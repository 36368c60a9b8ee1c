//! The DuckDB transactions of a session: one read transaction per number, and one write transaction.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use coldfront_core::frame::{Failure, MetadataLocation, Scope};
use coldfront_core::sqlstate;

use super::reads::Pinned;
use super::request::Request;
use super::session::SessionInputs;
use crate::duckdb::{Error, Interrupter};
use crate::error::failure;
use crate::gateway::Registration;
use crate::gateway::embedded::Lease;
use crate::instance::{Instance, SessionConnection};
use crate::staging::WriteStaging;

/// How long a running statement may take to stop when its transaction is rolled back.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the statement is interrupted during that time.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(5);

/// A connection with an open transaction.
pub struct Transaction {
    pub connection: SessionConnection,
    /// The stream that occupies the connection.
    pub live: Option<u32>,
    /// Whether a statement aborted the transaction, after which DuckDB accepts only ROLLBACK.
    pub failed: bool,
    /// The files that a write transaction has staged in the object store.
    pub staging: Option<WriteStaging>,
    /// The states of the tables that the transaction has scanned.
    pub pinned: Pinned,
    /// The transaction's view of the embedded lake. It must be dropped last.
    pub lease: Option<Lease>,
}

impl Transaction {
    /// Runs a DuckDB call, and records whether an error aborted the transaction.
    pub fn call<T>(
        &mut self,
        request: &Request,
        call: impl FnOnce(&mut SessionConnection) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let interrupter = self.connection.interrupter();
        let outcome = request.call(interrupter, || call(&mut self.connection));
        outcome.map_err(|error| {
            self.probe();
            // After a cancellation, report that instead of the error that it caused.
            match request.is_cancelled() {
                true => failure(sqlstate::QUERY_CANCELED, "the statement was cancelled"),
                false => self.connection.instance.explain(&error, request.began),
            }
        })
    }

    /// Checks whether an error aborted the transaction. A test query is cheap and reliable: parser, binder and catalog
    /// errors leave the transaction usable, and others do not.
    pub fn probe(&mut self) {
        self.failed = self.connection.execute("SELECT 1").is_err();
    }

    /// Passes metadata locations to the embedded catalog, and rewrites `sql` to use this transaction's table names.
    pub fn locate(&self, places: Vec<MetadataLocation>, sql: String) -> String {
        match &self.lease {
            Some(lease) => {
                lease.tell(places);
                lease.sql(&sql)
            }
            None => sql,
        }
    }

    /// Records which tables a statement writes, rejects unsafe writes, and returns the SQL for DuckDB to run.
    pub fn prepare<'a>(&mut self, sql: &'a str) -> Result<Cow<'a, str>, Failure> {
        self.staging.as_mut().map_or(Ok(Cow::Borrowed(sql)), |staging| staging.prepare(sql))
    }

    /// Data files that were written since the last call.
    pub fn new_files(&mut self) -> Vec<String> {
        self.staging.as_mut().map(WriteStaging::new_files).unwrap_or_default()
    }

    /// Rolls back and removes the staged files. Returns true if the connection can be reused.
    pub fn undo(&mut self) -> bool {
        let usable = self.connection.execute("ROLLBACK").is_ok();
        if let Some(mut staging) = self.staging.take() {
            staging.interrupted = self.failed;
            staging.undo();
        }
        usable
    }

    pub fn interrupter(&self) -> Interrupter {
        self.connection.interrupter()
    }
}

/// The write transaction's state.
#[allow(clippy::large_enum_variant, reason = "a session has one")]
#[derive(Default)]
pub enum Write {
    #[default]
    Idle,
    Open(Transaction),
    /// An `Exec` is running in a separate thread, which returns the transaction when it exits.
    Busy {
        request: Arc<Request>,
        thread: JoinHandle<Transaction>,
    },
    /// A statement failed or could not be stopped. All writes have been or will be undone, and the client must roll
    /// back.
    Lost,
}

/// All transactions of a session.
#[derive(Default)]
pub struct Scopes {
    reads: HashMap<u64, Transaction>,
    pub write: Write,
    /// A connection without a transaction, kept for the next one.
    spare: Option<SessionConnection>,
}

impl Scopes {
    /// Returns the transaction of `scope`, starting it if necessary.
    pub fn get(
        &mut self,
        scope: Scope,
        instance: &Arc<Instance>,
        inputs: &Arc<SessionInputs>,
    ) -> Result<&mut Transaction, Failure> {
        match scope {
            Scope::Read(number) => {
                if !self.reads.contains_key(&number) {
                    let transaction = self.begin(instance, inputs, "BEGIN TRANSACTION READ ONLY")?;
                    self.reads.insert(number, transaction);
                }
                usable(self.reads.get_mut(&number))
            }
            Scope::Write => {
                self.join_answered();
                match self.write {
                    Write::Idle => {
                        let mut transaction = self.begin(instance, inputs, "BEGIN TRANSACTION")?;
                        transaction.staging = Some(WriteStaging::new(instance.clone()));
                        self.write = Write::Open(transaction);
                    }
                    Write::Busy { .. } => return Err(busy()),
                    Write::Lost => return Err(aborted()),
                    Write::Open(_) => {}
                }
                let Write::Open(transaction) = &mut self.write else { return Err(aborted()) };
                usable(Some(transaction))
            }
        }
    }

    /// The transaction of `scope` if there is one.
    pub fn existing(&mut self, scope: Scope) -> Option<&mut Transaction> {
        match scope {
            Scope::Read(number) => self.reads.get_mut(&number),
            Scope::Write => match &mut self.write {
                Write::Open(transaction) => Some(transaction),
                _ => None,
            },
        }
    }

    fn begin(
        &mut self,
        instance: &Arc<Instance>,
        inputs: &Arc<SessionInputs>,
        sql: &str,
    ) -> Result<Transaction, Failure> {
        let mut connection = match self.spare.take() {
            Some(spare) => spare,
            None => instance.connect(inputs).map_err(|e| instance.explain(&e, Instant::now()))?,
        };
        connection.execute(sql).map_err(|e| instance.explain(&e, Instant::now()))?;
        let lease = instance.registration().and_then(Registration::embedded).cloned().map(Lease::new);
        Ok(Transaction { connection, live: None, failed: false, staging: None, pinned: Pinned::new(), lease })
    }

    /// Takes ownership of the write transaction, if it is open.
    pub fn take_write(&mut self) -> Option<Transaction> {
        match std::mem::take(&mut self.write) {
            Write::Open(transaction) => Some(transaction),
            other => {
                self.write = other;
                None
            }
        }
    }

    /// Takes the write transaction back from a thread that has sent its response and is about to exit.
    pub fn join_answered(&mut self) {
        if matches!(&self.write, Write::Busy { request, .. } if request.is_answered()) {
            self.join();
        }
    }

    /// Stops the thread that owns the write transaction, and takes it back. A thread that does not stop is abandoned.
    pub fn stop_busy(&mut self) {
        let began = Instant::now();
        while let Write::Busy { request, thread } = &self.write {
            if thread.is_finished() {
                self.join();
            } else if began.elapsed() < STOP_TIMEOUT {
                request.cancel();
                std::thread::sleep(INTERRUPT_INTERVAL);
            } else {
                self.write = Write::Lost;
            }
        }
    }

    /// Cancels the thread that owns the write transaction, without waiting for it.
    pub fn abandon_busy(&mut self) {
        if let Write::Busy { request, .. } = &self.write {
            request.cancel();
            self.write = Write::Lost;
        }
    }

    fn join(&mut self) {
        if let Write::Busy { thread, .. } = std::mem::take(&mut self.write) {
            self.write = match thread.join() {
                Ok(transaction) if !transaction.failed => Write::Open(transaction),
                // The thread has already rolled back.
                Ok(transaction) => {
                    self.keep(transaction.connection);
                    Write::Lost
                }
                Err(_) => Write::Lost,
            };
        }
    }

    /// Ends a read transaction.
    pub fn release(&mut self, number: u64) {
        if let Some(transaction) = self.reads.remove(&number) {
            self.retire(transaction);
        }
    }

    /// Ends all read transactions.
    pub fn release_all(&mut self) {
        let numbers: Vec<u64> = self.reads.keys().copied().collect();
        for number in numbers {
            self.release(number);
        }
    }

    /// Rolls a transaction back, and keeps its connection unless there already is a spare one.
    pub fn retire(&mut self, mut transaction: Transaction) {
        if transaction.undo() {
            self.keep(transaction.connection);
        }
    }

    /// Rolls the write transaction back if a statement aborted it, so that staged files are removed without waiting for
    /// the client.
    pub fn undo_failed_write(&mut self) {
        if matches!(&self.write, Write::Open(transaction) if transaction.failed)
            && let Some(transaction) = self.take_write()
        {
            self.retire(transaction);
            self.write = Write::Lost;
        }
    }

    pub fn drop_spare(&mut self) {
        self.spare = None;
    }

    /// Keeps an idle connection for reuse.
    pub fn keep(&mut self, connection: SessionConnection) {
        if !connection.instance.is_broken() {
            self.spare.get_or_insert(connection);
        }
    }
}

fn usable(transaction: Option<&mut Transaction>) -> Result<&mut Transaction, Failure> {
    match transaction {
        Some(transaction) if !transaction.failed => Ok(transaction),
        _ => Err(aborted()),
    }
}

fn busy() -> Failure {
    failure(
        sqlstate::FEATURE_NOT_SUPPORTED,
        "the cold write transaction is in use by a statement that is still reading its input",
    )
}

/// The error for an aborted transaction. DuckDB has no savepoints to return to.
pub fn aborted() -> Failure {
    failure(
        sqlstate::IN_FAILED_SQL_TRANSACTION,
        "an earlier statement of this transaction failed, so its cold tables cannot be used any more",
    )
}
