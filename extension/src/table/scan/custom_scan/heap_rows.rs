//! Reads the heap part for the scan: by a unique key, through PostgreSQL's index or sample scan, or sequentially.

use std::ptr::null_mut;

use pgrx::pg_sys;

use super::{plan::Plan, sample, table_scan::TableScan};
use crate::{
    delta::{self, bulk::View, heap_part, stand_ins},
    pg::{
        compat,
        dead_pages::LivePages,
        executor::{Expression, Filter},
        functions,
        handles::{Rel, Slot, Snapshot},
        index, internals,
        memory::Memory,
        tree::Tree,
        xact,
    },
    table::{access::old_rows, plan::hot_paths, serializable},
};

enum Phase {
    Start,
    Sequential(pg_sys::TableScanDesc, LivePages),
    Index,
    /// A preview has found the only row with the key.
    Found(pg_sys::ItemPointerData),
    Child(Tree<'static, pg_sys::PlanState>),
    Done,
}

/// A search in a unique index. Its scan stays open for the next key.
struct Lookup {
    index: pg_sys::Oid,
    operands: Vec<(pg_sys::Oid, Expression<'static>)>,
    /// Holds the values of the key during a scan. The node's own context is reset for each row.
    memory: Memory<'static>,
    keys: Vec<pg_sys::ScanKeyData>,
    scan: pg_sys::IndexScanDesc,
    /// The keys are unique in the statement's snapshot too. It may see duplicates that were removed before the index was built.
    is_unique: bool,
}

pub struct HeapRows {
    pub child: Option<Tree<'static, pg_sys::PlanState>>,
    /// A costly condition that the child has applied already.
    pub applied: Option<Tree<'static>>,
    lookup: Option<Lookup>,
    /// The conditions that may be evaluated early, compiled at their first use.
    filter: Option<Filter<'static>>,
    phase: Phase,
    /// No cold row can have the key, because the heap part has it.
    pub has_found_key: bool,
    /// A value of the key is NULL, so no row of either part matches.
    pub has_null_key: bool,
}

impl Lookup {
    /// Returns false if a value is NULL.
    fn start(&mut self, node: TableScan) -> bool {
        // SAFETY: there is an operator and a value for each key column of the index, which stays open until `end`.
        // Nothing uses the values of the previous key.
        unsafe {
            if self.scan.is_null() {
                let index = Rel::new(pg_sys::index_open(self.index, pg_sys::AccessShareLock as i32));
                for (at, (operator, _)) in self.operands.iter().enumerate() {
                    let (_, right) = functions::input_types(*operator);
                    let (column, equals) = (at as i16 + 1, pg_sys::BTEqualStrategyNumber as u16);
                    let (collation, function) = (index.key_column(at).collation, functions::of_operator(*operator));
                    let key = &raw mut self.keys[at];
                    pg_sys::ScanKeyEntryInitialize(key, 0, column, equals, right, collation, function, 0.into());
                }
                let (table, snapshot) = (node.table(), node.snapshot());
                self.scan =
                    compat::index_beginscan(table.as_ptr(), index.as_ptr(), snapshot.as_ptr(), self.keys.len() as i32);
                self.is_unique = !index::is_newer_than(index, snapshot);
            }
            self.memory.reset();
            for (key, (_, value)) in self.keys.iter_mut().zip(&self.operands) {
                let Some(value) = self.memory.run(|| value.value()) else { return false };
                key.sk_argument = value;
            }
            pg_sys::index_rescan(self.scan, self.keys.as_mut_ptr(), self.keys.len() as i32, null_mut(), 0);
            true
        }
    }
}

/// Whether this transaction has written a row of the heap part.
fn is_own(row: Slot<'_>) -> bool {
    xact::is_own(row.header().xmin)
}

impl HeapRows {
    pub fn new(
        node: TableScan,
        plan: &Plan,
        key_values: Vec<Tree<'static>>,
        child: Option<Tree<'static, pg_sys::PlanState>>,
    ) -> Self {
        let lookup = plan.index.map(|index| {
            let context = node.estate().new_context();
            // SAFETY: the values of the key have no columns, and a node is initialized in the executor's memory.
            let compile = |value| unsafe { Expression::new(value, node.plan_state(), context) };
            let values = key_values.into_iter().map(compile);
            Lookup {
                index: index.into(),
                operands: plan.operators.iter().map(|operator| (*operator).into()).zip(values).collect(),
                memory: context.row_memory(),
                keys: vec![pg_sys::ScanKeyData::default(); plan.operators.len()],
                scan: null_mut(),
                is_unique: false,
            }
        });
        Self {
            child,
            applied: None,
            lookup,
            filter: None,
            phase: Phase::Start,
            has_found_key: false,
            has_null_key: false,
        }
    }

    fn switch_to(&mut self, phase: Phase) {
        if let Phase::Sequential(scan, _) = std::mem::replace(&mut self.phase, phase) {
            // SAFETY: the scan was begun when its phase was entered, and is ended once.
            unsafe { pg_sys::heap_endscan(scan) };
        }
    }

