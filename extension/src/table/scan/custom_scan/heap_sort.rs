//! Sorts the heap part for a sorted scan if no index has its order.
//!
//! Only the keys and the TIDs are sorted, because a sort would drop the system columns. The first pass keeps just the first
//! rows, as the Sort below a LIMIT does. The TID breaks ties, so a second pass can continue after them.

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, ScanState, TupleTableSlot},
};

use super::{heap_rows::HeapRows, plan::Plan};
use crate::{
    delta::bulk::View,
    pg::{internals, interrupts},
};

pub struct HeapSort {
    input: *mut TupleTableSlot,
    output: *mut TupleTableSlot,
    row: *mut TupleTableSlot,
    sort: Option<*mut pg_sys::Tuplesortstate>,
    returned: i64,
}

impl HeapSort {
    /// # Safety
    /// The node is being initialized, and has this plan.
    pub unsafe fn new(scan: *mut ScanState, plan: &Plan) -> Self {
        // SAFETY: the descriptor has room for the keys and the TID, and the executor owns the slots.
        unsafe {
            let (table, estate) = ((*scan).ss_currentRelation, (*scan).ps.state);
            let columns = pg_sys::CreateTemplateTupleDesc(plan.order.len() as i32 + 1);
            for (key, number) in plan.order.iter().zip(1..) {
                pg_sys::TupleDescCopyEntry(columns, number, (*table).rd_att, key.attribute);
            }
            pg_sys::TupleDescInitEntry(columns, (*columns).natts as i16, std::ptr::null(), pg_sys::TIDOID, -1, 0);
            Self {
                input: pg_sys::ExecInitExtraTupleSlot(estate, columns, &pg_sys::TTSOpsVirtual),
                output: pg_sys::ExecInitExtraTupleSlot(estate, columns, &pg_sys::TTSOpsMinimalTuple),
                row: pg_sys::table_slot_create(table, &raw mut (*estate).es_tupleTable),
                sort: None,
                returned: 0,
            }
        }
    }

    pub fn rewind(&mut self) {
        self.end_pass();
        self.returned = 0;
    }

    fn end_pass(&mut self) {
        // SAFETY: the sort is ended once, after its last row has left the slot.
        self.sort.take().into_iter().for_each(|sort| unsafe {
            pg_sys::ExecClearTuple(self.output);
            pg_sys::tuplesort_end(sort);
        });
    }

    unsafe fn begin(&self, plan: &Plan) -> *mut pg_sys::Tuplesortstate {
        let keys = plan.order.iter().map(|key| (key.operator, key.collation, key.nulls_first));
        let (mut numbers, mut operators, mut collations, mut nulls): (Vec<i16>, Vec<_>, Vec<_>, Vec<_>) = (1..)
            .zip(keys.chain([(pg_sys::TIDLessOperator, 0, false)]))
            .map(|(number, (operator, collation, nulls))| {
                (number, pg_sys::Oid::from(operator), pg_sys::Oid::from(collation), nulls)
            })
            .collect();
        // SAFETY: the arrays have an entry for each column, and the slot's memory outlives the sort.
        unsafe {
            PgMemoryContexts::For((*self.input).tts_mcxt).switch_to(|_| {
                pg_sys::tuplesort_begin_heap(
                    (*self.input).tts_tupleDescriptor,
                    numbers.len() as i32,
                    numbers.as_mut_ptr(),
                    operators.as_mut_ptr(),
                    collations.as_mut_ptr(),
                    nulls.as_mut_ptr(),
                    pg_sys::work_mem,
                    std::ptr::null_mut(),
                    pg_sys::TUPLESORT_ALLOWBOUNDED as i32,
                )
            })
        }
    }

    unsafe fn pass(
        &self,
        (scan, plan): (&ScanState, &Plan),
        heap: &mut HeapRows,
        view: &View,
    ) -> *mut pg_sys::Tuplesortstate {
        // SAFETY: the input slot has a column for each key and for the TID, and the sort copies it.
        unsafe {
            let sort = self.begin(plan);
            if self.returned == 0 {
                pg_sys::tuplesort_set_bound(sort, plan.first_batch);
            }
            while let Some(row) = heap.next(scan, view) {
                interrupts::serve();
                if heap.may_match((scan, plan), row) {
                    let TupleTableSlot { tts_values: values, tts_isnull: nulls, .. } =
                        *pg_sys::ExecClearTuple(self.input);
                    for (at, key) in plan.order.iter().enumerate() {
                        *values.add(at) = pg_sys::slot_getattr(row, key.attribute.into(), nulls.add(at));
                    }
                    let last = plan.order.len();
                    (*values.add(last), *nulls.add(last)) = ((&raw const (*row).tts_tid).into(), false);
                    pg_sys::tuplesort_puttupleslot(sort, pg_sys::ExecStoreVirtualTuple(self.input));
                }
            }
            pg_sys::tuplesort_performsort(sort);
            pg_sys::tuplesort_skiptuples(sort, self.returned, true);
            sort
        }
    }

    /// # Safety
    /// The node is running, and has this plan.
    pub unsafe fn next(
        &mut self,
        (scan, plan): (&ScanState, &Plan),
        heap: &mut HeapRows,
        view: &View,
    ) -> Option<*mut TupleTableSlot> {
        // SAFETY: the last column of the output is the TID of a row that the node's snapshot sees.
        unsafe {
            if self.returned == plan.first_batch {
                self.end_pass();
                heap.rewind(scan);
            }
            let sort = self.sort.unwrap_or_else(|| self.pass((scan, plan), heap, view));
            self.sort = Some(sort);
            self.returned += 1;
            pg_sys::tuplesort_gettupleslot(sort, true, false, self.output, std::ptr::null_mut()).then(|| {
                let at = pg_sys::slot_getattr(self.output, plan.order.len() as i32 + 1, &mut false).cast_mut_ptr();
                assert!(internals::fetch_stored(scan.ss_currentRelation, at, (*scan.ps.state).es_snapshot, self.row));
                self.row
            })
        }
    }
}
