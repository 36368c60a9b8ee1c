//! Sorts the heap part for a sorted scan if no index has its order.
//!
//! Only the keys and the TIDs are sorted, because a sort would drop the system columns. The first pass keeps just the first
//! rows, as the Sort below a LIMIT does. The TID breaks ties, so a second pass can continue after them.

use pgrx::pg_sys;

use super::{heap_rows::HeapRows, plan::Plan, table_scan::TableScan};
use crate::{
    delta::bulk::View,
    pg::{
        handles::{Descriptor, Slot, SlotKind},
        internals, interrupts,
    },
};

pub struct HeapSort {
    input: Slot<'static>,
    output: Slot<'static>,
    row: Slot<'static>,
    sort: Option<*mut pg_sys::Tuplesortstate>,
    returned: i64,
}

impl HeapSort {
    /// Runs while the node is being initialized.
    pub fn new(scan: TableScan, plan: &Plan) -> Self {
        // SAFETY: the descriptor has room for the keys and the TID, and the executor owns the slots.
        unsafe {
            let (table, estate) = (scan.table(), scan.estate());
            let columns = pg_sys::CreateTemplateTupleDesc(plan.order.len() as i32 + 1);
            for (key, number) in plan.order.iter().zip(1..) {
                pg_sys::TupleDescCopyEntry(columns, number, table.descriptor().as_ptr(), key.attribute);
            }
            pg_sys::TupleDescInitEntry(columns, (*columns).natts as i16, std::ptr::null(), pg_sys::TIDOID, -1, 0);
            Self {
                input: estate.new_slot(Descriptor::new(columns), SlotKind::Virtual),
                output: estate.new_slot(Descriptor::new(columns), SlotKind::MinimalTuple),
                row: Slot::new(pg_sys::table_slot_create(table.as_ptr(), &raw mut (*estate.as_ptr()).es_tupleTable)),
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
            self.output.clear();
            pg_sys::tuplesort_end(sort);
        });
    }

    fn begin(&self, scan: TableScan, plan: &Plan) -> *mut pg_sys::Tuplesortstate {
        let keys = plan.order.iter().map(|key| (key.operator, key.collation, key.nulls_first));
        let (mut numbers, mut operators, mut collations, mut nulls): (Vec<i16>, Vec<_>, Vec<_>, Vec<_>) = (1..)
            .zip(keys.chain([(pg_sys::TIDLessOperator, 0, false)]))
            .map(|(number, (operator, collation, nulls))| {
                (number, pg_sys::Oid::from(operator), pg_sys::Oid::from(collation), nulls)
            })
            .collect();
        // SAFETY: the arrays have an entry for each column, and the executor's memory outlives the sort.
        scan.memory().run(|| unsafe {
            pg_sys::tuplesort_begin_heap(
                self.input.descriptor().as_ptr(),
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

    fn pass(&self, (scan, plan): (TableScan, &Plan), heap: &mut HeapRows, view: &View) -> *mut pg_sys::Tuplesortstate {
        // SAFETY: the input slot has a column for each key and for the TID, and the sort copies it.
        unsafe {
            let sort = self.begin(scan, plan);
            if self.returned == 0 {
                pg_sys::tuplesort_set_bound(sort, plan.first_batch);
            }
            while let Some(row) = heap.next(scan, view) {
                interrupts::serve();
                if heap.may_match((scan, plan), row) {
                    let tid = row.tid();
                    self.input.clear();
                    for (at, key) in plan.order.iter().enumerate() {
                        self.input.set_value(at, row.column(key.attribute));
                    }
                    self.input.set_value(plan.order.len(), Some((&raw const tid).into()));
                    pg_sys::tuplesort_puttupleslot(sort, pg_sys::ExecStoreVirtualTuple(self.input.as_ptr()));
                }
            }
            pg_sys::tuplesort_performsort(sort);
            pg_sys::tuplesort_skiptuples(sort, self.returned, true);
            sort
        }
    }

    pub fn next(
        &mut self,
        (scan, plan): (TableScan, &Plan),
        heap: &mut HeapRows,
        view: &View,
    ) -> Option<Slot<'static>> {
        if self.returned == plan.first_batch {
            self.end_pass();
            heap.rewind(scan);
        }
        let sort = self.sort.unwrap_or_else(|| self.pass((scan, plan), heap, view));
        self.sort = Some(sort);
        self.returned += 1;
        // SAFETY: the last column of the output is the TID of a row that the node's snapshot sees.
        unsafe {
            pg_sys::tuplesort_gettupleslot(sort, true, false, self.output.as_ptr(), std::ptr::null_mut()).then(|| {
                let at = *self.output.value(plan.order.len()).expect("a row has a TID").cast_mut_ptr();
                assert!(internals::fetch_stored(scan.table(), at, scan.snapshot(), self.row));
                self.row
            })
        }
    }
}
