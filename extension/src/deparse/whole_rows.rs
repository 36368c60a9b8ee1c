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
    catalog, compat, node,
    tree::{Step, Tree, Walk},
};

/// Protects the references to the replaced tables of one query, including past states. This may replace all nodes below
/// it with copies.
///
/// # Safety
/// The planner owns the query, and its relations are locked.
pub unsafe fn protect(query: *mut pg_sys::Query) {
    // SAFETY: the range table holds entries, and the copy of a query is a query.
    unsafe {
        for (entry, index) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..) {
            if (*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY
                && (*entry).relid != pg_sys::InvalidOid
                && has_dropped_column((*entry).relid)
                && uses_whole_row(Tree::new(query), index)
            {
                let none = std::ptr::null_mut();
                *query = *pg_sys::replace_rte_variables(query.cast(), index, 0, Some(hide), none, none.cast()).cast();
            }
        }
    }
}

/// Replaces the whole rows of a query's first entry with `ROW(…)` if that is a subquery, so that it can gain outputs.
///
/// # Safety
/// The planner owns the query, which has an entry.
pub unsafe fn spell_out(query: *mut pg_sys::Query) {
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
                Some(0) => table_rows::dropped_column().cast(),
                _ => pg_sys::makeVarFromTargetEntry(1, output).cast(),
            };
            let fields = outputs.filter(|output| !(**output).resjunk).map(field);
            let row = node::row(fields.collect()).cast::<pg_sys::RowExpr>();
            ((*row).row_typeid, (*row).colnames) = ((*var).vartype, node::copy((*entry.eref).colnames));
            pg_sys::IncrementVarSublevelsUp(row.cast(), (*var).varlevelsup as i32, 0);
            row.cast()
        }
    }
    // SAFETY: the range table holds entries, and the copy of a query is a query.
    unsafe {
        let entry = node::members::<pg_sys::RangeTblEntry>((*query).rtable)[0];
        if !(*entry).subquery.is_null() && uses_whole_row(Tree::new(query), 1) {
            let none = std::ptr::null_mut();
            *query = *pg_sys::replace_rte_variables(query.cast(), 1, 0, Some(row), entry.cast(), none).cast();
        }
    }
}

fn has_dropped_column(relation: pg_sys::Oid) -> bool {
    // SAFETY: the descriptor is valid while the relation is open.
    catalog::with_relation(relation, pg_sys::NoLock, |opened| unsafe {
        (0..(*(*opened).rd_att).natts).any(|at| (*compat::attribute((*opened).rd_att, at)).attisdropped)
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
