//! Enforces NOT NULL and CHECK constraints, which PostgreSQL leaves to the wrapper for foreign tables. Errors name the
//! user's relation rather than the foreign table, both in the message and in the error fields.

use std::ptr::null_mut;

use pgrx::{PgMemoryContexts, pg_sys};

use crate::pg::catalog;

/// A copy of a statement's target that bears the name of the user's relation.
pub struct NamedTarget {
    target: pg_sys::ResultRelInfo,
    foreign_table: pg_sys::RelationData,
    entry: pg_sys::FormData_pg_class,
}

/// Creates the renamed copy. Returns null if the target has no constraints or if `relation`, given as `schema.name`,
/// does not exist.
///
/// # Safety
/// The executor nodes are valid, and the target is open.
pub unsafe fn named(info: *mut pg_sys::ResultRelInfo, estate: *mut pg_sys::EState, relation: &str) -> *mut NamedTarget {
    // SAFETY: the target is open. The copies point to each other, and live as long as the statement.
    unsafe {
        let foreign_table = (*info).ri_RelationDesc;
        let known = relation
            .match_indices('.')
            .map(|(dot, _)| pg_sys::Oid::from(catalog::relation_oid(&relation[..dot], &relation[dot + 1..])))
            .find(|oid| *oid != pg_sys::InvalidOid);
        let Some(known) = known.filter(|_| !(*(*foreign_table).rd_att).constr.is_null()) else { return null_mut() };
        let mut entry = *(*foreign_table).rd_rel;
        entry.relnamespace = pg_sys::get_rel_namespace(known);
        pg_sys::namestrcpy(&raw mut entry.relname, pg_sys::get_rel_name(known));
        let copies = NamedTarget { target: *info, foreign_table: *foreign_table, entry };
        let copies = PgMemoryContexts::For((*estate).es_query_cxt).leak_and_drop_on_delete(copies);
        (*copies).target.ri_RelationDesc = &raw mut (*copies).foreign_table;
        copies
    }
}

/// Raises an error if the row violates a constraint. The error passes through unchanged, so it keeps its constraint and
/// column fields. Its long jump must not skip a destructor in any caller.
///
/// # Safety
/// The executor nodes are valid, the slot holds a row of the target, and [`named`] returned `named` for that target.
pub unsafe extern "C-unwind" fn check(
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    estate: *mut pg_sys::EState,
    named: *mut NamedTarget,
) {
    // Declared without pgrx's guard, so that errors pass through unchanged.
    unsafe extern "C-unwind" {
        fn ExecConstraints(
            info: *mut pg_sys::ResultRelInfo,
            slot: *mut pg_sys::TupleTableSlot,
            estate: *mut pg_sys::EState,
        );
    }
    // SAFETY: the target is open, and `named` is null or a copy of it that lives as long as the statement.
    unsafe {
        let foreign_table = (*info).ri_RelationDesc;
        if (*(*foreign_table).rd_att).constr.is_null() {
            return;
        }
        if named.is_null() {
            ExecConstraints(info, slot, estate);
            return;
        }
        // PostgreSQL may have rebuilt the relcache entry since the previous row.
        (*named).foreign_table = *foreign_table;
        (*named).foreign_table.rd_rel = &raw mut (*named).entry;
        ExecConstraints(&raw mut (*named).target, slot, estate);
    }
}
