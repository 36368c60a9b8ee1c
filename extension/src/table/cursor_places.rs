//! Gives the rows of a cursor their places, so that WHERE CURRENT OF can find them without FOR UPDATE ([`super::current_of`]).
//!
//! PostgreSQL would take the place from the cursor's scan of the table, but the plan scans the foreign table instead, and may
//! store or sort its rows. The place therefore travels with each row, in two hidden outputs.

use std::{cell::Cell, ffi::CStr};

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, Query, RangeTblEntry},
};

use super::ctids;
use crate::{
    catalog::real_tables,
    deparse::{table_rows, time_travel},
    pg::{
        catalog,
        node::{self, Step},
    },
};

/// The name of the output with the `ctid`. The next output has the relation, which may be a foreign table.
pub const OUTPUT: &CStr = c"coldfront place";

thread_local! {
    static ARE_PLANNED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this session has ever planned such a cursor.
pub fn are_planned() -> bool {
    ARE_PLANNED.get()
}

/// Adds the outputs if a cursor on heap tables would be updatable. The real tables of the query have been replaced.
#[pg_guard]
pub unsafe extern "C-unwind" fn add(cursor: *mut Query) {
    // SAFETY: the planner owns the tree, and has locked its relations.
    unsafe {
        let Some(entry) = only_entry(cursor).filter(|entry| (**entry).relkind as u8 != b'f') else { return };
        let mut sources = Vec::new();
        if has_order_of_index(cursor, &*entry) && find_sources(entry, &mut sources) && sources.into_iter().any(is_real)
        {
            add_outputs(cursor, true);
            ARE_PLANNED.set(true);
        }
    }
}

/// Returns the source of a query, if each of its rows is one row of that source.
unsafe fn only_entry(query: *mut Query) -> Option<*mut RangeTblEntry> {
    // SAFETY: the query is valid, and the cast follows a check of the tag.
    unsafe {
        let [entry] = node::members::<RangeTblEntry>((*query).rtable)[..] else { return None };
        // The row type of a subquery must not gain columns.
        let uses_whole_row = || {
            node::walk(query.cast(), &mut |found, _| match node::cast::<pg_sys::Var, _>(found, Tag::T_Var) {
                Some(var) if (*var).varattno == 0 => Step::Found,
                _ => Step::Into,
            })
        };
        let query = &*query;
        let lists = [query.rowMarks, query.groupClause, query.groupingSets, query.distinctClause];
        let is_scan = query.commandType == pg_sys::CmdType::CMD_SELECT
            && !(query.hasAggs || query.hasWindowFuncs || query.hasTargetSRFs)
            && lists.iter().all(|list| list.is_null())
            && query.havingQual.is_null()
            && ((*entry).subquery.is_null() || !uses_whole_row());
        is_scan.then_some(entry)
    }
}

/// Whether a heap table could return the rows without sorting them. With LIMIT, the engine should find the first rows, and
/// it does not return their places.
unsafe fn has_order_of_index(cursor: *mut Query, entry: &RangeTblEntry) -> bool {
    // SAFETY: the sort clause refers to an output, and each index is open while its columns are read.
    unsafe {
        let Some(first) = node::members((*cursor).sortClause).first().copied() else { return true };
        let key = pg_sys::get_sortgroupclause_expr(first, (*cursor).targetList);
        let Some(column) = node::cast::<pg_sys::Var, _>(key, Tag::T_Var) else { return false };
        let begins_with_column = |index| {
            let first = |index: pg_sys::Relation| (*(*index).rd_index).indkey.values.as_slice(1)[0];
            catalog::with_relation(index, pg_sys::AccessShareLock, first) == (*column).varattno
        };
        let indexes = |table| node::oids(pg_sys::RelationGetIndexList(table));
        (*cursor).limitCount.is_null()
            && entry.relid != pg_sys::InvalidOid
            && catalog::with_relation(entry.relid, pg_sys::NoLock, indexes).into_iter().any(begins_with_column)
    }
}

/// Collects the relations that an entry reads. Returns false if some of its rows have no place.
unsafe fn find_sources(entry: *mut RangeTblEntry, sources: &mut Vec<pg_sys::Oid>) -> bool {
    // SAFETY: the entry is valid, and the set operations of a query are a tree of such nodes over its range table.
    unsafe {
        if (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION {
            sources.push((*entry).relid);
            return time_travel::point(entry).is_none();
        }
        let query = (*entry).subquery;
        if query.is_null() || !(*query).sortClause.is_null() {
            return false;
        }
        let Some(union) = (*query).setOperations.cast::<pg_sys::SetOperationStmt>().as_ref() else {
            return only_entry(query).is_some_and(|inner| find_sources(inner, sources));
        };
        let tiers = node::members::<RangeTblEntry>((*query).rtable);
        union.op == pg_sys::SetOperation::SETOP_UNION
            && union.all
            && tiers.len() == 2
            && tiers.into_iter().all(|tier| find_sources(tier, sources))
    }
}

/// WHERE CURRENT OF cannot name a view, and therefore does not reach its base table.
fn is_real(source: pg_sys::Oid) -> bool {
    let tables = match catalog::relation_kind(source) {
        b'f' => Vec::from_iter(real_tables::of_foreign_table(source)),
        _ => ctids::real_members(source),
    };
    tables.into_iter().any(|table| !real_tables::is_base_table(table))
}

/// Returns the number of the first new output.
unsafe fn add_outputs(query: *mut Query, is_hidden: bool) -> i16 {
    // SAFETY: `find_sources` has accepted the query, so its entries are subqueries or one relation.
    unsafe {
        let mut columns = [pg_sys::SelfItemPointerAttributeNumber as i16, pg_sys::TableOidAttributeNumber as i16];
        for entry in node::members::<RangeTblEntry>((*query).rtable).into_iter().filter(|it| !(**it).subquery.is_null())
        {
            let first = add_outputs((*entry).subquery, false);
            table_rows::name_new_columns(entry, (*entry).subquery);
            columns = [first, first + 1];
        }
        let source = &*node::members::<RangeTblEntry>((*query).rtable)[0];
        let first = node::members::<pg_sys::TargetEntry>((*query).targetList).len() as i16 + 1;
        for ((column, ty), number) in columns.into_iter().zip([pg_sys::TIDOID, pg_sys::OIDOID]).zip(first..) {
            let value = match ty == pg_sys::OIDOID && source.relkind as u8 == b'f' {
                true => pg_sys::makeConst(ty, -1, pg_sys::InvalidOid, 4, source.relid.into(), false, true).cast(),
                false => pg_sys::makeVar(1, column, ty, -1, pg_sys::InvalidOid, 0).cast(),
            };
            let output = pg_sys::makeTargetEntry(value, number, pg_sys::pstrdup(OUTPUT.as_ptr()), is_hidden);
            (*query).targetList = pg_sys::lappend((*query).targetList, output.cast());
            if let Some(union) = (*query).setOperations.cast::<pg_sys::SetOperationStmt>().as_mut() {
                union.colTypes = pg_sys::lappend_oid(union.colTypes, ty);
                union.colTypmods = pg_sys::lappend_int(union.colTypmods, -1);
                union.colCollations = pg_sys::lappend_oid(union.colCollations, pg_sys::InvalidOid);
            }
        }
        first
    }
}
