//! Runs WHERE CURRENT OF for a cursor without FOR UPDATE, whose rows have their TIDs ([`super::cursor_tids`]).
//!
//! Such a cursor reads without the lock that keeps rows where they are. The statement therefore takes that lock, verifies
//! that the row has not moved, and hands the TID to its TID scans.
//!
//! Suppose that the compactor rewrites the row's file between FETCH and DELETE. A tombstone for the old file would not
//! remove the row from the new one, so the statement fails with 40001 instead.

use std::{
    cell::RefCell,
    collections::HashMap,
    ffi::{CString, c_void},
};

use pgrx::{
    itemptr,
    pg_sys::{self, ItemPointerData, NodeTag as Tag, Oid, PlanState},
};

use super::{ctids, cursor_tids};
use crate::{
    catalog::{real_tables, table::Table},
    delta::bulk::{self, View},
    engine::{row_set::RowSet, rowid},
    error::{Error, OrRaise, Result},
    fdw::Nested,
    pg::{
        catalog,
        executor::Expression,
        expressions,
        handles::{OwnedSlot, Rel, Slot, Snapshot},
        internals,
        memory::in_temporary_context,
        node::Step,
        tree::{Tree, Walk},
        xact,
    },
    scan::comparisons,
    table::{
        access::old_rows,
        lake::Lake,
        scan::cold_scan::{ColdScan, Request},
        tid,
    },
    txn::joint,
};

thread_local! {
    /// The cold rows that were read under the lock, and the number of the transaction's changes to the lake by then.
    static VERIFIED: RefCell<HashMap<Oid, (u32, RowSet)>> = RefCell::default();
}

/// The running query of a cursor that is positioned on a row.
struct Cursor<'a> {
    top: Tree<'a, PlanState>,
    statement: Tree<'a, pg_sys::PlannedStmt>,
    parameters: pg_sys::ParamListInfo,
}

pub fn forget() {
    VERIFIED.take();
}

/// Runs when an executor has started. `top` is the root of its plan.
pub fn prepare(top: Tree<PlanState>) {
    if cursor_tids::are_planned() {
        top.estate().auxiliary_writers().iter().chain(top.downcast()).for_each(prepare_writer);
    }
}

fn prepare_writer(writer: Tree<pg_sys::ModifyTableState>) {
    let top = writer.plan_state();
    let scans = nodes(top).into_iter().filter_map(Tree::downcast::<pg_sys::TidScanState>);
    let scans: Vec<_> = scans.filter(|scan| scan.is_current_of()).collect();
    let Some(first) = scans.first() else { return };
    // The only condition of such a scan is a CurrentOfExpr.
    let clause = first.plan_state().plan().expect_kind::<pg_sys::TidScan>().tidquals().at(0).expect_kind();
    let Some(cursor) = cursor(clause, top) else { return };
    let Some((table, at)) = current_tid(&cursor) else { return };
    let targets: Vec<_> =
        scans.iter().map(|scan| scan.scan_state().relation().expect("a TID scan has a table")).collect();
    // A statement on another partition of the cursor's table changes no row. PostgreSQL rejects any other.
    let source = cursor.statement.rtable().at(0).relid();
    let is_partition = || {
        source != pg_sys::InvalidOid && catalog::with_descendants(source, pg_sys::NoLock).contains(&targets[0].oid())
    };
    if targets.iter().all(|target| target.oid() != table) && !is_partition() {
        return;
    }
    for (scan, opened) in scans.into_iter().zip(targets) {
        if opened.oid() == table
            && real_tables::is_real(opened)
            && let Some(lake) = Lake::of(opened).or_raise()
        {
            hold_row((opened, &lake), at, &cursor, top.estate().snapshot()).or_raise();
        }
        internals::set_current_row(scan, (opened.oid() == table).then_some(at));
    }
}

/// Returns a node and all nodes below it, except for the writes of WITH queries.
fn nodes(top: Tree<PlanState>) -> Vec<Tree<PlanState>> {
    let (mut all, mut next, mut seen) = (vec![top], 0, std::collections::HashSet::new());
    while let Some(parent) = all.get(next).copied() {
        parent.any_child(|child| {
            // Several nodes can share a subplan.
            all.extend((!child.is::<pg_sys::ModifyTableState>() && seen.insert(child.as_ptr())).then_some(child));
            false
        });
        next += 1;
    }
    all
}

