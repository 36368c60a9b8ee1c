//! Rows on their way to the lake: those of a statement become one engine statement.
//!
//! UPDATE and DELETE name their rows by file and position. The statement runs in the engine when all rows are there, or, for a
//! large INSERT that nothing else in the transaction waits for, while they arrive.

use coldfront_core::{
    frame::{Done, Exec, Kind, Scope},
    ident::TableRef,
    quote,
    repeat::{Messages, Statement},
    sqlstate,
};
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use crate::{
    convert::target::{Target, targets},
    engine::{
        client::{Interrupts, decode},
        row_batches::RowBatches,
        session,
        transaction::Write,
    },
    error::{Error, Result},
    pg::{catalog::ColdTable, xact},
    txn,
};

/// What a statement does to its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModifyKind {
    Insert,
    Update,
    Delete,
}

/// The table and columns that a statement writes.
#[derive(Clone)]
pub struct WritePlan {
    pub table: TableRef,
    /// The user's relation, for messages.
    pub relation: String,
    pub kind: ModifyKind,
    /// Attributes whose values travel.
    pub columns: Vec<Target>,
}

/// Sends the rows of one statement.
pub struct RowSender {
    pub plan: WritePlan,
    /// The ID of the command that writes the rows.
    pub command: u32,
    batches: RowBatches,
    rows: u64,
    /// Number of the `Exec` request that reads the input while it arrives.
    streaming: Option<u32>,
    /// No other relation is written by the statement.
    alone: bool,
}

impl RowSender {
    pub fn new(plan: WritePlan, alone: bool) -> Self {
        let mut batches = RowBatches::new(plan.columns.clone(), plan.kind != ModifyKind::Insert);
        batches.sent = Some(Messages::default());
        Self { plan, command: xact::writing_command(), batches, rows: 0, streaming: None, alone }
    }

    /// Prepares for more rows of the same command after [`Self::finish`].
    pub fn reopen(&mut self) {
        *self = Self { command: self.command, ..Self::new(self.plan.clone(), self.alone) };
    }

    /// For an INSERT of rows that a table of PostgreSQL has in the columns behind the first `skipped`.
    ///
    /// # Safety
    /// The table is open.
    pub unsafe fn of_table(cold: ColdTable, source: pg_sys::Relation, skipped: usize) -> Result<Self> {
        // SAFETY: the caller's promise.
        let columns = unsafe { targets(source, |attribute| attribute as usize > skipped) }?;
        let (table, relation) = (cold.table, cold.relation);
        let plan = WritePlan { table, relation, kind: ModifyKind::Insert, columns };
        Ok(Self::new(plan, true))
    }

    /// The input as the engine's statement names it.
    fn source(&self) -> String {
        format!("coldfront_input({})", self.batches.input)
    }

    /// The engine statement that applies the input.
    fn sql(&self) -> String {
        let source = self.source();
        let table = &self.plan.table;
        let names = self.plan.columns.iter().map(|c| quote::ident(&c.name));
        let values = self.batches.values();
        match self.plan.kind {
            ModifyKind::Insert => {
                let names: Vec<String> = names.collect();
                format!("INSERT INTO {table} ({}) SELECT {} FROM {source} AS s", names.join(", "), values.join(", "))
            }
            ModifyKind::Update => {
                let assignments: Vec<String> =
                    names.zip(values).map(|(name, value)| format!("{name} = {value}")).collect();
                format!(
                    "UPDATE {table} AS t SET {} FROM {source} AS s WHERE t.filename = s.f AND t.file_row_number = s.n",
                    assignments.join(", ")
                )
            }
            ModifyKind::Delete => {
                format!(
                    "DELETE FROM {table} AS t USING {source} AS s WHERE t.filename = s.f AND t.file_row_number = s.n"
                )
            }
        }
    }

    /// Says which row of the lake the next one replaces.
    pub fn identify(&mut self, id: u64) {
        self.batches.identify(id);
    }

