//! Helpers that build the conditions of a query tree.

use pgrx::pg_sys;

use crate::pg::node;

/// Returns the range table entry with a one-based index.
///
/// # Safety
/// `query` is a Query and `index` is in its range table.
pub unsafe fn entry(query: *mut pg_sys::Query, index: i32) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: `query` is valid, and `index` is within its range table.
    unsafe { pg_sys::list_nth((*query).rtable, index - 1).cast() }
}

/// Adds a condition to the WHERE clause.
///
/// # Safety
/// `query` has a jointree.
pub unsafe fn restrict(query: *mut pg_sys::Query, condition: *mut pg_sys::Node) {
    // SAFETY: `query` is valid and has a join tree.
    unsafe {
        (*(*query).jointree).quals = pg_sys::make_and_qual((*(*query).jointree).quals, condition);
    }
}

/// Like [`and_then`], but `first` may be null.
pub fn guarded(first: *mut pg_sys::Node, second: *mut pg_sys::Node) -> *mut pg_sys::Node {
    if first.is_null() { second } else { and_then(first, second) }
}

/// `CASE WHEN first THEN second ELSE false END`
pub fn and_then(first: *mut pg_sys::Node, second: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: only new nodes are written to.
    unsafe {
        let when = node::make::<pg_sys::CaseWhen>();
        (*when).expr = first.cast();
        (*when).result = second.cast();
        (*when).location = -1;
        let case = node::make::<pg_sys::CaseExpr>();
        (*case).casetype = pg_sys::BOOLOID;
        (*case).args = node::list([when]);
        (*case).defresult = pg_sys::makeBoolConst(false, false).cast();
        (*case).location = -1;
        case.cast()
    }
}