/// Returns the query of the cursor that a clause names, if its rows have TIDs. PostgreSQL handles any other.
fn cursor<'a>(clause: Tree<pg_sys::CurrentOfExpr>, parent: Tree<'a, PlanState>) -> Option<Cursor<'a>> {
    // SAFETY: the parameter is a refcursor, which is stored like a text. A portal's query has a plan, and the portal stays
    // open while the statement starts.
    unsafe {
        let mut name = clause.cursor_name();
        if name.is_null() {
            let parameter = parent.builder().make(pg_sys::Param {
                paramkind: pg_sys::ParamKind::PARAM_EXTERN,
                paramid: clause.cursor_param(),
                paramtype: pg_sys::REFCURSOROID,
                paramtypmod: -1,
                ..Default::default()
            });
            let value = Expression::new(parameter.node(), parent, parent.estate().new_context()).value()?;
            name = pg_sys::text_to_cstring(value.cast_mut_ptr());
        }
        let portal = pg_sys::GetPortalByName(name).as_ref()?;
        let query = portal.queryDesc.as_ref()?;
        let top = Tree::optional(query.planstate).filter(|top| tid_output(*top).is_some())?;
        if portal.atStart || portal.atEnd {
            Error::value("24000", format!("cursor \"{}\" is not positioned on a row", catalog::text(name))).raise();
        }
        Some(Cursor { top, statement: Tree::new(query.plannedstmt), parameters: query.params })
    }
}

fn tid_output(top: Tree<PlanState>) -> Option<usize> {
    let is_tid = |name: String| name.as_bytes() == cursor_tids::OUTPUT.to_bytes();
    top.plan().targetlist().iter().position(|output| output.resjunk() && output.resname().is_some_and(is_tid))
}

/// Returns the table and the TID of a cursor's current row.
fn current_tid(cursor: &Cursor) -> Option<(Oid, ItemPointerData)> {
    let output = tid_output(cursor.top)?;
    // SAFETY: the slot keeps its row until the cursor moves, and the first of the two outputs is a TID.
    unsafe {
        let row = Slot::optional(last_row(cursor.top.as_ptr())?)?;
        let (at, relation) = (row.value(output)?, Oid::from(row.value(output + 1)?.value() as u32));
        if catalog::relation_kind(relation) != b'f' {
            return Some((relation, *at.cast_mut_ptr()));
        }
        let id = rowid::from_item_pointer(*at.cast_mut_ptr());
        Some((Table::real_table_of(relation)?, rowid::delta_tid(id).unwrap_or_else(|| tid::of_row(id))))
    }
}

