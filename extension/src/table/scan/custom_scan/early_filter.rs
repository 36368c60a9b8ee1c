//! Discards the rows of an index that fail the scan's conditions, before they have become tuples.
//!
//! The newest 50 rows of one of 40 tenants are found among 2,000 rows of an index on the time. Parsing the `jsonb` values and
//! arrays of all those, and forming their tuples, would take most of the statement's time.

use pgrx::pg_sys::{self, ScanState};

use crate::{pg::node, table::indexes::reader::Rows};

pub struct EarlyFilter {
    conditions: *mut pg_sys::ExprState,
    attributes: Vec<i16>,
    context: *mut pg_sys::ExprContext,
    slot: *mut pg_sys::TupleTableSlot,
}

impl EarlyFilter {
    /// # Safety
    /// The conditions are among those of the initialized node, and read no other attributes. The current memory context
    /// is that of the executor.
    pub unsafe fn new(scan: &ScanState, conditions: &[*mut pg_sys::Node], attributes: Vec<i16>) -> Self {
        // SAFETY: the conditions have no subplans, and the executor owns the slot.
        unsafe {
            let (columns, kind) = ((*scan.ss_currentRelation).rd_att, &raw const pg_sys::TTSOpsVirtual);
            Self {
                conditions: pg_sys::ExecInitQual(
                    node::list(conditions.iter().copied()),
                    (&raw const scan.ps).cast_mut(),
                ),
                attributes,
                context: pg_sys::CreateExprContext(scan.ps.state),
                slot: pg_sys::ExecStoreAllNullTuple(pg_sys::ExecInitExtraTupleSlot(scan.ps.state, columns, kind)),
            }
        }
    }

    /// # Safety
    /// The node is running, and the rows have the values of the attributes.
    pub unsafe fn passes(&self, rows: &Rows, row: usize) -> bool {
        // SAFETY: the virtual slot has an entry for each attribute, and owns none of its values.
        unsafe {
            for attribute in &self.attributes {
                let (at, value) = (*attribute as usize - 1, rows.value(row, *attribute));
                *(*self.slot).tts_values.add(at) = value.unwrap_or(pg_sys::Datum::null());
                *(*self.slot).tts_isnull.add(at) = value.is_none();
            }
            pg_sys::MemoryContextReset((*self.context).ecxt_per_tuple_memory);
            (*self.context).ecxt_scantuple = self.slot;
            pg_sys::ExecQual(self.conditions, self.context)
        }
    }
}
