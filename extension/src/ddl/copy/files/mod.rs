//! COPY with the files that PostgreSQL cannot handle itself: Parquet and JSON Lines anywhere, and CSV at URLs.
//!
//! The engine reads and writes the files. Frames without `#[pg_guard]` hold no value with a destructor, so that the
//! errors of PostgreSQL's COPY and executor pass through them with all of their fields.

pub mod create;
mod from;
mod options;
mod target;
mod to;
pub mod transfer;

use std::ffi::c_char;

use coldfront_core::files::Chunk;
use pgrx::{PgMemoryContexts, pg_sys};

use crate::{
    catalog::registry,
    ddl::{copy, plan::Plan},
    error::OrRaise,
    gucs,
};
use options::Options;
use transfer::{Transfer, close, name_file};

/// Whether this module handles the files that a statement names. Without the extension, there are no credentials.
fn is_enabled() -> bool {
    gucs::tables::copies_files() && registry::exists()
}

/// Takes over a COPY if it needs this module, and returns whether it has.
pub fn handle(plan: &mut Plan) -> bool {
    if !options::names_file(plan.utility().expect_kind()) || !is_enabled() {
        return false;
    }
    let statement = plan.edit::<pg_sys::CopyStmt>();
    let options = Options::take(statement).or_raise();
    options.require_privilege().or_raise();
    let target = statement
        .is_from()
        .then(|| target::Target { statement, table: copy::lock(statement, pg_sys::RowExclusiveLock) });
    if target.is_none() && statement.relation().is_some() {
        copy::select_from_relation(statement);
    }
    let transfer = Transfer {
        options,
        statement,
        target,
        job: None,
        rows: 0,
        state: std::ptr::null_mut(),
        chunk: Chunk::default(),
        consumed: 0,
        starts: Vec::new(),
    };
    plan.transfer = PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(transfer);
    true
}

/// Runs the COPY and returns the number of rows.
///
/// # Safety
/// [`handle`] has created the transfer. No frame between here and PostgreSQL holds a value with a destructor.
pub unsafe fn run(transfer: *mut Transfer, query_string: *const c_char) -> u64 {
    // SAFETY: the callback is popped before it goes out of scope, or by whoever catches an error.
    unsafe {
        let previous = pg_sys::error_context_stack;
        let mut callback = pg_sys::ErrorContextCallback { previous, callback: Some(name_file), arg: transfer.cast() };
        pg_sys::error_context_stack = &raw mut callback;
        let rows = match (*transfer).target {
            Some(target) => from::run(transfer, target, query_string),
            None => to::run(transfer, query_string),
        };
        pg_sys::error_context_stack = previous;
        close(&mut *transfer);
        rows
    }
}
