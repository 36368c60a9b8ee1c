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
    ffi::{CStr, CString, c_void},
    ptr::null_mut,
};

use pgrx::{
    itemptr, pg_guard,
    pg_sys::{self, ItemPointerData, NodeTag as Tag, Oid, PlanState},
};

use super::{ctids, cursor_tids};
use crate::{
    catalog::{real_tables, table::Table},
    delta::bulk::View,
    engine::{row_set::RowSet, rowid},
    error::{Error, OrRaise, Result},
    fdw::Nested,
    pg::{
        catalog, expressions, internals,
        memory::in_temporary_context,
        node::{self, Step},
        tree::Tree,
        xact,
    },
    table::{
        access::old_rows,
        lake::Lake,
        scan::{
            cold_scan::{ColdScan, Request},
            comparisons,
        },
        tid,
    },
    txn::joint,
};

thread_local! {
    /// The cold rows that were read under the lock, and the number of the transaction's changes to the lake by then.
    static VERIFIED: RefCell<HashMap<Oid, (u32, RowSet)>> = RefCell::default();
}

pub fn forget() {
    VERIFIED.take();
}

/// # Safety
/// The executor has started, and `top` is the root of its plan.
pub unsafe fn prepare(top: *mut PlanState) {
    if cursor_tids::are_planned() {
        // SAFETY: the list holds the initialized ModifyTable nodes of WITH queries.
        unsafe {
            let in_with = node::members::<pg_sys::ModifyTableState>((*(*top).state).es_auxmodifytables);
            in_with
                .into_iter()
                .chain(node::cast::<pg_sys::ModifyTableState>(top))
                .for_each(|writer| prepare_writer(writer));
        }
    }
}

unsafe fn prepare_writer(writer: *mut pg_sys::ModifyTableState) {
    let top = writer.cast::<PlanState>();
    // SAFETY: the nodes are initialized, and the only condition of such a scan is a CurrentOfExpr.
    unsafe {
        let scans = nodes(top).into_iter().filter_map(|it| node::cast::<pg_sys::TidScanState>(it));
        let scans: Vec<_> = scans.filter(|scan| (**scan).tss_isCurrentOf).collect();
        let Some(first) = scans.first() else { return };
        let clause = node::members((*(**first).ss.ps.plan.cast::<pg_sys::TidScan>()).tidquals)[0];
        let Some(cursor) = cursor(&*clause, top) else { return };
        let Some((table, at)) = current_tid((*cursor).planstate) else { return };
        let targets: Vec<_> = scans.iter().map(|scan| (*(**scan).ss.ss_currentRelation).rd_id).collect();
        // A statement on another partition of the cursor's table changes no row. PostgreSQL rejects any other.
        let source = (*node::members::<pg_sys::RangeTblEntry>((*(*cursor).plannedstmt).rtable)[0]).relid;
        let is_partition =
            || source != pg_sys::InvalidOid && catalog::with_descendants(source, pg_sys::NoLock).contains(&targets[0]);
        if !targets.contains(&table) && !is_partition() {
            return;
        }
        for scan in scans {
            let opened = (*scan).ss.ss_currentRelation;
            if (*opened).rd_id == table
                && real_tables::is_real(opened)
                && let Some(lake) = Lake::of(opened).or_raise()
            {
                hold_row((opened, &lake), at, cursor, (*(*(*top).state).es_snapshot).curcid).or_raise();
            }
            internals::set_current_row(scan, ((*opened).rd_id == table).then_some(at));
        }
    }
}

/// Returns a node and all nodes below it, except for the writes of WITH queries.
unsafe fn nodes(top: *mut PlanState) -> Vec<*mut PlanState> {
    #[pg_guard]
    unsafe extern "C-unwind" fn add(found: *mut PlanState, all: *mut c_void) -> bool {
        // SAFETY: the node is initialized, and the context is the vector below.
        unsafe {
            let is_write = (*found).type_ == Tag::T_ModifyTableState;
            (*all.cast::<Vec<*mut PlanState>>()).extend((!is_write).then_some(found));
        }
        false
    }
    let (mut all, mut next) = (vec![top], 0);
    while let Some(parent) = all.get(next).copied() {
        // SAFETY: the node is initialized.
        unsafe { pg_sys::planstate_tree_walker_impl(parent, Some(add), (&raw mut all).cast()) };
        next += 1;
    }
    all
}

