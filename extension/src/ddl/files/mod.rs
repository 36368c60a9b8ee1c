//! COPY with the files that PostgreSQL cannot handle itself: Parquet and JSON Lines anywhere, and CSV at URLs.
//!
//! The engine reads and writes the files. Frames without `#[pg_guard]` hold no value with a destructor, so that the
//! errors of PostgreSQL's COPY and executor pass through them with all of their fields.

pub mod create;
mod from;
mod options;
mod to;

use std::ffi::{c_char, c_int, c_void};

use coldfront_core::files::{Chunk, FileStart, Step};
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::{copy, copy_cold::Target, dispatch::Plan};
use crate::{
    engine::file_job::FileJob,
    error::OrRaise,
    gucs,
    pg::{catalog, internals, node},
};
use options::Options;

/// The state of one statement, which a memory context owns.
pub struct Transfer {
    options: Options,
    /// A private copy of the statement, with the options that PostgreSQL gets.
    statement: *mut pg_sys::CopyStmt,
    /// The table of COPY FROM.
    target: Option<Target>,
    job: Option<FileJob>,
    /// The rows that an export has sent.
    rows: u64,
    /// The remaining fields belong to COPY FROM.
    state: pg_sys::CopyFromState,
    chunk: Chunk,
    consumed: usize,
    starts: Vec<FileStart>,
}

impl Transfer {
    fn job(&mut self) -> &mut FileJob {
        self.job.as_mut().expect("the job is started before it is used")
    }
}

/// Whether this module handles the files that a statement names. Without the extension, there are no credentials.
fn is_enabled() -> bool {
    gucs::tables::copies_files() && catalog::relation_oid("coldfront", "storage_secret") != 0
}

/// Takes over a COPY if it needs this module, and returns whether it has.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a CopyStmt.
pub unsafe fn handle(plan: &mut Plan) -> bool {
    // SAFETY: the tree is only changed in a copy, because the original may be cached.
    unsafe {
        if !options::names_file((*plan.statement).utilityStmt.cast()) || !is_enabled() {
            return false;
        }
        plan.statement = node::copy(plan.statement);
        let statement = (*plan.statement).utilityStmt.cast::<pg_sys::CopyStmt>();
        let options = Options::take(statement).or_raise();
        options.require_privilege().or_raise();
        let target = (*statement).is_from.then(|| copy::target(statement));
        if target.is_none() && !(*statement).relation.is_null() {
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
        close(transfer);
        rows
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn close(transfer: *mut Transfer) {
    // SAFETY: the transfer lives as long as the statement.
    unsafe { (*transfer).job().run::<()>(Step::Close).or_raise() }
}

/// Returns the error context callbacks, innermost first.
unsafe fn callbacks() -> impl Iterator<Item = &'static pg_sys::ErrorContextCallback> {
    // SAFETY: the entries belong to frames that outlive the caller's.
    unsafe { std::iter::successors(pg_sys::error_context_stack.as_ref(), |entry| entry.previous.as_ref()) }
}

/// Returns the innermost running transfer, for PostgreSQL's data callbacks, which have no argument for it. A trigger can
/// run another COPY, and the stack of error contexts stays right even if that one fails.
unsafe fn current<'a>() -> &'a mut Transfer {
    type Callback = unsafe extern "C-unwind" fn(*mut c_void);
    let is_own = |callback: Callback| std::ptr::fn_addr_eq(callback, name_file as Callback);
    // SAFETY: `run` has pushed the transfer together with this callback.
    unsafe { &mut *callbacks().find(|entry| entry.callback.is_some_and(is_own)).expect("a COPY is running").arg.cast() }
}

/// Adds the file and its row to the context of an error, in which PostgreSQL counts the lines of all files together.
#[inline(never)]
unsafe extern "C-unwind" fn name_file(transfer: *mut c_void) {
    unsafe extern "C-unwind" {
        fn set_errcontext_domain(domain: *const c_char) -> c_int;
        fn errcontext_msg(format: *const c_char, ...) -> c_int;
    }
    // SAFETY: the state is valid while PostgreSQL's own callback has it. The format has a length for the name.
    unsafe {
        let transfer = &*transfer.cast::<Transfer>();
        if transfer.state.is_null() || !callbacks().any(|entry| entry.arg == transfer.state.cast()) {
            return;
        }
        let position = &*internals::copy_position(transfer.state);
        let start = transfer.starts.iter().rfind(|start| start.lines_before < position.line);
        if let Some(FileStart { name, lines_before, lines_omitted }) = start.filter(|_| !position.is_hidden) {
            let row = position.line - lines_before + lines_omitted;
            set_errcontext_domain(std::ptr::null());
            errcontext_msg(c"file \"%.*s\", row %llu".as_ptr(), name.len() as c_int, name.as_ptr(), row);
        }
    }
}
