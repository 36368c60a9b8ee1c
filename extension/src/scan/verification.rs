//! Makes sure that a plan reads each row of a real table exactly once, whoever has built it.
//!
//! PostgreSQL's index scans see only the heap part, and its sequential scan of a hot tier would add the cold rows a second
//! time. Every executor is therefore checked when it starts. The access method in turn refuses to serve an index scan that
//! has not passed this check, which stops code that bypasses the executor.

use std::{cell::RefCell, ffi::CStr};

use coldfront_core::sqlstate;
use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use crate::{
    catalog::real_tables,
    delta::heap_part,
    deparse::table_rows,
    error::Error,
    pg::{catalog, node},
};

/// The name of the custom scan that reads both parts of a real table.
pub const TABLE_SCAN: &CStr = c"Iceberg Table";

thread_local! {
    static PERMITS: RefCell<Vec<(pg_sys::Oid, pg_sys::Snapshot)>> = const { RefCell::new(Vec::new()) };
}

/// Lets an executor scan the indexes of a table. Its memory context owns the value.
struct Permit(pg_sys::Oid, pg_sys::Snapshot);

impl Drop for Permit {
    fn drop(&mut self) {
        PERMITS.with_borrow_mut(|all| {
            all.iter().rposition(|permit| *permit == (self.0, self.1)).map(|at| all.swap_remove(at))
        });
    }
}

