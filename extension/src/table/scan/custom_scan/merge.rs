//! Merges the sorted rows of the heap part with the sorted cold rows, which it opens only when they could come next.
//!
//! For `ORDER BY ts DESC LIMIT 10`, an ordinary merge would fetch the first cold row just to compare it, and so ask the
//! engine each time. But a hot row at or above the cutoff is known to precede all cold rows, and is returned at once.
//!
//! Merge Append begins by fetching a row from each of its children. A scan below it therefore first returns a *marker*: a row
//! with a key that sorts before all cold rows. The lake is opened only once the marker has reached the top, where
//! [`skip_markers`] removes it.

use std::{cell::Cell, ptr::null_mut};

use pgrx::pg_sys::{self, TupleTableSlot};

use super::{cold_rows::ColdRows, heap_rows::HeapRows, heap_sort::HeapSort, plan::Plan, table_scan::TableScan};
use crate::{
    error::Result,
    pg::{
        executor,
        handles::{Slot, SlotKind},
        tree::Tree,
    },
    table::{
        lake::Lake,
        plan::hot_paths,
        scan::{
            cold_bounds::{ColdBounds, ColumnBound},
            sort_keys::Comparator,
        },
    },
};

/// No table has this OID, which identifies the slot of a marker.
const MARKER: pg_sys::Oid = pg_sys::Oid::from_u32(1);

thread_local! {
    /// PostgreSQL's function for Merge Append.
    static MERGE_APPEND: Cell<pg_sys::ExecProcNodeMtd> = const { Cell::new(None) };
}

