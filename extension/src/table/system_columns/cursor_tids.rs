//! Gives the rows of a cursor their TIDs, so that WHERE CURRENT OF can find them without FOR UPDATE ([`super::current_of`]).
//!
//! PostgreSQL would take the TID from the cursor's scan of the table, but the plan scans the foreign table instead, and may
//! store or sort its rows. The TID therefore travels with each row, in two hidden outputs.

use std::{
    cell::Cell,
    ffi::{CStr, CString},
};

use pgrx::{
    pg_guard,
    pg_sys::{self, Query, RangeTblEntry},
};

use super::ctids;
use crate::{
    catalog::table::Table,
    deparse::{time_travel, whole_rows},
    pg::{
        catalog,
        node::{self},
        tree::{Tree, Walk},
    },
};

/// The name of the output with the `ctid`. The next output has the relation, which may be a foreign table.
pub const OUTPUT: &CStr = c"coldfront tid";

thread_local! {
    static ARE_PLANNED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this session has ever planned such a cursor.
pub fn are_planned() -> bool {
    ARE_PLANNED.get()
}

/// Adds the outputs if a cursor on heap tables would be updatable. The real tables of the query have been replaced.
#[pg_guard]
pub extern "C-unwind" fn add(cursor: Tree<Query>) {
    let Some(entry) = only_entry(cursor).filter(|entry| entry.relkind() != b'f') else { return };
    let mut sources = Vec::new();
    if find_sources(entry, &mut sources) && sources.into_iter().any(is_real) && may_need_no_sort(cursor) {
        // SAFETY: `find_sources` has accepted the query.
        unsafe { add_outputs(cursor, true) };
        ARE_PLANNED.set(true);
    }
}

/// Returns the source of a query, if each of its rows is one row of that source.
fn only_entry(query: Tree<Query>) -> Option<Tree<RangeTblEntry>> {
    let [entry] = query.rtable().exactly()?;
    let is_scan = query.command_type() == pg_sys::CmdType::CMD_SELECT
        && !(query.has_aggs() || query.has_window_funcs() || query.has_target_srfs())
        && query.row_marks().is_empty()
        && query.group_clause().is_empty()
        && query.grouping_sets().is_empty()
        && query.distinct_clause().is_empty()
        && query.having_qual().is_none();
    is_scan.then_some(entry)
}

/// Whether indexes could order a query that [`find_sources`] has accepted. The engine sorts by other keys, without TIDs.
fn may_need_no_sort(query: Tree<Query>) -> bool {
    let key = query.sort_clause().first().map(|key| key.target_in(query.target_list()).expr());
    query
        .rtable()
        .iter()
        .all(|entry| key.is_none_or(|key| is_indexed(key, entry)) && entry.subquery().is_none_or(may_need_no_sort))
}

/// Whether indexes have all columns that an expression uses. The entry is the only source of the expression's query.
fn is_indexed(expression: Tree, entry: Tree<RangeTblEntry>) -> bool {
    let has_index = |column: i16| match entry.subquery() {
        // The outputs of a union refer to one of its branches, which all have the same columns.
        Some(query) => {
            let output = query.target_list().iter().find(|output| output.resno() == column);
            output.is_some_and(|output| query.rtable().iter().any(|inner| is_indexed(output.expr(), inner)))
        }
        None if column <= 0 => false,
        None => {
            let table = Table::real_table_of(entry.relid()).unwrap_or(entry.relid());
            let name = CString::new(catalog::column_name(entry.relid(), column)).unwrap_or_default();
            catalog::column_number(table, &name).is_some_and(|number| {
                catalog::with_relation(table, pg_sys::AccessShareLock, |table| table.has_index_on(number))
            })
        }
    };
    !expression.has_node(|found| match found.downcast::<pg_sys::Var>() {
        Some(var) => !has_index(var.varattno()),
        None => found.is::<pg_sys::SubLink>(),
    })
}

/// Collects the relations that an entry reads. Returns false if some of its rows have no TID.
fn find_sources(entry: Tree<RangeTblEntry>, sources: &mut Vec<pg_sys::Oid>) -> bool {
    if entry.rtekind() == pg_sys::RTEKind::RTE_RELATION {
        sources.push(entry.relid());
        return time_travel::point(entry).is_none();
    }
    let Some(query) = entry.subquery() else { return false };
    let Some(union) = query.set_operations().map(Tree::expect_kind::<pg_sys::SetOperationStmt>) else {
        return only_entry(query).is_some_and(|inner| find_sources(inner, sources));
    };
    let tiers = query.rtable();
    union.op() == pg_sys::SetOperation::SETOP_UNION
        && union.all()
        && query.sort_clause().is_empty()
        && tiers.len() == 2
        && tiers.iter().all(|tier| find_sources(tier, sources))
}

fn is_real(source: pg_sys::Oid) -> bool {
    match catalog::relation_kind(source) {
        b'f' => Table::real_table_of(source).is_some(),
        _ => !ctids::real_members(source).is_empty(),
    }
}

/// Returns the number of the first new output.
unsafe fn add_outputs(query: Tree<Query>, is_hidden: bool) -> i16 {
    // SAFETY: `find_sources` has accepted the query, so its entries are subqueries or one relation.
    unsafe {
        whole_rows::spell_out(query);
        let mut columns = [pg_sys::SelfItemPointerAttributeNumber as i16, pg_sys::TableOidAttributeNumber as i16];
        for entry in query.rtable() {
            let Some(subquery) = entry.subquery() else { continue };
            let first = add_outputs(subquery, false);
            let names = &mut (*(*entry.as_ptr()).eref).colnames;
            for _ in node::members::<pg_sys::Node>(*names).len()..=first as usize {
                *names = pg_sys::lappend(*names, pg_sys::makeString(pg_sys::pstrdup(OUTPUT.as_ptr())).cast());
            }
            columns = [first, first + 1];
        }
        let source = query.entry(1);
        // Hidden sort keys must follow the outputs of a subquery.
        let outputs = query.target_list();
        let first = outputs.iter().filter(|output| !output.resjunk()).count() as i16 + 1;
        outputs.iter().skip(first as usize - 1).for_each(|output| (*output.as_ptr()).resno += 2);
        let query = query.as_ptr();
        let union = (*query).setOperations.cast::<pg_sys::SetOperationStmt>();
        let leftmost = union.as_ref().map_or(1, |union| (*union.larg.cast::<pg_sys::RangeTblRef>()).rtindex);
        for ((column, ty), number) in columns.into_iter().zip([pg_sys::TIDOID, pg_sys::OIDOID]).zip(first..) {
            let value = match ty == pg_sys::OIDOID && source.relkind() == b'f' {
                true => pg_sys::makeConst(ty, -1, pg_sys::InvalidOid, 4, source.relid().into(), false, true).cast(),
                false => pg_sys::makeVar(leftmost, column, ty, -1, pg_sys::InvalidOid, 0).cast(),
            };
            let output = pg_sys::makeTargetEntry(value, number, pg_sys::pstrdup(OUTPUT.as_ptr()), is_hidden);
            (*query).targetList = pg_sys::list_insert_nth((*query).targetList, i32::from(number) - 1, output.cast());
            if let Some(union) = union.as_mut() {
                union.colTypes = pg_sys::lappend_oid(union.colTypes, ty);
                union.colTypmods = pg_sys::lappend_int(union.colTypmods, -1);
                union.colCollations = pg_sys::lappend_oid(union.colCollations, pg_sys::InvalidOid);
            }
        }
        first
    }
}