/// Checks an executor that has started. If a scan could miss or repeat rows, this raises 0A000.
///
/// # Safety
/// The executor has started.
pub unsafe fn check_plan(description: *mut pg_sys::QueryDesc) {
    if real_tables::may_be_open() {
        // SAFETY: the argument is passed on unchanged.
        unsafe { check_executor(description) };
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_executor(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started, so each of its subplans is null or initialized.
    unsafe {
        let estate = (*description).estate;
        if (1..=(*estate).es_range_table_size).any(|index| real_entry(estate, index).is_some()) {
            for plan in node::members((*estate).es_subplanstates).into_iter().chain([(*description).planstate]) {
                check_node(plan, std::ptr::null_mut());
            }
        }
    }
}

/// Checks the subplans that are initialized so far, for a node that runs some of them before the executor has started.
///
/// # Safety
/// The executor is initializing its nodes.
pub unsafe fn check_subplans(estate: *mut pg_sys::EState) {
    // SAFETY: each subplan in the list is null or initialized.
    unsafe {
        for plan in node::members((*estate).es_subplanstates) {
            // The walker reports an error by a long jump, which the boundary turns into an unwinding panic.
            pg_sys::ffi::pg_guard_ffi_boundary(|| check_node(plan, std::ptr::null_mut()));
        }
    }
}

/// Returns an entry of the range table if it is a real table.
unsafe fn real_entry<'a>(estate: *mut pg_sys::EState, index: pg_sys::Index) -> Option<&'a pg_sys::RangeTblEntry> {
    // SAFETY: the executor has an entry and a relation, which may be null, for each index from one.
    unsafe {
        let at = index as usize - 1;
        let entry = &*(*(*(*estate).es_range_table).elements.add(at)).ptr_value.cast::<pg_sys::RangeTblEntry>();
        let is_real = match *(*estate).es_relations.add(at) {
            _ if entry.relkind as u8 != b'r' => false,
            opened if opened.is_null() => real_tables::is_real_table(entry.relid),
            opened => real_tables::is_real(opened),
        };
        is_real.then_some(entry)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_node(state: *mut pg_sys::PlanState, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: the node is null or initialized, and each cast follows a check of its plan's tag.
    unsafe {
        let Some((plan, estate)) = state.as_ref().map(|state| (state.plan, state.state)) else { return false };
        let scanned = || real_entry(estate, (*plan.cast::<pg_sys::Scan>()).scanrelid);
        let refuse_any = |relids: *mut pg_sys::Bitmapset| {
            let mut indexes =
                (1..=(*estate).es_range_table_size).filter(|at| pg_sys::bms_is_member(*at as i32, relids));
            indexes.find_map(|index| real_entry(estate, index)).inspect(|entry| refuse(entry.relid));
        };
        let check_heap_scan = || match scanned() {
            Some(entry) if table_rows::has_only_hot_rows(entry) => permit(estate, entry.relid),
            Some(entry) => refuse(entry.relid),
            None => {}
        };
        match (*plan).type_ {
            Tag::T_IndexScan | Tag::T_IndexOnlyScan | Tag::T_BitmapHeapScan => check_heap_scan(),
            Tag::T_SeqScan if (*plan).parallel_aware && scanned().is_some() => {
                check_heap_scan();
                (*state).ExecProcNode = Some(first_hot_row);
            }
            // The access method finds cold rows by their TIDs too.
            Tag::T_TidScan => {
                scanned().filter(|entry| table_rows::has_only_hot_rows(entry)).inspect(|entry| refuse(entry.relid));
            }
            Tag::T_SeqScan | Tag::T_SampleScan | Tag::T_TidRangeScan => {
                scanned().inspect(|entry| refuse(entry.relid));
            }
            Tag::T_CustomScan => {
                let scan = &*plan.cast::<pg_sys::CustomScan>();
                if CStr::from_ptr((*scan.methods).CustomName) == TABLE_SCAN {
                    // Its child reads the heap part for it.
                    scanned().inspect(|entry| permit(estate, entry.relid));
                    return false;
                }
                if (*state.cast::<pg_sys::CustomScanState>()).custom_ps.is_null() {
                    refuse_any(scan.custom_relids);
                }
            }
            Tag::T_ForeignScan => refuse_any((*plan.cast::<pg_sys::ForeignScan>()).fs_base_relids),
            _ => {}
        }
        pg_sys::planstate_tree_walker_impl(state, Some(check_node), context)
    }
}

/// Starts a parallel sequential scan of a hot tier. If its plan runs without workers, PostgreSQL would begin an ordinary scan,
/// which goes on to the cold rows. It has no guard, so that errors keep all their fields.
unsafe extern "C-unwind" fn first_hot_row(state: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    #[pg_guard]
    unsafe extern "C-unwind" fn begin(scan: *mut pg_sys::ScanState) {
        // SAFETY: the node has its table open, and ends the scan itself.
        unsafe {
            if (*scan).ss_currentScanDesc.is_null() {
                let (table, snapshot) = ((*scan).ss_currentRelation, (*(*scan).ps.state).es_snapshot);
                // The access method takes the predicate locks of a scan.
                pg_sys::table_endscan(pg_sys::table_beginscan_tid(table, snapshot));
                (*scan).ss_currentScanDesc = heap_part::begin_scan(table, snapshot, &mut []);
            }
            pg_sys::ExecSetExecProcNode(scan.cast(), (*scan).ps.ExecProcNodeReal);
        }
    }
    // SAFETY: the node is an initialized scan. No value with a destructor is alive, so an error may jump out.
    unsafe {
        begin(state.cast());
        (*state).ExecProcNode.expect("an initialized node has a function")(state)
    }
}

/// Lets an executor read the heap part of a table by itself.
///
/// # Safety
/// The executor has a snapshot.
pub unsafe fn permit(estate: *mut pg_sys::EState, table: pg_sys::Oid) {
    // SAFETY: the executor is valid.
    let (snapshot, memory) = unsafe { ((*estate).es_snapshot, (*estate).es_query_cxt) };
    PERMITS.with_borrow_mut(|all| all.push((table, snapshot)));
    PgMemoryContexts::For(memory).leak_and_drop_on_delete(Permit(table, snapshot));
}

/// Whether a checked executor with this snapshot reads the heap part of a table by its indexes.
pub fn is_permitted(table: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> bool {
    PERMITS.with_borrow(|all| all.contains(&(table, snapshot)))
}

/// Like [`is_permitted`], for a parallel scan, which has its own copy of the snapshot.
pub fn is_permitted_in_parallel(table: pg_sys::Oid) -> bool {
    PERMITS.with_borrow(|all| all.iter().any(|(permitted, _)| *permitted == table))
}

/// Raises the error for a scan that would not return each row once.
pub fn refuse(table: pg_sys::Oid) -> ! {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!(
            "coldfront: cannot read {} with a scan that does not account for its cold rows",
            catalog::qualified_name(table)
        ),
        "Another extension has chosen this scan. Turn that extension off for this table, or read the table with a query.",
    )
    .raise()
}