    fn start(&mut self, node: TableScan) -> Phase {
        match (&mut self.lookup, self.child) {
            (Some(lookup), _) => {
                (self.has_found_key, self.has_null_key) = (false, !lookup.start(node));
                if self.has_null_key { Phase::Done } else { Phase::Index }
            }
            (None, Some(child)) => Phase::Child(child),
            (None, None) => {
                serializable::read(node.table(), None, node.snapshot());
                // SAFETY: the table and the snapshot outlive the scan.
                unsafe {
                    let scan = heap_part::begin_scan(node.table(), node.snapshot(), &mut []);
                    Phase::Sequential(scan, LivePages::new(scan))
                }
            }
        }
    }

    /// Returns the next row, which is in the scan slot of the node or of its child.
    pub fn next(&mut self, node: TableScan, view: &View) -> Option<Slot<'static>> {
        let (slot, forward) = (node.slot(), pg_sys::ScanDirection::ForwardScanDirection);
        match self.phase {
            Phase::Start => self.phase = self.start(node),
            // The node asks again before each cold row.
            Phase::Done => return None,
            _ => {}
        }
        // SAFETY: each scan was begun when its phase was entered, and the slot can hold a heap tuple in a buffer.
        let found = unsafe {
            match self.phase {
                Phase::Sequential(scan, ref mut pages) => {
                    let snapshot = Snapshot::new((*scan).rs_snapshot);
                    std::iter::from_fn(|| pages.next(slot).then_some(slot))
                        .find(|row| !view.has_original(row.tid()) && !stand_ins::hide(*row, snapshot))
                }
                Phase::Index => {
                    let lookup = self.lookup.as_ref()?;
                    let is_found = pg_sys::index_getnext_slot(lookup.scan, forward, slot.as_ptr());
                    // A transaction snapshot can see a row that was deleted since, beside its own row with that key.
                    self.has_found_key |=
                        is_found && lookup.is_unique && !(xact::uses_transaction_snapshot() && is_own(slot));
                    is_found.then_some(slot)
                }
                Phase::Found(at) => {
                    self.phase = Phase::Done;
                    let (table, snapshot) = (node.table(), node.snapshot());
                    (internals::fetch_stored(table, at, snapshot, slot) && !delta::hides_row(slot, snapshot))
                        .then_some(slot)
                }
                Phase::Child(child) if sample::is_sample_scan(child) => {
                    std::iter::from_fn(|| pg_sys::ffi::pg_guard_ffi_boundary(|| hot_paths::next(child)))
                        .find(|row| !view.has_original(row.tid()) && !stand_ins::hide(*row, node.snapshot()))
                }
                Phase::Child(child) => pg_sys::ffi::pg_guard_ffi_boundary(|| hot_paths::next(child)),
                Phase::Start | Phase::Done => None,
            }
        };
        if found.is_none() {
            self.switch_to(Phase::Done);
        }
        found
    }

    /// Returns heap's scan if it has supplied the last row.
    pub fn sequential_scan(&self) -> Option<pg_sys::TableScanDesc> {
        if let Phase::Sequential(scan, _) = self.phase { Some(scan) } else { None }
    }

    /// Returns the child if it has supplied the last row.
    pub fn running_child(&self) -> Option<Tree<'static, pg_sys::PlanState>> {
        if let Phase::Child(child) = self.phase { Some(child) } else { None }
    }

    /// Whether a row satisfies the conditions that may be evaluated before the node's own test.
    pub fn may_match(&mut self, (scan, plan): (TableScan, &Plan), row: Slot<'static>) -> bool {
        let filter = self.filter.get_or_insert_with(|| {
            let open = plan.expressions(scan).1.into_iter().filter(|it| Some(*it) != self.applied);
            scan.filter(open, scan.context())
        });
        filter.accepts(row)
    }

    /// Identifies the current lookup, if at most one cold row can match it.
    pub fn key(&self, own_changes: u32) -> Option<Vec<u8>> {
        let lookup = self.lookup.as_ref().filter(|lookup| lookup.is_unique)?;
        let values = lookup.keys.iter().map(|key| (key.sk_subtype, Some(key.sk_argument)));
        // SAFETY: each value has the right-hand type of its operator, and lives until the next lookup.
        Some(unsafe { old_rows::key_of(lookup.index, values, own_changes) })
    }

    pub fn rewind(&mut self, node: TableScan) {
        self.switch_to(Phase::Start);
        if let Some(child) = self.child {
            // SAFETY: both nodes are initialized.
            unsafe { pg_sys::UpdateChangedParamSet(child.as_ptr(), (*node.plan_state().as_ptr()).chgParam) };
            child.rescan();
        }
    }

    /// Rewinds the scan after a preview. If that has found the row with a unique key, the index is not searched again.
    pub fn end_preview(&mut self, node: TableScan, rows: &[pg_sys::ItemPointerData]) {
        self.rewind(node);
        if let ([only], true) = (rows, self.has_found_key) {
            self.phase = Phase::Found(*only);
        }
    }

    /// Makes the scan search for its key again, because that may have changed.
    pub fn forget_preview(&mut self) {
        self.switch_to(Phase::Start);
    }

    pub fn end(&mut self) {
        self.switch_to(Phase::Done);
        // SAFETY: the scans are open, and are ended once.
        unsafe {
            if let Some(scan) = self.lookup.take().and_then(|lookup| lookup.scan.as_mut()) {
                let index = scan.indexRelation;
                pg_sys::index_endscan(scan);
                pg_sys::index_close(index, pg_sys::NoLock as i32);
            }
            self.child.take().into_iter().for_each(|child| pg_sys::ExecEndNode(child.as_ptr()));
        }
    }
}