/// Returns the query of the cursor that a clause names, if its rows have TIDs. PostgreSQL handles any other.
unsafe fn cursor(clause: &pg_sys::CurrentOfExpr, parent: *mut PlanState) -> Option<*mut pg_sys::QueryDesc> {
    // SAFETY: the parameter is a refcursor, which is stored like a text, and a portal's query has a plan.
    unsafe {
        let mut name = clause.cursor_name;
        if name.is_null() {
            let parameter = node::make::<pg_sys::Param>();
            ((*parameter).paramkind, (*parameter).paramid) = (pg_sys::ParamKind::PARAM_EXTERN, clause.cursor_param);
            ((*parameter).paramtype, (*parameter).paramtypmod) = (pg_sys::REFCURSOROID, -1);
            let state = pg_sys::ExecInitExpr(parameter.cast(), parent);
            let (value, false) = expressions::evaluate(state, pg_sys::CreateExprContext((*parent).state)) else {
                return None;
            };
            name = pg_sys::text_to_cstring(value.cast_mut_ptr());
        }
        let portal = pg_sys::GetPortalByName(name).as_ref()?;
        let query = portal.queryDesc.as_ref().filter(|query| !query.planstate.is_null())?;
        tid_output(query.planstate)?;
        if portal.atStart || portal.atEnd {
            Error::value("24000", format!("cursor \"{}\" is not positioned on a row", catalog::text(name))).raise();
        }
        Some(portal.queryDesc)
    }
}

unsafe fn tid_output(top: *mut PlanState) -> Option<usize> {
    // SAFETY: the node has a plan, whose outputs have a name or null.
    unsafe {
        node::members::<pg_sys::TargetEntry>((*(*top).plan).targetlist).into_iter().position(|output| {
            (*output).resjunk
                && !(*output).resname.is_null()
                && CStr::from_ptr((*output).resname) == cursor_tids::OUTPUT
        })
    }
}

