//! What PostgreSQL knows about the values of a cold tier without asking the lake: its cutoff and its [summary].
//!
//! If the greatest cold `id` is 1000, then `WHERE id = 5000` cannot match a cold row, and a new row with that key
//! cannot be a duplicate of one. Without these bounds, such statements on hot rows would ask the engine, and fail while
//! it is down.
//!
//! A bound that is too low would hide rows. The summary is therefore ignored whenever it might not cover what the
//! statement sees, as it does not cover the files that the transaction itself has written.

use std::rc::Rc;

use pgrx::pg_sys::{self, Datum};

use crate::{
    catalog::{
        embedded,
        lake_summary::{self, Summary},
        table_changes,
        tier_tree::Cutoff,
    },
    delta::{bulk, shmem},
    engine::session,
    error::Result,
    gucs,
    pg::{node, xact},
    table::{lake::Lake, summary},
    tier::bounds::Bound,
};

/// A process considers asking for a refresh of a summary at most this often.
const REVIEW_US: i64 = 1_000_000;

#[derive(Clone, Default)]
pub struct ColdBounds {
    cutoff: Option<Cutoff>,
    is_hidden: bool,
    summary: Option<Rc<Summary>>,
}

/// Every value of a column is below `above`, or is NULL.
#[derive(Clone, Copy)]
pub struct ColumnBound {
    pub above: Cutoff,
    pub has_nulls: bool,
}

impl ColdBounds {
    /// Returns the bounds that hold for hot rows below the cutoff too.
    pub fn of_cutoff(lake: &Lake) -> Self {
        let cutoff = lake.upper_bound.filter(|_| !table_changes::is_changing(lake.table));
        Self { cutoff, is_hidden: lake.is_hidden, summary: None }
    }

    /// Returns the bounds of the latest state.
    pub fn newest(lake: &Lake) -> Result<Self> {
        let mut bounds = Self::of_cutoff(lake);
        // The summary learns of the transaction's own files only at COMMIT.
        if lake.is_tier()
            && !table_changes::is_changing(lake.table)
            && gucs::indexes::trust_summaries()
            && !bulk::has_pending()
            && session::with(|s| s.txn.write_count()) == 0
        {
            let found = lake_summary::newest(&lake.cold.table)?;
            bounds.summary = found.and_then(|(summary, is_current)| is_current.then_some(summary));
            bounds.review(lake);
        }
        Ok(bounds)
    }

    /// # Safety
    /// The snapshot is a valid MVCC snapshot.
    pub unsafe fn seen_by(lake: &Lake, snapshot: pg_sys::Snapshot) -> Result<Self> {
        let mut bounds = Self::newest(lake)?;
        // SAFETY: the snapshot is valid.
        bounds.summary.take_if(|summary| unsafe { xact::is_missed_by(summary.since, snapshot) });
        Ok(bounds)
    }

    /// Asks the drain worker for a new summary if this one is incomplete, or if other programs could outdate it unnoticed.
    fn review(&self, lake: &Lake) {
        let now = xact::now() / REVIEW_US;
        let is_complete = |summary: &Rc<Summary>| {
            let has = |(attribute, _): &(i16, _)| summary.columns.iter().any(|column| column.attribute == *attribute);
            summary::wanted_columns(lake).iter().all(has)
        };
        if lake.summary_reviewed.replace(now) != now
            && !(embedded::is_used() && self.summary.as_ref().is_some_and(is_complete))
        {
            shmem::request_summary(lake.delta);
        }
    }

    pub fn has_no_rows(&self) -> bool {
        self.is_hidden
            || self.cutoff.is_some_and(|cutoff| cutoff.is_minimum())
            || self.summary.as_ref().is_some_and(|summary| summary.rows == 0)
    }

    fn columns(&self) -> impl Iterator<Item = ColumnBound> {
        let summarized = self.summary.iter().flat_map(|summary| &summary.columns).filter_map(|column| {
            let greatest = column.greatest.as_ref().map(|(_, bytes)| *bytes);
            let above = Cutoff::above(column.attribute, column.ty.into(), greatest)?;
            Some(ColumnBound { above, has_nulls: column.has_nulls })
        });
        self.cutoff.map(|above| ColumnBound { above, has_nulls: false }).into_iter().chain(summarized)
    }

    pub fn of_column(&self, attribute: i16, ty: pg_sys::Oid) -> Option<ColumnBound> {
        // SAFETY: the type exists.
        let fits = |bound: Cutoff| bound.ty() == ty || bound.ty() == unsafe { pg_sys::getBaseType(ty) };
        self.columns().find(|bound| bound.above.key == attribute && fits(bound.above))
    }

    /// Whether no cold row has a value in a column.
    ///
    /// # Safety
    /// The value has the type `ty`.
    pub unsafe fn excludes(&self, attribute: i16, ty: pg_sys::Oid, value: Option<Datum>) -> bool {
        // SAFETY: the bound has the type of the value.
        let lacks = |bound: ColumnBound| value.map_or(!bound.has_nulls, |value| unsafe { !bound.above.exceeds(value) });
        self.has_no_rows() || self.of_column(attribute, ty).is_some_and(lacks)
    }

    /// Like [`Self::needs`], for the rows at or above the cutoff.
    ///
    /// # Safety
    /// The conditions refer to the table as `relid`.
    pub unsafe fn hot_rows_need(
        &self,
        relid: pg_sys::Index,
        conditions: &[*mut pg_sys::Node],
    ) -> Option<*mut pg_sys::Node> {
        let cutoff = self.cutoff.filter(|_| !conditions.is_empty())?;
        // SAFETY: the conditions are only read.
        unsafe { side_of(cutoff, relid, false)?.needs(node::list(conditions.iter().copied()).cast()) }
    }

    /// Returns an expression without columns that must be true for any cold row to satisfy the conditions.
    ///
    /// # Safety
    /// The conditions refer to the table as `relid`.
    pub unsafe fn needs(&self, relid: pg_sys::Index, conditions: &[*mut pg_sys::Node]) -> Option<*mut pg_sys::Node> {
        // SAFETY: the conditions are only read.
        unsafe {
            if self.has_no_rows() {
                return Some(pg_sys::makeBoolConst(false, false));
            }
            let (mut used, all) = (std::ptr::null_mut(), node::list(conditions.iter().copied()).cast());
            pg_sys::pull_varattnos(all, relid, &raw mut used);
            let needs = |ColumnBound { above, .. }| {
                let member = i32::from(above.key) - pg_sys::FirstLowInvalidHeapAttributeNumber;
                pg_sys::bms_is_member(member, used).then_some(())?;
                side_of(above, relid, true)?.needs(all)
            };
            let needed = node::list(self.columns().filter_map(needs));
            (!needed.is_null()).then(|| pg_sys::make_ands_explicit(needed).cast())
        }
    }
}

/// Describes the rows of `relid` on one side of a cutoff.
fn side_of(cutoff: Cutoff, relid: pg_sys::Index, is_below: bool) -> Option<Bound> {
    // SAFETY: the new reference has the type of the cutoff.
    unsafe {
        let column = pg_sys::makeVar(relid as i32, cutoff.key, cutoff.ty(), -1, pg_sys::InvalidOid, 0);
        Bound::of_clause(cutoff.condition(column.cast(), is_below).cast())
    }
}
