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
    pg_sys::{self, NodeTag as Tag, Query, RangeTblEntry},
};

use super::ctids;
use crate::{
    catalog::{real_tables, table::Table},
    deparse::{time_travel, whole_rows},
    pg::{
        catalog,
        node::{self, Step},
        tree::Tree,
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
pub unsafe extern "C-unwind" fn add(cursor: *mut Query) {
    // SAFETY: the planner owns the tree, and has locked its relations.
    unsafe {
        let Some(entry) = only_entry(cursor).filter(|entry| (**entry).relkind as u8 != b'f') else { return };
        let mut sources = Vec::new();
        if find_sources(entry, &mut sources) && sources.into_iter().any(is_real) && may_need_no_sort(cursor) {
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
        let query = &*query;
        let lists = [query.rowMarks, query.groupClause, query.groupingSets, query.distinctClause];
        let is_scan = query.commandType == pg_sys::CmdType::CMD_SELECT
            && !(query.hasAggs || query.hasWindowFuncs || query.hasTargetSRFs)
            && lists.iter().all(|list| list.is_null())
            && query.havingQual.is_null();
        is_scan.then_some(entry)
    }
}

/// Whether indexes could order a query that [`find_sources`] has accepted. The engine sorts by other keys, without TIDs.
unsafe fn may_need_no_sort(query: *mut Query) -> bool {
    // SAFETY: the query is valid, and its sort keys refer to its outputs.
    unsafe {
        let first = node::members((*query).sortClause).first().copied();
        let key = first.map(|key| pg_sys::get_sortgroupclause_expr(key, (*query).targetList));
        node::members::<RangeTblEntry>((*query).rtable).into_iter().all(|entry| {
            key.is_none_or(|key| is_indexed(key, entry))
                && ((*entry).subquery.is_null() || may_need_no_sort((*entry).subquery))
        })
    }
}

/// Whether indexes have all columns that an expression uses. The entry is the only source of the expression's query.
unsafe fn is_indexed(expression: *mut pg_sys::Node, entry: *mut RangeTblEntry) -> bool {
    // SAFETY: the entry is valid and locked, and the cast follows a check of the tag.
    unsafe {
        let has_index = |column: i16| match (*entry).subquery.as_ref() {
            // The outputs of a union refer to one of its branches, which all have the same columns.
            Some(query) => pg_sys::get_tle_by_resno(query.targetList, column).as_ref().is_some_and(|output| {
                node::members(query.rtable).into_iter().any(|inner| is_indexed(output.expr.cast(), inner))
            }),
            None if column <= 0 => false,
            None => {
                let table = Table::real_table_of((*entry).relid).unwrap_or((*entry).relid);
                let name = CString::new(catalog::column_name((*entry).relid, column)).unwrap_or_default();
                let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_HOT_BLOCKING;
                let indexed = |table| pg_sys::RelationGetIndexAttrBitmap(table, kind);
                catalog::column_number(table, &name).is_some_and(|number| {
                    let member = i32::from(number) - pg_sys::FirstLowInvalidHeapAttributeNumber;
                    pg_sys::bms_is_member(member, catalog::with_relation(table, pg_sys::AccessShareLock, indexed))
                })
            }
        };
        !node::walk(expression, &mut |found, _| match node::cast::<pg_sys::Var>(found) {
            Some(var) if !has_index((*var).varattno) => Step::Found,
            None if (*found).type_ == Tag::T_SubLink => Step::Found,
            _ => Step::Into,
        })
    }
}

/// Collects the relations that an entry reads. Returns false if some of its rows have no TID.
unsafe fn find_sources(entry: *mut RangeTblEntry, sources: &mut Vec<pg_sys::Oid>) -> bool {
    // SAFETY: the entry is valid, and the set operations of a query are a tree of such nodes over its range table.
    unsafe {
        if (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION {
            sources.push((*entry).relid);
            return time_travel::point(Tree::new(entry)).is_none();
        }
        let query = (*entry).subquery;
        if query.is_null() {
            return false;
        }
        let Some(union) = (*query).setOperations.cast::<pg_sys::SetOperationStmt>().as_ref() else {
            return only_entry(query).is_some_and(|inner| find_sources(inner, sources));
        };
        let tiers = node::members::<RangeTblEntry>((*query).rtable);
        union.op == pg_sys::SetOperation::SETOP_UNION
            && union.all
            && (*query).sortClause.is_null()
            && tiers.len() == 2
            && tiers.into_iter().all(|tier| find_sources(tier, sources))
    }
}

/// WHERE CURRENT OF cannot name a view, and therefore does not reach its base table.
fn is_real(source: pg_sys::Oid) -> bool {
    let tables = match catalog::relation_kind(source) {
        b'f' => Vec::from_iter(Table::real_table_of(source)),
        _ => ctids::real_members(source),
    };
    tables.into_iter().any(|table| !real_tables::is_base_table(table))
}

/// Returns the number of the first new output.
unsafe fn add_outputs(query: *mut Query, is_hidden: bool) -> i16 {
    // SAFETY: `find_sources` has accepted the query, so its entries are subqueries or one relation.
    unsafe {
        whole_rows::spell_out(query);
        let mut columns = [pg_sys::SelfItemPointerAttributeNumber as i16, pg_sys::TableOidAttributeNumber as i16];
        for entry in node::members::<RangeTblEntry>((*query).rtable).into_iter().filter(|it| !(**it).subquery.is_null())
        {
            let first = add_outputs((*entry).subquery, false);
            let names = &mut (*(*entry).eref).colnames;
            for _ in node::members::<pg_sys::Node>(*names).len()..=first as usize {
                *names = pg_sys::lappend(*names, pg_sys::makeString(pg_sys::pstrdup(OUTPUT.as_ptr())).cast());
            }
            columns = [first, first + 1];
        }
        let source = &*node::members::<RangeTblEntry>((*query).rtable)[0];
        // Hidden sort keys must follow the outputs of a subquery.
        let outputs = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let first = outputs.iter().filter(|output| !(***output).resjunk).count() as i16 + 1;
        outputs[first as usize - 1..].iter().for_each(|output| (**output).resno += 2);
        let union = (*query).setOperations.cast::<pg_sys::SetOperationStmt>();
        let leftmost = union.as_ref().map_or(1, |union| (*union.larg.cast::<pg_sys::RangeTblRef>()).rtindex);
        for ((column, ty), number) in columns.into_iter().zip([pg_sys::TIDOID, pg_sys::OIDOID]).zip(first..) {
            let value = match ty == pg_sys::OIDOID && source.relkind as u8 == b'f' {
                true => pg_sys::makeConst(ty, -1, pg_sys::InvalidOid, 4, source.relid.into(), false, true).cast(),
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