/// Returns the table and the TID of a cursor's current row.
unsafe fn current_tid(top: *mut PlanState) -> Option<(Oid, ItemPointerData)> {
    // SAFETY: the slot keeps its row until the cursor moves, and has the two outputs.
    unsafe {
        let (output, row) = (tid_output(top)?, last_row(top)?);
        pg_sys::slot_getallattrs(row);
        let (at, relation) = (*(*row).tts_values.add(output), *(*row).tts_values.add(output + 1));
        let relation = Oid::from(relation.value() as u32);
        if catalog::relation_kind(relation) != b'f' {
            return Some((relation, *at.cast_mut_ptr()));
        }
        let id = rowid::from_item_pointer(at.cast_mut_ptr());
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
unsafe fn hold_row(
    (table, lake): (pg_sys::Relation, &Lake),
    at: ItemPointerData,
    cursor: *mut pg_sys::QueryDesc,
    command: u32,
) -> Result<()> {
    lake.lock_rows()?;
    ctids::postpone_drains(lake.table);
    // This gives the rows of earlier bulk writes the tombstones that lead to their new versions.
    let view = View::new(Some(lake.delta), command, true)?;
    let is_verified = |id| {
        let has_row = |(changes, rows): &(u32, RowSet)| *changes == lake.own_changes() && rows.contains(id);
        VERIFIED.with_borrow(|all| all.get(&lake.table).is_some_and(has_row))
    };
    // SAFETY: the table is open, and the cursor's executor has started.
    let is_unmoved = unsafe {
        match tid::is_cold(at).then(|| tid::row(at)).flatten() {
            Some(id) if is_verified(id) => true,
            Some(id) => {
                let rows = in_temporary_context(|| read_again((table, lake), cursor, view))?;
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
unsafe fn read_again(
    (table, lake): (pg_sys::Relation, &Lake),
    cursor: *mut pg_sys::QueryDesc,
    view: View,
) -> Result<RowSet> {
    // SAFETY: the snapshot is registered, and the slot has the row type of the open table.
    xact::with_newest_snapshot(|snapshot| unsafe {
        let request = Request {
            descriptor: (*table).rd_att,
            needs: &|_| true,
            conditions: &conditions(cursor, lake),
            parameters: (*cursor).params,
            snapshot,
            ignores_isolation: true,
            nested: Nested { is_for_write: true, with_deleted: true, view, ..Nested::default() },
        };
        let (mut scan, mut rows) = (ColdScan::open(lake, &request, pg_sys::CurrentMemoryContext), RowSet::default());
        let slot = pg_sys::table_slot_create(table, null_mut());
        while let Some(id) = scan.next(slot)? {
            old_rows::remember(id, slot, true)?;
            rows.insert(id);
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        scan.close();
        Ok(rows)
    })
}

/// Returns the conditions of a cursor's scan of the cold rows that may be evaluated on any row, in terms of the real table.
unsafe fn conditions(cursor: *mut pg_sys::QueryDesc, lake: &Lake) -> Vec<*mut pg_sys::Node> {
    // SAFETY: both kinds of nodes are scans, and the conditions are copied before they are changed.
    unsafe {
        let relation_of = |plan: *mut PlanState| {
            matches!((*plan).type_, Tag::T_ForeignScanState | Tag::T_CustomScanState)
                .then(|| (*plan.cast::<pg_sys::ScanState>()).ss_currentRelation.as_ref().map(|it| it.rd_id))?
        };
        let all = nodes((*cursor).planstate);
        let scans = |relation| all.iter().filter(move |plan| relation_of(**plan) == Some(relation));
        let found: Vec<_> = scans(lake.foreign_table)
            .chain(scans(lake.table).filter(|_| scans(lake.foreign_table).count() == 0))
            .collect();
        let [scan] = found[..] else { return Vec::new() };
        let (plan, source) = ((**scan).plan, relation_of(*scan).unwrap_or_default());
        let shipped = node::cast::<pg_sys::ForeignScan>(plan).map(|it| (*it).fdw_recheck_quals);
        let translate = |condition: &*mut pg_sys::Node| {
            !node::walk(*condition, &mut |found, _| {
                let Some(var) = node::cast::<pg_sys::Var>(found) else { return Step::Into };
                let name = CString::new(catalog::column_name(source, (*var).varattno)).unwrap_or_default();
                catalog::column_number(lake.table, &name).map_or(Step::Found, |number| {
                    (*var).varattno = number;
                    Step::Past
                })
            })
        };
        let is_safe = |condition: &*mut pg_sys::Node| {
            comparisons::is_repeatable(*condition, (*plan.cast::<pg_sys::Scan>()).scanrelid)
                && !expressions::comes_from_nodes(Tree::optional(*condition))
                && !pg_sys::contain_leaked_vars(*condition)
        };
        let lists = shipped.into_iter().chain([(*plan).qual]);
        lists.flat_map(|list| node::members(node::copy(list))).filter(is_safe).filter(translate).collect()
    }
}

/// Whether a drain has taken the newest version of a row. The cursor's snapshot keeps the versions from being removed.
unsafe fn has_left_heap_part(table: pg_sys::Relation, mut at: ItemPointerData) -> bool {
    // SAFETY: each TID names a version in the open table, whose buffer is pinned while its header is read.
    unsafe {
        let next = |at, snapshot| {
            let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self: at, ..Default::default() }, 0);
            pg_sys::heap_fetch(table, snapshot, &raw mut tuple, &raw mut buffer, false).then(|| {
                let next = (*tuple.t_data).t_ctid;
                pg_sys::ReleaseBuffer(buffer);
                next
            })
        };
        while next(at, &raw mut pg_sys::SnapshotSelfData).is_none() {
            match next(at, &raw mut pg_sys::SnapshotAnyData).map(|next| (next, itemptr::item_pointer_get_both(next))) {
                None | Some((_, (pg_sys::InvalidBlockNumber, _))) => return true,
                Some((_, tid)) if tid == itemptr::item_pointer_get_both(at) => break,
                Some((next, _)) => at = next,
            }
        }
        false
    }
}
