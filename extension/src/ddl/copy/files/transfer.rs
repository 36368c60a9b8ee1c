//! The state of a running COPY with files, which PostgreSQL's callbacks find through the error context stack.

use std::ffi::{c_char, c_int, c_void};

use coldfront_core::files::{Chunk, FileStart, Step};
use pgrx::{pg_guard, pg_sys};

use super::{options::Options, target::Target};
use crate::{
    engine::file_job::FileJob,
    error::OrRaise,
    pg::{internals, tree::Tree},
};

/// The state of one statement, which a memory context owns.
pub struct Transfer<'a> {
    pub(super) options: Options,
    /// A private copy of the statement, with the options that PostgreSQL gets.
    pub(super) statement: Tree<'a, pg_sys::CopyStmt>,
    /// The table of COPY FROM.
    pub(super) target: Option<Target<'a>>,
    pub(super) job: Option<FileJob>,
    /// The rows that an export has sent.
    pub(super) rows: u64,
    /// The remaining fields belong to COPY FROM.
    pub(super) state: pg_sys::CopyFromState,
    pub(super) chunk: Chunk,
    pub(super) consumed: usize,
    pub(super) starts: Vec<Source>,
}

/// PostgreSQL reports no error for a line that is further behind the one that it is reading.
const BUFFERED_LINES_MAX: u64 = 100_000;

/// A file whose rows are in the stream, with its recent [`Chunk::gaps`].
pub(super) struct Source(FileStart, Vec<(u64, u64)>);

impl Transfer<'_> {
    /// Notes where the lines of the current chunk come from. PostgreSQL is reading line `line`.
    pub(super) fn note_sources(&mut self, line: u64) {
        self.starts.extend(self.chunk.start.take().map(|start| Source(start, Vec::new())));
        if let Some(Source(start, gaps)) = self.starts.last_mut() {
            let old = gaps.partition_point(|(before, _)| before + BUFFERED_LINES_MAX < line);
            start.lines_omitted += gaps.drain(..old).map(|(_, length)| length).sum::<u64>();
            gaps.append(&mut self.chunk.gaps);
        }
    }

    pub(super) fn job(&mut self) -> &mut FileJob {
        self.job.as_mut().expect("the job is started before it is used")
    }
}

#[pg_guard]
pub(super) extern "C-unwind" fn close(transfer: &mut Transfer) {
    transfer.job().run::<()>(Step::Close).or_raise()
}

/// Returns the error context callbacks, innermost first.
unsafe fn callbacks() -> impl Iterator<Item = &'static pg_sys::ErrorContextCallback> {
    // SAFETY: the entries belong to frames that outlive the caller's.
    unsafe { std::iter::successors(pg_sys::error_context_stack.as_ref(), |entry| entry.previous.as_ref()) }
}

/// Returns the innermost running transfer, for PostgreSQL's data callbacks, which have no argument for it. A trigger can
/// run another COPY, and the stack of error contexts stays right even if that one fails.
pub(super) unsafe fn current<'a>() -> &'a mut Transfer<'a> {
    type Callback = unsafe extern "C-unwind" fn(*mut c_void);
    let is_own = |callback: Callback| std::ptr::fn_addr_eq(callback, name_file as Callback);
    // SAFETY: `run` has pushed the transfer together with this callback.
    unsafe { &mut *callbacks().find(|entry| entry.callback.is_some_and(is_own)).expect("a COPY is running").arg.cast() }
}

/// Adds the file and its row to the context of an error, in which PostgreSQL counts the lines of all files together.
#[inline(never)]
pub(super) unsafe extern "C-unwind" fn name_file(transfer: *mut c_void) {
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
        let start = transfer.starts.iter().rfind(|Source(start, _)| start.lines_before < position.line);
        if let Some(Source(start, gaps)) = start.filter(|_| !position.is_hidden) {
            let FileStart { name, lines_before, lines_omitted } = start;
            let blank: u64 = gaps.iter().filter(|(before, _)| *before < position.line).map(|(_, length)| length).sum();
            let row = position.line - lines_before + lines_omitted + blank;
            set_errcontext_domain(std::ptr::null());
            errcontext_msg(c"file \"%.*s\", row %llu".as_ptr(), name.len() as c_int, name.as_ptr(), row);
        }
    }
}
