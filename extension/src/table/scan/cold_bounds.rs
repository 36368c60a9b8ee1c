//! What PostgreSQL knows about the values of a cold tier without asking the lake: its cutoff and its [summary].
//!
//! If the greatest cold `id` is 1000, then `WHERE id = 5000` cannot match a cold row, and a new row with that key
//! cannot be a duplicate of one. Without these bounds, such statements on hot rows would ask the engine, and fail while
//! it is down.
//!
//! A bound that is too low would hide rows. The summary is therefore ignored whenever it might not cover what the
//! statement sees, as it does not cover the files that the transaction itself has written, or those
//! that another program may have added to a REST catalog.

use std::rc::Rc;

use pgrx::pg_sys::{self, Datum};

use crate::{
    catalog::{
        embedded,
        lake_summary::{self, Summary},
        sightings, table_changes,
        tier_tree::Cutoff,
    },
    delta::{bulk, shmem},
    engine::session,
    error::Result,
    gucs,
    pg::{
        handles::Snapshot,
        process,
        row::Moment,
        tree::{Builder, Set, Tree},
        types, xact,
    },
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
            && !sightings::can_miss_commits()
            && !bulk::has_any()
            && session::with(|s| s.txn.write_count()) == 0
        {
            let now = Moment::now();
            bounds.summary = complete_summary(lake, now)?;
            if bounds.summary.is_none() {
                let found = lake_summary::newest(&lake.cold.table)?;
                bounds.summary = found.and_then(|(summary, is_current)| is_current.then_some(summary));
                bounds.review(lake, now);
            }
        }
        Ok(bounds)
    }

    /// Returns the bounds of the state that an MVCC snapshot sees.
    pub fn seen_by(lake: &Lake, snapshot: Snapshot<'_>) -> Result<Self> {
        let mut bounds = Self::newest(lake)?;
        bounds.summary.take_if(|summary| xact::is_missed_by(summary.since, snapshot));
        Ok(bounds)
    }

    /// Asks the drain worker for a new summary if this one is incomplete, or if other programs could outdate it unnoticed.
    fn review(&self, lake: &Lake, now: Moment) {
        let second = xact::now() / REVIEW_US;
        if lake.summary_reviewed.replace(second) == second {
            return;
        }
        let is_complete = |summary: &Rc<Summary>| {
            let has = |(attribute, _): &(i16, _)| summary.columns.iter().any(|column| column.attribute == *attribute);
            embedded::is_used()
                && summary::wanted_columns(lake).iter().all(has)
                && !summary.columns.iter().any(|column| summary::lacks_lower_bound(lake, column))
        };
        match self.summary.clone().filter(is_complete) {
            Some(summary) => _ = lake.complete_summary.replace(Some((summary, now))),
            None => shmem::request_summary(lake.delta),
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

    /// Returns the bounds that no value of a column is below.
    fn lower_bounds(&self) -> impl Iterator<Item = Cutoff> {
        let columns = self.summary.iter().flat_map(|summary| &summary.columns);
        columns
            .filter_map(|column| Some(Cutoff::at_value(column.attribute, column.ty.into(), column.least.as_ref()?.1)))
    }

    pub fn of_column(&self, attribute: i16, ty: pg_sys::Oid) -> Option<ColumnBound> {
        let fits = |bound: Cutoff| bound.ty() == ty || bound.ty() == types::base(ty);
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
    pub fn hot_rows_need<'a>(&self, relid: pg_sys::Index, conditions: &[Tree<'a>]) -> Option<Tree<'a>> {
        let cutoff = self.cutoff?;
        side_needs(cutoff, relid, false, as_list(conditions)?)
    }

    /// Returns an expression without columns that must be true for any cold row to satisfy the conditions on `relid`.
    pub fn needs<'a>(&self, build: Builder<'a>, relid: pg_sys::Index, conditions: &[Tree<'a>]) -> Option<Tree<'a>> {
        if self.has_no_rows() {
            return Some(build.boolean(false));
        }
        let all = as_list(conditions)?;
        let used = Set::of_attributes([(Some(all), relid)]);
        let bounds = self.columns().map(|bound| (bound.above, true)).chain(self.lower_bounds().map(|it| (it, false)));
        let tested = bounds.filter(|(bound, _)| used.has_attribute(bound.key.into()));
        let mut needed = tested.filter_map(|(bound, is_below)| side_needs(bound, relid, is_below, all)).peekable();
        needed.peek().is_some().then(|| build.and(needed))
    }
}

/// Returns the complete summary that this process knows, if the lake is still in the state that it covers. No refresh could
/// improve it, so it need not be read again.
fn complete_summary(lake: &Lake, now: Moment) -> Result<Option<Rc<Summary>>> {
    let known = lake.complete_summary.take().filter(|_| !process::is_in_parallel_mode());
    let Some((summary, then)) = known else { return Ok(None) };
    if then != now && lake_summary::state(&lake.cold.table)? != summary.covers {
        return Ok(None);
    }
    lake.complete_summary.replace(Some((summary.clone(), now)));
    Ok(Some(summary))
}

/// Returns the conditions as one node, unless there are none.
fn as_list<'a>(conditions: &[Tree<'a>]) -> Option<Tree<'a>> {
    conditions.first()?.builder().list(conditions.iter().copied()).node()
}

/// Returns what the conditions need of the rows of `relid` on one side of a cutoff.
fn side_needs(cutoff: Cutoff, relid: pg_sys::Index, is_below: bool, conditions: Tree<'_>) -> Option<Tree<'_>> {
    let column = conditions.builder().var(relid as i32, cutoff.key, (cutoff.ty(), -1, pg_sys::InvalidOid));
    // SAFETY: the new reference has the type of the cutoff.
    Bound::of_clause(unsafe { cutoff.condition(column.node(), is_below) }.node())?.needs(conditions)
}
