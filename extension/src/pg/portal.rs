//! The statement that the client has sent, and the portals in which statements and cursors run.

use pgrx::pg_sys;

use super::{
    node,
    tree::{List, Tree},
};

/// The portal of the innermost statement or cursor that is running.
pub struct ActivePortal {
    pub command: pg_sys::CommandTag::Type,
    /// A cursor has a name, and the portal of a plain statement has none.
    pub has_name: bool,
}

/// Whether a statement or a cursor is running, or was when the backend was terminated.
pub fn has_active() -> bool {
    // SAFETY: the pointer is only compared.
    !unsafe { pg_sys::ActivePortal }.is_null()
}

pub fn active() -> Option<ActivePortal> {
    // SAFETY: the active portal is null or valid, and its name is a C string. Only a backend that is terminated during a
    // statement frees its portal without resetting the pointer, and then commits the removal of its temporary tables.
    unsafe {
        (!pg_sys::proc_exit_inprogress).then_some(())?;
        let portal = pg_sys::ActivePortal.as_ref()?;
        Some(ActivePortal { command: portal.commandTag, has_name: *portal.name != 0 })
    }
}

/// Whether an executor is that of a running cursor, whose current row WHERE CURRENT OF can ask for.
pub fn runs_cursor(estate: *mut pg_sys::EState) -> bool {
    // SAFETY: there is an active portal, whose query is null or valid.
    let query = || unsafe { (*pg_sys::ActivePortal).queryDesc.as_ref() };
    active().is_some_and(|portal| portal.has_name) && query().is_some_and(|query| query.estate == estate)
}

/// Returns the subtransaction to which the running cursor belongs, if there is one.
pub fn subxact_of_cursor() -> Option<u32> {
    active().filter(|portal| portal.has_name)?;
    // SAFETY: there is an active portal.
    let portal = unsafe { &*pg_sys::ActivePortal };
    (!portal.queryDesc.is_null()).then_some(portal.createSubid)
}

/// Whether the running statement is a COPY TO of a table, rather than of a query.
pub fn copies_table_out() -> bool {
    active().is_some_and(|portal| portal.command == pg_sys::CommandTag::CMDTAG_COPY) && {
        // SAFETY: there is an active portal, whose statements are valid while it runs.
        let statements: List<pg_sys::PlannedStmt> = unsafe { List::new((*pg_sys::ActivePortal).stmts) };
        // SAFETY: likewise.
        let utility = statements.first().and_then(|it| unsafe { Tree::optional((*it.as_ptr()).utilityStmt) });
        let copy = utility.and_then(|utility| utility.downcast::<pg_sys::CopyStmt>());
        copy.is_some_and(|copy| !copy.is_from() && copy.relation().is_some())
    }
}

/// Returns how many functions, blocks and their statements are running. Each of them adds an error context, but so does the
/// extended query protocol.
pub fn callers() -> usize {
    unsafe extern "C-unwind" {
        /// The binding is a wrapper with another address.
        fn ParamsErrorCallback(argument: *mut std::ffi::c_void);
    }
    let of_protocol = ParamsErrorCallback as unsafe extern "C-unwind" fn(_);
    // SAFETY: the stack is process-local, and each context is valid while it is on it.
    unsafe {
        let contexts = std::iter::successors(pg_sys::error_context_stack.as_ref(), |inner| inner.previous.as_ref());
        contexts.filter_map(|context| context.callback).filter(|it| !std::ptr::fn_addr_eq(*it, of_protocol)).count()
    }
}

/// Keeps a value until a cursor is closed, and drops it then. Returns false if there is no such cursor.
pub fn keep_with_cursor<T: 'static>(name: &str, value: T) -> bool {
    // SAFETY: the lookup returns null or a valid portal, whose memory context lives as long as it does.
    unsafe {
        let portal = pg_sys::GetPortalByName(node::c_string(name)).as_ref();
        portal.map(|portal| super::memory::Memory::new(portal.portalContext).keep(value)).is_some()
    }
}

/// Returns the time at which the client's current message arrived.
pub fn message_time() -> pg_sys::TimestampTz {
    // SAFETY: the function only reads a variable of this process.
    unsafe { pg_sys::GetCurrentStatementStartTimestamp() }
}
