//! NOT NULL and CHECK, which PostgreSQL leaves to the wrapper for foreign tables. An error names the relation that users know, also
//! in the fields that programs read.

use std::ptr::null_mut;

use pgrx::{PgMemoryContexts, pg_sys};

use crate::pg::catalog;

/// The target of a statement, under the name of its relation.
pub struct Named {
    target: pg_sys::ResultRelInfo,
    foreign_table: pg_sys::RelationData,
    entry: pg_sys::FormData_pg_class,
}

/// For a target that has constraints; null for others, and for a foreign table without a relation. `relation` is `schema.name`.
///
/// # Safety
/// Valid executor nodes with an open relation.
pub unsafe fn named(info: *mut pg_sys::ResultRelInfo, estate: *mut pg_sys::EState, relation: &str) -> *mut Named {
    // SAFETY: the caller's promise; the copies live as long as the statement, and point at each other.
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
        let copies = Named { target: *info, foreign_table: *foreign_table, entry };
        let copies = PgMemoryContexts::For((*estate).es_query_cxt).leak_and_drop_on_delete(copies);
        (*copies).target.ri_RelationDesc = &raw mut (*copies).foreign_table;
        copies
    }
}

/// Raises for a row that they refuse. The error goes its way untouched, with the names of constraint and column that programs look
/// for: no Rust value lives in the callers' frames that it jumps over.
///
/// # Safety
/// Valid executor nodes; the slot holds a row of the relation; `named` is what [`named`] made for the target.
pub unsafe extern "C-unwind" fn check(
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    estate: *mut pg_sys::EState,
    named: *mut Named,
) {
    // `executor/executor.h`, without the guard of the generated binding.
    unsafe extern "C-unwind" {
        fn ExecConstraints(
            info: *mut pg_sys::ResultRelInfo,
            slot: *mut pg_sys::TupleTableSlot,
            estate: *mut pg_sys::EState,
        );
    }
    // SAFETY: the caller's promise.
    unsafe {
        let foreign_table = (*info).ri_RelationDesc;
        if (*(*foreign_table).rd_att).constr.is_null() {
            return;
        }
        if named.is_null() {
            ExecConstraints(info, slot, estate);
            return;
        }
        // PostgreSQL may have built the original anew since the last row.
        (*named).foreign_table = *foreign_table;
        (*named).foreign_table.rd_rel = &raw mut (*named).entry;
        ExecConstraints(&raw mut (*named).target, slot, estate);
    }
}
