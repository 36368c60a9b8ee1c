//! Rolls cold writes back to a savepoint.
//!
//! The engine has no savepoints: its whole transaction is rolled back, and what came before the savepoint is written again
//! before the transaction is next used. A savepoint without cold writes costs nothing.

use std::collections::BTreeMap;

use coldfront_core::{
    frame::{Done, Exec, Kind, Scope, Undo},
    ident::TableRef,
    repeat::{self, Log, Statement},
    sqlstate,
};

use super::{
    client::{Interrupts, decode},
    session::Session,
    transaction::{Dirty, Doom},
};
use crate::error::{Error, Result};

/// What the transaction had done when a subtransaction began.
#[derive(Clone)]
pub struct Start {
    id: u32,
    writes: u32,
    raw_writes: u32,
    dirty: Vec<Dirty>,
    unseen: usize,
    /// Streams and inputs from here on are the subtransaction's.
    later: Undo,
}

impl Start {
    pub fn new(id: u32, session: &Session) -> Self {
        let txn = &session.txn;
        Self {
            id,
            writes: txn.writes,
            raw_writes: txn.raw_writes,
            dirty: txn.dirty.clone(),
            unseen: txn.unseen.len(),
            later: session.next_numbers(),
        }
    }

    pub fn id(&self) -> u32 {
        self.id
    }

    pub fn writes(&self) -> u32 {
        self.writes
    }

    /// Treats all writes so far as preceding the subtransaction.
    pub fn exclude_writes(&mut self, session: &Session) {
        self.writes = session.txn.writes;
        self.dirty.clone_from(&session.txn.dirty);
    }
}

impl Session {
    /// Undoes what the engine did since `start`. Does not wait and cannot fail.
    pub fn undo_to(&mut self, start: Start) {
        let txn = &mut self.txn;
        let is_streaming = txn.streaming.is_some_and(|began_in| began_in >= start.id);
        if txn.writes == start.writes && !is_streaming && txn.doomed != Some(Doom::Failed) {
            return;
        }
        if txn.doomed.is_some_and(|doom| doom != Doom::Failed) {
            return;
        }
        if !txn.log.cut(start.writes as usize) {
            txn.doomed = Some(Doom::Savepoint);
            return;
        }
        txn.writes = start.writes;
        txn.raw_writes = start.raw_writes;
        txn.is_behind = start.writes > 0;
        txn.dirty = start.dirty;
        txn.unseen.truncate(start.unseen);
        txn.streaming = None;
        txn.doomed = None;
        self.undo_engine_transaction(&start.later);
    }

    /// Drops a table that this transaction has made. The engine cannot do that: its transaction begins anew, without the table.
    pub fn drop_own(&mut self, table: &TableRef) -> Result<()> {
        self.refuse_doomed()?;
        self.wrote(Some(Statement::end_of(table)));
        if !self.txn.log.cut(self.txn.writes as usize) {
            return Err(Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "coldfront: {table} cannot be dropped in the transaction that made it and wrote much to the lake"
                ),
                "Drop it in a transaction of its own.",
            ));
        }
        self.txn.is_behind = true;
        self.txn.dirty.retain(|dirty| dirty.table != *table);
        let later = self.next_numbers();
        self.undo_engine_transaction(&later);
        Ok(())
    }

    /// Brings the engine's transaction to where PostgreSQL's is.
    pub fn catch_up(&mut self) -> Result<()> {
        if !self.txn.is_behind {
            return Ok(());
        }
        self.refuse_doomed()?;
        let mut log = std::mem::take(&mut self.txn.log);
        let outcome = self.repeat(&mut log);
        self.txn.log = log;
        if outcome.is_err() {
            self.txn.doomed.get_or_insert(Doom::Failed);
        } else {
            self.txn.is_behind = false;
        }
        outcome
    }

    fn repeat(&mut self, log: &mut Log) -> Result<()> {
        let mut renamed = BTreeMap::new();
        for group in log.groups() {
            let Some(first) = log.get(group.start) else { continue };
            let request = Exec { scope: Scope::Write, sql: first.sql_again(&renamed), input: None };
            let mut changed = 0;
            for (nth, at) in group.clone().enumerate() {
                let Some(statement) = log.get(at) else { continue };
                changed += statement.changed;
                let Some(rows) = &statement.rows else { continue };
                let connection = self.connection()?;
                if nth == 0 {
                    connection.send_input(Kind::InputOpen, repeat::INPUT, &[&rows.schema])?;
                }
                for batch in &rows.batches {
                    connection.send_input(Kind::InputData, repeat::INPUT, &[batch])?;
                }
                if at + 1 == group.end {
                    connection.send_input(Kind::InputEnd, repeat::INPUT, &[])?;
                }
            }
            self.send_context(Scope::Write, &request.sql)?;
            let answer = self.write_call(|c| c.call(Kind::Exec, Kind::Done, &request, Interrupts::Serve))?;
            let done: Done = decode(&answer)?;
            if done.rows != changed {
                // Somebody else changed the table, whatever the lock says.
                self.txn.doomed = Some(Doom::Savepoint);
                return self.refuse_doomed();
            }
            log.repeated(group, &done.files, &mut renamed);
        }
        Ok(())
    }
}