    /// Adds the row in `slot`.
    ///
    /// # Safety
    /// The slot has the type of the relation that the plan's columns are of.
    pub unsafe fn add(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        // SAFETY: the caller's promise.
        unsafe { self.batches.convert(slot) }?;
        self.row_added()
    }

    /// Finds out whether the lake could take the row in `slot`, and sends nothing.
    ///
    /// # Safety
    /// As for [`Self::add`].
    pub unsafe fn check(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        // SAFETY: the caller's promise.
        unsafe { self.batches.convert(slot) }?;
        if self.batches.complete_row() {
            self.batches.discard();
        }
        Ok(())
    }

    /// Counts a row whose parts are there.
    pub fn row_added(&mut self) -> Result<()> {
        self.rows += 1;
        if self.batches.complete_row() {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the present batch.
    fn flush(&mut self) -> Result<()> {
        if !self.batches.is_open() {
            self.open_input()?;
        }
        // An answer before the end of the input can only be an error.
        if let Some(seq) = self.streaming
            && session::with(|s| s.write_call(|c| c.poll(seq, Kind::Done)))?.is_some()
        {
            return Err(Error::EngineLost {
                cause: "The engine ended a statement before its rows had arrived.".into(),
            });
        }
        self.batches.send()
    }

    /// Opens the input, and starts the statement that reads it if that may run while the rows arrive.
    fn open_input(&mut self) -> Result<()> {
        txn::lock_to_change(&self.plan.table, &self.plan.relation)?;
        session::ensure_connected()?;
        let may_stream = self.plan.kind == ModifyKind::Insert
            && self.alone
            && !xact::uses_transaction_snapshot()
            && session::with(|s| s.txn.write_count() == 0 && !s.txn.is_streaming());
        let sql = self.sql();
        self.streaming = session::with(|s| {
            s.refuse_doomed()?;
            s.txn.mark_used();
            if !may_stream {
                return Ok(None);
            }
            s.send_context(Scope::Write, &sql)?;
            let request = Exec { scope: Scope::Write, sql, input: Some(self.batches.input) };
            s.txn.set_streaming(Some(xact::current_subxact()));
            s.connection()?.send(Kind::Exec, &request).map(Some)
        })?;
        self.batches.open()
    }

    /// Completes the statement.
    pub fn finish(&mut self) -> Result<()> {
        if self.rows == 0 {
            return Ok(());
        }
        if !self.batches.is_empty() {
            self.flush()?;
        }
        self.batches.end()?;
        let sql = self.sql();
        let seq = match self.streaming {
            Some(seq) => seq,
            None => session::with(|s| {
                s.catch_up()?;
                s.send_context(Scope::Write, &sql)?;
                s.connection()?.send(Kind::Exec, &Exec { scope: Scope::Write, sql, input: None })
            })?,
        };
        let done = self.await_done(seq)?;
        if done.rows != self.rows {
            return Err(Error::Refused {
                sqlstate: sqlstate::INTERNAL,
                message: format!(
                    "coldfront: relation {}: the engine changed {} of {} rows",
                    self.plan.relation, done.rows, self.rows
                ),
                detail: Some("Another program may have changed the table while this statement ran.".into()),
                hint: Some("Nothing is kept; retry the transaction.".into()),
            });
        }
        Ok(())
    }

    fn await_done(&mut self, seq: u32) -> Result<Done> {
        let table = self.plan.table.clone();
        self.streaming = None;
        let mut statement = Statement::new(&self.sql(), &self.source()).of(&table);
        statement.rows = self.batches.sent.take();
        statement.is_insert = self.plan.kind == ModifyKind::Insert;
        statement.read = std::mem::take(&mut self.batches.files);
        session::with(|s| {
            let answer = s.write_call(|c| c.wait(seq, Kind::Done, Interrupts::Serve))?;
            s.txn.set_streaming(None);
            let done: Done = decode(&answer)?;
            statement.changed = done.rows;
            statement.written = done.files.iter().cloned().collect();
            s.wrote(Some(statement));
            s.mark_dirty(&table, Write::Rows, self.command);
            Ok(done)
        })
    }
}
