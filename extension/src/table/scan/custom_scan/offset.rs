//! Tells a sorted scan which of its rows an OFFSET will discard.
//!
//! For `ORDER BY ts DESC LIMIT 20 OFFSET 50000`, the Limit above the scan takes 50,020 rows and keeps 20. The others only have
//! to be sorted, tested and counted, so the scan fetches just the columns that this needs, which the index usually has. All
//! other columns of such a *partial* row are NULL.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{plan::Plan, table_scan::TableScan};
use crate::{pg::tree::Tree, scan::comparisons, table::scan::sort_keys::SortKey};

/// A further request would cost more than building fewer rows than this.
pub const SKIPPED_ROWS_MIN: u32 = 64;

#[derive(Clone)]
pub struct Offset {
    limit: Tree<'static, pg_sys::LimitState>,
    /// The attributes of a partial row.
    pub attributes: Rc<[i16]>,
}

impl Offset {
    /// The Limit must get each row as soon as the scan returns it. Returns `None` if a partial row could have any effect.
    pub fn new((scan, plan): (TableScan, &Plan), limit: Tree<'static, pg_sys::LimitState>) -> Option<Self> {
        let planned = scan.plan_state().plan();
        // PostgreSQL computes the outputs of the rows that it discards too.
        let is_column = |entry: Tree<pg_sys::TargetEntry>| entry.expr().is::<pg_sys::Var>();
        let is_plain = planned.targetlist().iter().all(is_column) && plan.order.iter().all(SortKey::is_column);
        let mut attributes = comparisons::attributes(planned.qual(), scan.relid());
        attributes.extend(plan.order.iter().map(|key| key.attribute));
        let has_only_columns = attributes.iter().all(|attribute| *attribute > 0);
        (is_plain && has_only_columns && !plan.order.is_empty() && !plan.is_fetched_again)
            .then(|| Self { limit, attributes: attributes.into() })
    }

    /// Returns how many of the next rows the Limit will discard.
    pub fn remaining(&self) -> u32 {
        (self.limit.offset() - self.limit.position()).clamp(0, u32::MAX.into()) as u32
    }

    /// Returns how many rows it will then keep.
    pub fn count(&self) -> u32 {
        if self.limit.has_no_count() { u32::MAX } else { self.limit.count().clamp(1, u32::MAX.into()) as u32 }
    }
}
