//! The plan node with which each process of a parallel scan sends its rows to the engine.
//!
//! The processes fill one input, which the leader's session owns. No row passes through the Gather above them, except that
//! a process returns a row of NULLs to report a value that the engine cannot represent.

use std::ffi::{CStr, c_void};

use pgrx::{
    pg_guard,
    pg_sys::{self, CustomScanState, NodeTag as Tag, PlanState},
};

use super::copy;
use crate::{
    convert::target::Target,
    engine::row_batches::RowBatches,
    error::OrRaise,
    pg::{
        executor::{self, Methods},
        node,
        tree::Tree,
    },
};

pub const NAME: &CStr = c"Send to Engine";
const KEY_DIGITS_MAX: usize = u64::MAX.ilog10() as usize + 1;

#[repr(C)]
struct Sender {
    base: CustomScanState,
    child: *mut PlanState,
    /// The key of the shared input and its columns, as the leader has serialized them.
    input: *const [u8],
    has_run: bool,
}

static SCAN: Methods<pg_sys::CustomScanMethods> =
    Methods(pg_sys::CustomScanMethods { CustomName: NAME.as_ptr(), CreateCustomScanState: Some(create) });

static EXECUTION: Methods<pg_sys::CustomExecMethods> = Methods(pg_sys::CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    MarkPosCustomScan: None,
    RestrPosCustomScan: None,
    EstimateDSMCustomScan: Some(shared_size),
    InitializeDSMCustomScan: Some(share_input),
    ReInitializeDSMCustomScan: Some(share_input),
    InitializeWorkerCustomScan: Some(read_input),
    ShutdownCustomScan: None,
    ExplainCustomScan: None,
});

/// The methods that must be registered, so that a worker can read the plan.
pub fn methods() -> *const pg_sys::CustomScanMethods {
    &raw const SCAN.0
}

/// Whether a node is the Gather of senders.
pub fn is_below(plan: Tree<PlanState>) -> bool {
    plan.tag() == Tag::T_GatherState
        && plan.outer().downcast::<CustomScanState>().is_some_and(|child| std::ptr::eq(child.methods(), &EXECUTION.0))
}

/// Returns the plan that each sender runs, if the node is their Gather.
pub fn scan_below(plan: Tree<PlanState>) -> Option<Tree<PlanState>> {
    is_below(plan).then(|| plan.outer().expect_kind::<CustomScanState>().custom_ps().at(0))
}

/// Lets the processes fill the input with this key. Returns true when all have finished, and false as soon as one has met
/// a value that the engine cannot represent.
///
/// # Safety
/// [`is_below`] holds for the node.
pub unsafe fn run_all(gather: Tree<PlanState>, key: u64, columns: &[Target]) -> bool {
    let input = serde_json::to_vec(&(key, columns)).expect("columns can be serialized");
    // SAFETY: `create` has allocated the child, which uses its input only during this call. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        (*gather.outer().as_ptr().cast::<Sender>()).input = &raw const input[..];
        pg_sys::ffi::pg_guard_ffi_boundary(|| executor::next_row(gather)).is_none()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the struct begins with the node that the tag names.
    unsafe {
        let sender: *mut Sender = node::make_extended(Tag::T_CustomScanState);
        (*sender).base.methods = &raw const EXECUTION.0;
        sender.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: `create` has allocated the node, whose plan has one child.
    unsafe {
        let planned = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let child = pg_sys::ExecInitNode(node::members((*planned).custom_plans)[0], estate, flags);
        (*node).custom_ps = node::list([child]);
        (*node.cast::<Sender>()).child = child;
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` has initialized the node, and the input lists the columns that the child returns.
    unsafe {
        let sender = &mut *node.cast::<Sender>();
        if std::mem::replace(&mut sender.has_run, true) {
            return std::ptr::null_mut();
        }
        let (key, columns) = serde_json::from_slice(&*sender.input).expect("the leader has serialized the input");
        let mut rows = RowBatches::for_query(columns);
        rows.join(key).or_raise();
        if !copy::all_rows(Tree::new(sender.child), &mut rows).or_raise() {
            return pg_sys::ExecStoreAllNullTuple(sender.base.ss.ss_ScanTupleSlot);
        }
        rows.finish().or_raise();
        std::ptr::null_mut()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        let sender = &mut *node.cast::<Sender>();
        sender.has_run = false;
        pg_sys::UpdateChangedParamSet(sender.child, sender.base.ss.ps.chgParam);
        pg_sys::ExecReScan(sender.child);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe { pg_sys::ExecEndNode((*node.cast::<Sender>()).child) };
}

/// The input is shared after its length. A rescan has the same columns, but its key may have more digits.
unsafe extern "C-unwind" fn shared_size(node: *mut CustomScanState, _context: *mut pg_sys::ParallelContext) -> usize {
    // SAFETY: `create` has allocated the node.
    size_of::<usize>() + unsafe { (*node.cast::<Sender>()).input.len() } + KEY_DIGITS_MAX
}

/// Runs in the leader before the workers are started, also for a rescan.
unsafe extern "C-unwind" fn share_input(
    node: *mut CustomScanState,
    _context: *mut pg_sys::ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: only `run_all` runs the Gather. `shared` is aligned, and has the size that `shared_size` returned.
    unsafe {
        let (input, length) = (&*(*node.cast::<Sender>()).input, shared.cast::<usize>());
        length.write(input.len());
        length.add(1).cast::<u8>().copy_from(input.as_ptr(), input.len());
    }
}

unsafe extern "C-unwind" fn read_input(node: *mut CustomScanState, _table: *mut pg_sys::shm_toc, shared: *mut c_void) {
    let length = shared.cast::<usize>();
    // SAFETY: the leader has written the input, and does not change it while workers run.
    unsafe { (*node.cast::<Sender>()).input = std::ptr::slice_from_raw_parts(length.add(1).cast(), length.read()) };
}
