//! Sends the requests that change the lake, and records them in the transaction's state.

use std::cell::RefCell;

use coldfront_core::{
    file_stamp::Stamp,
    frame::{Done, Exec, Kind, Scope},
    ident::TableRef,
    upkeep::Upkeep,
    write::{self, Action, Origin, Rows, Stage, Written},
};

use super::{
    client::{Connection, Interrupts, decode},
    copy_guard,
    session::{self, Session},
    transaction::{Dirty, Write},
};
use crate::{
    catalog::{
        embedded::{self, claims, identity},
        file_stamp, registry, relocation, server_identity,
        table::Table,
    },
    error::Result,
    pg::xact,
};

thread_local! {
    static ADDED_ROWS: RefCell<Vec<(TableRef, u64)>> = const { RefCell::new(Vec::new()) };
}

/// Returns how many rows [`apply`] has added to each table since the last call, whether or not they were rolled back.
pub fn take_added_rows() -> Vec<(TableRef, u64)> {
    ADDED_ROWS.take()
}

/// Changes a table on behalf of the command with the ID `command`. The caller holds the table's write lock.
pub fn apply(table: &TableRef, actions: Vec<Action>, kind: Write, command: u32) -> Result<Written> {
    session::ensure_connected()?;
    identity::require()?;
    if embedded::is_used() && actions.iter().any(|action| matches!(action, Action::Create(_))) {
        claims::expect_new_table();
    }
    match actions[..] {
        [Action::Create(_) | Action::Drop] => server_identity::refresh().map(drop)?,
        _ => copy_guard::require_writer(table)?,
    }
    let stamp = file_stamp::own(false);
    session::with(|s| {
        s.refuse_doomed()?;
        s.send_file_context(table)?;
        let request = write::Write { table: table.clone(), actions, stamp };
        let response = s.write_call(|c| c.call(Kind::Write, Kind::Done, &request, Interrupts::Serve))?;
        s.txn.writes += 1;
        s.mark_dirty(table, kind, command);
        match request.actions[..] {
            [Action::Create(_)] => s.txn.created.push(table.clone()),
            [Action::Drop] => {
                s.txn.dirty.retain(|dirty| dirty.table != *table);
                s.txn.dropped.push(table.clone());
            }
            _ => {}
        }
        let written: Written = decode(&response)?;
        ADDED_ROWS.with_borrow_mut(|all| match all.iter_mut().find(|(own, _)| own == table) {
            Some((_, rows)) => *rows += written.inserted,
            None => all.push((table.clone(), written.inserted)),
        });
        Ok(written)
    })
}

/// Sends a [`Stage`] request, and returns the files if they are complete.
pub fn stage(table: &TableRef, rows: Rows) -> Result<Vec<String>> {
    stage_from(table, rows, Origin::default())
}

/// Like [`stage`], for rows whose origin decides how their files are written.
pub fn stage_from(table: &TableRef, rows: Rows, origin: Origin) -> Result<Vec<String>> {
    relocation::await_relocation();
    identity::require()?;
    copy_guard::require_writer(table)?;
    let stamp = stamp_to_stage(table);
    let files: Vec<String> = session::with(|s| {
        s.refuse_doomed()?;
        s.send_file_context(table)?;
        s.txn.last_staged_input = s.txn.last_staged_input.max(rows.input);
        let request = Stage { table: table.clone(), rows, origin, stamp };
        decode(&s.write_call(|c| c.call(Kind::Stage, Kind::Done, &request, Interrupts::Serve))?)
    })?;
    embedded::log::staged(&files).map(|()| files)
}

/// Returns the stamp for files that are written before the transaction may have an ID.
pub fn stamp_to_stage(table: &TableRef) -> Option<Stamp> {
    let name = table.to_string();
    let described = registry::entry(|entry| entry.iceberg_table == name).and_then(|entry| Table::of(entry.cold()));
    file_stamp::own(described.is_some_and(|table| table.is_on_path_wal))
}

/// Must precede a statement of raw SQL that may write or remove files, or create a table.
pub fn admit_raw_sql(sql: &str) -> Result<()> {
    copy_guard::check_raw_purges(sql)?;
    if embedded::is_used() {
        claims::expect_new_table();
    }
    identity::require()
}

/// Runs raw SQL that changes `table`, and returns the number of changed rows.
pub fn exec(sql: &str, table: &TableRef) -> Result<u64> {
    let verb = sql.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    let kind = if matches!(verb.as_str(), "CREATE" | "ALTER" | "DROP") { Write::Unseen } else { Write::Rows };
    session::ensure_connected()?;
    admit_raw_sql(sql)?;
    copy_guard::require_writer(table)?;
    let rows = session::with(|s| -> Result<u64> {
        s.refuse_doomed()?;
        s.send_write_context(Scope::Write, sql)?;
        let request = Exec { scope: Scope::Write, sql: sql.to_owned() };
        let response = s.write_call(|c| c.call(Kind::Exec, Kind::Done, &request, Interrupts::Serve))?;
        s.txn.writes += 1;
        s.mark_dirty(table, kind, xact::writing_command());
        if sql.starts_with(&format!("CREATE TABLE {table}")) {
            s.txn.created.push(table.clone());
        }
        Ok(decode::<Done>(&response)?.rows)
    })?;
    copy_guard::check_raw_write().map(|()| rows)
}

/// Creates a namespace in a REST catalog. This is not transactional: a table can only be staged in a namespace that
/// exists, and an empty namespace does no harm.
pub fn create_namespace(name: &str) -> Result<()> {
    session::ensure_connected()?;
    let request = Upkeep::CreateNamespace { name: name.to_owned() };
    session::with(|s| s.write_call(|c| c.call(Kind::Upkeep, Kind::Done, &request, Interrupts::Serve))).map(drop)
}

impl Session {
    /// Runs a request in the write scope.
    pub fn write_call<T>(&mut self, call: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        self.txn.used = true;
        // The flag is set first because an interrupt does not return here.
        let had_failed = std::mem::replace(&mut self.txn.has_failed_request, true);
        let outcome = call(self.connection()?);
        if outcome.is_ok() {
            self.txn.has_failed_request = had_failed;
        } else if self.txn.writes > 0 && !self.connection()?.is_healthy() {
            self.txn.doom();
        }
        outcome
    }

    fn mark_dirty(&mut self, table: &TableRef, write: Write, command: u32) {
        let write = if write == Write::Rows && self.txn.unseen.contains(table) { Write::Unseen } else { write };
        // As in PostgreSQL, a change of the definition also applies to older snapshots.
        let visible_from = if write == Write::Unseen { 0 } else { command + 1 };
        match self.txn.dirty.iter_mut().find(|dirty| dirty.table == *table) {
            Some(dirty) => {
                dirty.write = write.max(dirty.write);
                dirty.visible_from.push(visible_from);
                dirty.counts.push(self.txn.writes);
            }
            None => {
                let (visible_from, counts) = (vec![visible_from], vec![self.txn.writes]);
                self.txn.dirty.push(Dirty { table: table.clone(), write, visible_from, counts });
            }
        }
    }
}