/// Returns the row that a node has returned last. Some nodes pass on the slot of a child.
unsafe fn last_row(plan: *mut PlanState) -> Option<*mut pg_sys::TupleTableSlot> {
    unsafe extern "C-unwind" {
        /// `lib/binaryheap.h`; not part of the generated bindings.
        fn binaryheap_first(heap: *mut c_void) -> pg_sys::Datum;
    }
    // SAFETY: each cast follows a check of the tag. The cursor is on a row, which the current child has supplied.
    unsafe {
        match (*plan).type_ {
            Tag::T_LimitState => last_row((*plan).lefttree),
            Tag::T_SubqueryScanState if (*plan).ps_ProjInfo.is_null() => {
                last_row((*plan.cast::<pg_sys::SubqueryScanState>()).subplan)
            }
            Tag::T_AppendState => {
                let append = &*plan.cast::<pg_sys::AppendState>();
                last_row(*append.appendplans.add(usize::try_from(append.as_whichplan).ok()?))
            }
            Tag::T_MergeAppendState => {
                let merge = &*plan.cast::<pg_sys::MergeAppendState>();
                Some(*merge.ms_slots.add(binaryheap_first(merge.ms_heap.cast()).value() as u32 as usize))
            }
            _ => Some((*plan).ps_ResultTupleSlot)
                .filter(|row| !row.is_null() && u32::from((**row).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0),
        }
    }
}

/// Keeps a row from moving until the transaction ends, and makes it available to the callbacks that change it.
fn hold_row(
    (table, lake): (Rel<'_>, &Lake),
    at: ItemPointerData,
    cursor: &Cursor,
    snapshot: Snapshot<'_>,
) -> Result<()> {
    lake.lock_rows()?;
    ctids::postpone_drains(lake.table);
    if tid::is_cold(at) && tid::row(at).and_then(bulk::replaced_by).is_some() {
        // This gives the row the tombstone that leads to its new version.
        bulk::new_versions::materialize(lake.delta)?;
    }
    let view = View::new(Some(lake.delta), snapshot, true)?;
    let is_verified = |id| {
        let has_row = |(changes, rows): &(u32, RowSet)| *changes == lake.own_changes() && rows.contains(id);
        VERIFIED.with_borrow(|all| all.get(&lake.table).is_some_and(has_row))
    };
    let is_unmoved = {
        match tid::is_cold(at).then(|| tid::row(at)).flatten() {
            Some(id) if is_verified(id) => true,
            Some(id) => {
                // SAFETY: the view is only read, and the result has only numbers.
                let rows = unsafe { in_temporary_context(|| read_again((table, lake), cursor, view)) }?;
                VERIFIED.with_borrow_mut(|all| {
                    let known = all.entry(lake.table).or_default();
                    if std::mem::replace(&mut known.0, lake.own_changes()) != known.0 {
                        known.1 = RowSet::default();
                    }
                    known.1.add_all(&rows);
                });
                rows.contains(id)
            }
            None => !has_left_heap_part(table, at),
        }
    };
    let why = "The row has moved since the cursor was opened. A cursor with FOR UPDATE keeps its rows in place.";
    is_unmoved.then_some(()).ok_or_else(|| joint::serialization_failure(why))
}

/// Reads all cold rows that a cursor may return, so that its later rows need no query.
fn read_again((table, lake): (Rel<'_>, &Lake), cursor: &Cursor, view: View) -> Result<RowSet> {
    xact::with_newest_snapshot(|snapshot| {
        let request = Request {
            conditions: &conditions(cursor, lake),
            parameters: cursor.parameters,
            nested: Nested { is_for_write: true, with_deleted: true, view, ..Nested::default() },
            ..Request::all(table, snapshot)
        };
        // SAFETY: the parameters are those of the open cursor. The scan fills a slot of the table, and ends in this call.
        let mut scan = unsafe { ColdScan::open(lake, &request, pg_sys::CurrentMemoryContext) };
        let (slot, mut rows) = (OwnedSlot::for_table(table), RowSet::default());
        while let Some(id) = scan.next(slot.get())? {
            old_rows::remember(id, slot.get(), true)?;
            rows.insert(id);
        }
        scan.close();
        Ok(rows)
    })
}

/// Returns the conditions of a cursor's scan of the cold rows that may be evaluated on any row, in terms of the real table.
fn conditions<'a>(cursor: &Cursor<'a>, lake: &Lake) -> Vec<Tree<'a>> {
    let relation_of = |plan: Tree<PlanState>| {
        let foreign = plan.downcast::<pg_sys::ForeignScanState>().map(Tree::scan_state);
        foreign.or(plan.downcast::<pg_sys::CustomScanState>().map(Tree::scan_state))?.relation().map(Rel::oid)
    };
    let all = nodes(cursor.top);
    let scans = |relation| all.iter().filter(move |plan| relation_of(**plan) == Some(relation));
    let found: Vec<_> =
        scans(lake.foreign_table).chain(scans(lake.table).filter(|_| scans(lake.foreign_table).count() == 0)).collect();
    let [scan] = found[..] else { return Vec::new() };
    let (plan, source) = (scan.plan(), relation_of(*scan).unwrap_or_default());
    let shipped = plan.downcast::<pg_sys::ForeignScan>().map(|it| it.fdw_recheck_quals());
    let translate = |condition: &Tree| {
        !condition.walk(|found, _| {
            let Some(var) = found.downcast::<pg_sys::Var>() else { return Step::Into };
            let name = CString::new(catalog::column_name(source, var.varattno())).unwrap_or_default();
            let Some(number) = catalog::column_number(lake.table, &name) else { return Step::Found };
            // SAFETY: the condition is a private copy, and both tables give the column the same type.
            unsafe { (*var.as_ptr()).varattno = number };
            Step::Past
        })
    };
    let is_safe = |condition: &Tree| {
        comparisons::is_repeatable(*condition, plan.scanned_entry().unwrap_or(0))
            && !expressions::comes_from_nodes(*condition)
            && !condition.leaks_columns()
    };
    shipped.into_iter().chain([plan.qual()]).flatten().map(Tree::copy).filter(is_safe).filter(translate).collect()
}

/// Whether a drain has taken the newest version of a row. The cursor's snapshot keeps the versions from being removed.
fn has_left_heap_part(table: Rel<'_>, mut at: ItemPointerData) -> bool {
    let next = |at, snapshot| table.read_tuple(at, snapshot, |row| row.header().next_version);
    while next(at, Snapshot::including_own_changes()).is_none() {
        match next(at, Snapshot::any()).map(|next| (next, itemptr::item_pointer_get_both(next))) {
            None | Some((_, (pg_sys::InvalidBlockNumber, _))) => return true,
            Some((_, tid)) if tid == itemptr::item_pointer_get_both(at) => break,
            Some((next, _)) => at = next,
        }
    }
    false
}
