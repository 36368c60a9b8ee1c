//! Helpers that build the conditions of a query tree.

use pgrx::pg_sys;

use super::view::Side;
use crate::pg::{compat, node};

/// Returns the range table entry with a one-based index.
///
/// # Safety
/// `query` is a Query and `index` is in its range table.
pub unsafe fn entry(query: *mut pg_sys::Query, index: i32) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: `query` is valid, and `index` is within its range table.
    unsafe { pg_sys::list_nth((*query).rtable, index - 1).cast() }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn expand_var(
    var: *mut pg_sys::Var,
    context: *mut pg_sys::replace_rte_variables_context,
) -> *mut pg_sys::Node {
    // SAFETY: the argument is the entry that the Var refers to. Its expansion includes dropped columns, as a row type
    // requires.
    unsafe {
        if (*var).varattno != 0 {
            return node::copy(var).cast();
        }
        let row: *mut pg_sys::RowExpr = node::make(pg_sys::NodeTag::T_RowExpr);
        (*row).args = compat::expand((*context).callback_arg.cast(), (*var).varno).1;
        (*row).row_typeid = (*var).vartype;
        (*row).row_format = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
        (*row).location = (*var).location;
        pg_sys::IncrementVarSublevelsUp(row.cast(), (*var).varlevelsup as i32, 0);
        row.cast()
    }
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

/// Returns the tier's cutoff condition applied to `key`, which is any expression of the key's type.
pub fn condition_on(side: &Side, key: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: the condition has two operands.
    unsafe {
        let out: *mut pg_sys::OpExpr = node::copy(side.condition);
        let cutoff = node::members::<pg_sys::Node>((*out).args)[1];
        (*out).args = node::list([key, cutoff]);
        out.cast()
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
        let when: *mut pg_sys::CaseWhen = node::make(pg_sys::NodeTag::T_CaseWhen);
        (*when).expr = first.cast();
        (*when).result = second.cast();
        (*when).location = -1;
        let case: *mut pg_sys::CaseExpr = node::make(pg_sys::NodeTag::T_CaseExpr);
        (*case).casetype = pg_sys::BOOLOID;
        (*case).args = node::list([when]);
        (*case).defresult = pg_sys::makeBoolConst(false, false).cast();
        (*case).location = -1;
        case.cast()
    }
}
