//! Discards the rows of an index that fail the scan's conditions, before they have become tuples.
//!
//! The newest 50 rows of one of 40 tenants are found among 2,000 rows of an index on the time. Parsing the `jsonb` values and
//! arrays of all those, and forming their tuples, would take most of the statement's time.

use super::table_scan::TableScan;
use crate::{
    pg::{
        executor::Filter,
        handles::{Slot, SlotKind},
        tree::Tree,
    },
    table::indexes::reader::Rows,
};

pub struct EarlyFilter {
    conditions: Filter<'static>,
    attributes: Vec<i16>,
    slot: Slot<'static>,
}

impl EarlyFilter {
    /// The conditions must read no other attributes than these.
    pub fn new(scan: TableScan, conditions: &[Tree<'static>], attributes: Vec<i16>) -> Self {
        let slot = scan.estate().new_slot(scan.table().descriptor(), SlotKind::Virtual);
        slot.store_nulls();
        Self { conditions: scan.filter(conditions.iter().copied(), scan.estate().new_context()), attributes, slot }
    }

    /// # Safety
    /// The rows belong to the table, and their memory has not been reset.
    pub unsafe fn passes(&self, rows: &Rows, row: usize) -> bool {
        for attribute in &self.attributes {
            // SAFETY: the virtual slot has the table's row type, and is read only during this call.
            unsafe { self.slot.set_value(*attribute as usize - 1, rows.value(row, *attribute)) };
        }
        self.conditions.accepts(self.slot)
    }
}
