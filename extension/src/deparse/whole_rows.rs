//! Keeps the planner from taking apart the whole rows of a table with dropped columns, once a subquery has replaced it.
//!
//! The planner turns such a reference into `ROW(…)` with a NULL for each dropped column. The executor ignores those, but
//! constant folding splits a null test into one for each field, so that no row would be `IS NOT NULL`. The test may also
//! come from an outer query or an inlined function, which is why every reference is hidden behind a conversion to its own
//! type.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::table_rows;
use crate::pg::{
    catalog, node,
    tree::{Step, Tree, Walk},
};

/// Protects the references to the replaced tables of one query, including past states. This may replace all nodes below
/// it with copies.
pub fn protect(query: Tree<pg_sys::Query>) {
    for (entry, index) in query.rtable().iter().zip(1..) {
        if entry.rtekind() == pg_sys::RTEKind::RTE_SUBQUERY
            && entry.relid() != pg_sys::InvalidOid
            && has_dropped_column(entry.relid())
            && uses_whole_row(query, index)
        {
            let (query, none) = (query.as_ptr(), std::ptr::null_mut());
            // SAFETY: the copy of a query is a query, and `hide` keeps the type of each reference.
            unsafe {
                *query = *pg_sys::replace_rte_variables(query.cast(), index, 0, Some(hide), none, none.cast()).cast()
            };
        }
    }
}

/// Replaces the whole rows of a query's first entry with `ROW(…)` if that is a subquery, so that it can gain outputs.
pub fn spell_out(query: Tree<pg_sys::Query>) {
    #[pg_guard]
    unsafe extern "C-unwind" fn row(
        var: *mut pg_sys::Var,
        context: *mut pg_sys::replace_rte_variables_context,
    ) -> *mut pg_sys::Node {
        // SAFETY: the argument is the entry, and only new nodes are written to.
        unsafe {
            if (*var).varattno != 0 {
                return node::copy(var).cast();
            }
            let entry = &*(*context).callback_arg.cast::<pg_sys::RangeTblEntry>();
            let outputs = node::members::<pg_sys::TargetEntry>((*entry.subquery).targetList).into_iter();
            // In the union of two tiers, the output for a dropped column has no name.
            let field = |output: *mut pg_sys::TargetEntry| match (*output).resname.as_ref() {
                Some(0) => table_rows::dropped_column(Tree::new(var).builder()).as_ptr(),
                _ => pg_sys::makeVarFromTargetEntry(1, output).cast(),
            };
            let fields = outputs.filter(|output| !(**output).resjunk).map(field);
            let row = node::row(fields.collect()).cast::<pg_sys::RowExpr>();
            ((*row).row_typeid, (*row).colnames) = ((*var).vartype, node::copy((*entry.eref).colnames));
            pg_sys::IncrementVarSublevelsUp(row.cast(), (*var).varlevelsup as i32, 0);
            row.cast()
        }
    }
    let entry = query.entry(1);
    if entry.subquery().is_some() && uses_whole_row(query, 1) {
        let (query, entry, none) = (query.as_ptr(), entry.as_ptr(), std::ptr::null_mut());
        // SAFETY: the copy of a query is a query, and `row` gets the entry that it expects.
        unsafe { *query = *pg_sys::replace_rte_variables(query.cast(), 1, 0, Some(row), entry.cast(), none).cast() };
    }
}

fn has_dropped_column(relation: pg_sys::Oid) -> bool {
    catalog::with_relation(relation, pg_sys::NoLock, |opened| {
        opened.descriptor().attributes().any(|column| column.attisdropped)
    })
}

/// Whether a query refers to the whole row of the range table entry with this index.
pub fn uses_whole_row(query: Tree<pg_sys::Query>, index: i32) -> bool {
    query.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
        Some(var) if (var.varno(), var.varlevelsup() + 1, var.varattno()) == (index, depth, 0) => Step::Found,
        _ => Step::Into,
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn hide(
    var: *mut pg_sys::Var,
    _context: *mut pg_sys::replace_rte_variables_context,
) -> *mut pg_sys::Node {
    // SAFETY: the reference is valid, and only new nodes are written to.
    unsafe {
        if (*var).varattno != 0 {
            return node::copy(var).cast();
        }
        let row = node::make::<pg_sys::ConvertRowtypeExpr>();
        ((*row).arg, (*row).resulttype) = (node::copy(var).cast(), (*var).vartype);
        ((*row).convertformat, (*row).location) = (pg_sys::CoercionForm::COERCE_IMPLICIT_CAST, -1);
        row.cast()
    }
}
