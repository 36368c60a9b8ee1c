//! Recognizes real tables, which use the access method `iceberg`, whether or not they are registered.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::pg::{catalog, handles::Rel, syscache};

/// The schema of the *base tables*, the real tables that earlier releases kept behind views. Their dumps still create them.
pub(super) const BASE_SCHEMA: &str = "coldfront_base";

thread_local! {
    /// The routine of the access method, or null until this process has opened a real table.
    static ROUTINE: Cell<*const pg_sys::TableAmRoutine> = const { Cell::new(std::ptr::null()) };
}

/// Returns the routine of the access method, which `create` builds once.
pub fn routine(create: fn() -> pg_sys::TableAmRoutine) -> *const pg_sys::TableAmRoutine {
    if !may_be_open() {
        ROUTINE.set(Box::leak(Box::new(create())));
    }
    ROUTINE.get()
}

/// Whether this process has ever opened a real table. Hooks do nothing until then.
pub fn may_be_open() -> bool {
    !ROUTINE.get().is_null()
}

pub fn is_real(relation: Rel<'_>) -> bool {
    may_be_open() && relation.read(|entry| entry.rd_tableam) == ROUTINE.get()
}

/// Like [`is_real`], for a relation that need not be locked or exist.
pub fn is_real_table(relation: pg_sys::Oid) -> bool {
    // SAFETY: the name is a C string, and a missing access method gives an invalid OID.
    let iceberg = || unsafe { pg_sys::get_table_am_oid(c"iceberg".as_ptr(), true) };
    syscache::class(relation).is_some_and(|class| {
        class.relkind as u8 == b'r' && class.relam != pg_sys::HEAP_TABLE_AM_OID && class.relam == iceberg()
    })
}

/// Whether a relation is the real table behind a view that awaits its conversion.
pub fn is_base_table(table: pg_sys::Oid) -> bool {
    is_real_table(table) && catalog::schema_and_name(table).0 == BASE_SCHEMA
}