pub enum Next {
    Hot(Slot<'static>),
    Cold(Slot<'static>, u64),
    Marker(Slot<'static>),
    End,
}

#[derive(Default)]
pub struct Merge {
    /// The next row of each side, if it has been fetched.
    hot: Option<Slot<'static>>,
    cold: Option<u64>,
    has_no_more_hot_rows: bool,
    /// [`Self::next_early_row`] has fetched the next row of the heap part, or found that there is none.
    is_fetched: bool,
    pub sort: Option<HeapSort>,
    /// The slot of the next cold row, and the comparator.
    opened: Option<(Slot<'static>, Comparator)>,
    /// What sorts before all cold rows, once it has been looked up.
    bound: Option<Option<ColumnBound>>,
    /// The zero-based output by which a Merge Append above sorts first.
    marker_output: Option<usize>,
    marker: Option<Slot<'static>>,
    has_marked: bool,
}

impl Merge {
    pub fn rewind(&mut self) {
        (self.hot, self.cold, self.has_no_more_hot_rows, self.has_marked) = (None, None, false, false);
        self.is_fetched = false;
        self.sort.iter_mut().for_each(HeapSort::rewind);
    }

    /// Lets the scan return markers, if its parent sorts by the scan's first key.
    ///
    /// # Safety
    /// The scan with this plan is a child of the parent.
    pub unsafe fn attach(&mut self, (scan, plan): (TableScan, &Plan), parent: Tree<pg_sys::MergeAppendState>) {
        // SAFETY: the parent has a sort key, which is an output of each child.
        unsafe {
            let output = (*(*parent.as_ptr()).ms_sortkeys).ssup_attno;
            let entry = scan.plan_state().plan().targetlist().iter().find(|entry| entry.resno() == output);
            let column = entry.and_then(|entry| entry.expr().downcast::<pg_sys::Var>());
            if column.zip(plan.order.first()).is_some_and(|(column, key)| column.varattno() == key.attribute) {
                self.marker_output = Some(output as usize - 1);
                MERGE_APPEND.set(MERGE_APPEND.get().or(parent.plan_state().function()));
                pg_sys::ExecSetExecProcNode(parent.plan_state().as_ptr(), Some(skip_markers));
            }
        }
    }

    /// Returns the child's next row if it precedes all cold rows. Otherwise [`Self::next`] has to follow.
    ///
    /// # Safety
    /// The node is running, and has this plan. An error jumps out.
    pub unsafe fn next_early_row(&mut self, plan: &Plan, heap: &HeapRows, cold: &ColdRows) -> Option<Slot<'static>> {
        let (bound, child) = (self.bound.as_ref()?.as_ref()?, heap.running_child()?);
        (self.hot.is_none() && !self.has_no_more_hot_rows && self.sort.is_none() && !cold.has_started())
            .then_some(())?;
        // SAFETY: the child returns rows of the table, and the attribute has the type of its bound.
        let early = unsafe {
            let key = &plan.order[0];
            self.hot = hot_paths::next(child);
            self.has_no_more_hot_rows = self.hot.is_none();
            self.hot.take_if(|row| key.precedes(executor::value_of(*row, key.attribute), bound))
        };
        self.is_fetched = early.is_none();
        early
    }

    /// Each side has a slot of its own, in which a row stays until the next one is fetched.
    pub fn next(&mut self, (node, plan): (TableScan, &Plan), heap: &mut HeapRows, cold: &mut ColdRows) -> Result<Next> {
        let needs_row = self.hot.is_none() && !self.has_no_more_hot_rows;
        let is_new = std::mem::take(&mut self.is_fetched) || needs_row;
        if needs_row {
            self.hot = match &mut self.sort {
                Some(sort) => sort.next((node, plan), heap, &cold.nested.view),
                None => heap.next(node, &cold.nested.view),
            };
            self.has_no_more_hot_rows = self.hot.is_none();
        }
        let (key, mut bound) = (&plan.order[0], None);
        if !cold.has_started() {
            if self.bound.is_none() {
                // The cutoff needs no summary.
                let cutoff = Lake::of(node.table())?.map(|lake| ColdBounds::of_cutoff(&lake));
                let bound = cutoff.and_then(|cutoff| key.before_cold_rows(&cutoff));
                self.bound = Some(bound.or_else(|| key.before_cold_rows(&cold.gate(node).bounds)));
            }
            bound = self.bound.flatten();
            if let Some(row) = self.hot.take_if(|row| {
                // SAFETY: the attribute has the type of the key.
                bound.is_some_and(|bound| unsafe { key.precedes(row.column(key.attribute), &bound) })
            }) {
                return Ok(Next::Hot(row));
            }
        }
        // With `a = b`, an index on one column is sorted by the other only among the rows that match. Any other row must not
        // let cold rows pass, so it goes to the node, which discards it.
        if let Some(row) = self.hot.take_if(|row| is_new && self.sort.is_none() && !heap.may_match((node, plan), *row))
        {
            return Ok(Next::Hot(row));
        }
        if let Some((output, bound)) = self.marker_output.zip(bound)
            && !std::mem::replace(&mut self.has_marked, true)
        {
            return Ok(Next::Marker(*self.marker.get_or_insert_with(|| marker(node, output, &bound))));
        }
        let (slot, comparator) = self.opened.get_or_insert_with(|| {
            (node.estate().new_slot(node.table().descriptor(), SlotKind::HeapTuple), plan.comparator(node))
        });
        cold.complete_rows(&mut self.cold);
        if self.cold.is_none() {
            self.cold = cold.next((node, plan), heap, *slot)?;
        }
        Ok(match self.cold.take_if(|_| self.hot.is_none_or(|hot| comparator.is_before(*slot, hot))) {
            Some(id) => Next::Cold(*slot, id),
            None => self.hot.take().map_or(Next::End, Next::Hot),
        })
    }
}

fn marker(node: TableScan, output: usize, bound: &ColumnBound) -> Slot<'static> {
    let slot = node.estate().new_slot(node.plan_state().result_descriptor(), SlotKind::Virtual);
    slot.store_nulls();
    // SAFETY: the output has the type of the first key, and therefore of its bound. The slot copies the value.
    unsafe {
        slot.set_value(output, Some(bound.above.datum()));
        pg_sys::ExecMaterializeSlot(slot.as_ptr());
    }
    slot.set_table(MARKER);
    slot
}

/// Runs Merge Append. It has no guard, so that errors keep all their fields.
unsafe extern "C-unwind" fn skip_markers(merge: *mut pg_sys::PlanState) -> *mut TupleTableSlot {
    let original = MERGE_APPEND.get().expect("an initialized node has a function");
    // SAFETY: this is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        loop {
            match original(merge).as_mut() {
                Some(row) if row.tts_tableOid == MARKER => {}
                row => return row.map_or(null_mut(), std::ptr::from_mut),
            }
        }
    }
}
