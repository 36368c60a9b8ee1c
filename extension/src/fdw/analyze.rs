//! ANALYZE of a foreign table. PostgreSQL computes the statistics of its columns, and the same sample yields those that
//! are stored with the real table. See docs/internals/statistics.md.

mod file_order;
mod lake_sample;
pub mod partitioned;

use std::cell::Cell;

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, Relation},
};

use crate::{
    catalog::{table::Table, table_changes},
    error::{Error, Result},
    pg::{analysis::Analysis, catalog, config, handles::Rel, locks, privilege, sample::Sample},
};

/// Converts a row count to the page count that PostgreSQL expects.
const ROWS_PER_PAGE: f64 = 100.0;

thread_local! {
    static TOLERATES_FAILURES: Cell<bool> = const { Cell::new(false) };
}

/// Runs an ANALYZE that keeps the former statistics, with a warning, if it cannot read the lake.
pub fn tolerating_failures(analyze: impl FnOnce()) {
    config::with_local(&TOLERATES_FAILURES, true, analyze)
}

/// Raises the error of a sample, unless [`tolerating_failures`] makes it a warning.
pub fn report_failure(relation: &str, error: Error) {
    if !TOLERATES_FAILURES.get() || error.sqlstate() == sqlstate::QUERY_CANCELED {
        error.raise();
    }
    let message = format!("coldfront: could not sample the cold rows of {relation}");
    pgrx::ereport!(WARNING, pgrx::PgSqlErrorCode::ERRCODE_WARNING, message, error.to_string());
}

#[pg_guard]
pub unsafe extern "C-unwind" fn analyze(
    relation: Relation,
    function: *mut pg_sys::AcquireSampleRowsFunc,
    pages: *mut pg_sys::BlockNumber,
) -> bool {
    // SAFETY: PostgreSQL passes an open relation and valid out-pointers.
    unsafe {
        *function = Some(sample);
        // The planner does not use this number, so it is not worth a request.
        *pages = (catalog::analyzed_rows(Rel::new(relation).oid()) / ROWS_PER_PAGE) as pg_sys::BlockNumber + 1;
    }
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn sample(
    relation: Relation,
    _level: i32,
    rows: *mut pg_sys::HeapTuple,
    wanted: i32,
    total: *mut f64,
    dead: *mut f64,
) -> i32 {
    // SAFETY: PostgreSQL passes an open relation.
    let relation = unsafe { Rel::new(relation) };
    let sample = sample_and_analyze_real_table(relation, wanted as usize).unwrap_or_else(|error| {
        report_failure(&catalog::cold_table(relation.oid()).relation, error);
        // PostgreSQL changes no statistics if it gets no rows.
        Sample::without_rows(relation.class().reltuples.into())
    });
    let sampled = sample.rows_of(relation);
    let count = sampled.len().min(wanted as usize);
    // SAFETY: the output pointers are valid, and `rows` has room for `wanted` tuples.
    unsafe {
        rows.copy_from_nonoverlapping(sampled.as_ptr(), count);
        (*total, *dead) = (sample.total, 0.0);
    }
    count as i32
}

/// Returns a sample of the foreign table's rows, which include the heap part unless that is a hot tier.
fn sample_and_analyze_real_table(foreign_table: Rel<'_>, wanted: usize) -> Result<Sample> {
    let id = foreign_table.oid();
    let real = Table::real_table_of(id).filter(|real| !table_changes::is_changing(*real));
    let has_extended = real.is_some_and(lock_extended_statistics);
    let cold = lake_sample::draw(foreign_table, &lake_sample::size(id)?, wanted)?;
    let Some(real) = real else { return Ok(cold) };
    Ok(catalog::with_relation(real, pg_sys::AccessShareLock, |table| {
        // SAFETY: a real table is stored like a heap, and ANALYZE keeps its snapshot and its memory until it ends.
        let heap_part = unsafe { Sample::of_heap(table, wanted) };
        let in_lake = cold.converted(foreign_table, table);
        if Table::of(real).is_some_and(|described| described.keeps_hot_rows()) {
            let visible = partitioned::visible_lake(real).map(|_| in_lake.clone()).unwrap_or_default();
            analyze_real_table(table, &in_lake, Some(&Sample::merge(vec![visible, heap_part], wanted)), has_extended);
            cold
        } else {
            let all = Sample::merge(vec![in_lake, heap_part], wanted);
            analyze_real_table(table, &all, None, has_extended);
            all.converted(table, foreign_table)
        }
    }))
}

/// Keeps DROP STATISTICS away if a table has extended statistics, and returns whether it has. Other tables do without
/// that lock, because it waits for VACUUM.
fn lock_extended_statistics(table: pg_sys::Oid) -> bool {
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| {
        let has_any = opened.has_extended_statistics();
        if has_any {
            locks::relation_in(table, pg_sys::ShareUpdateExclusiveLock);
        }
        has_any
    })
}

/// Stores the statistics for which the foreign table has no place. The lock on that table excludes other writers of them.
fn analyze_real_table(table: Rel<'_>, foreign_rows: &Sample, both_tiers: Option<&Sample>, has_extended: bool) {
    privilege::as_restricted_owner(table.class().relowner, || {
        // SAFETY: the current memory context outlives this function.
        let analysis = unsafe { Analysis::new(table, &[]) };
        analysis.store_expressions(foreign_rows);
        // The inherited statistics of a table with children are PostgreSQL's.
        if table.class().relhassubclass {
            return;
        }
        both_tiers.inspect(|sample| analysis.store_columns(sample));
        if has_extended {
            analysis.store_extended(foreign_rows);
        }
    });
    // Cached plans depend on the real table.
    table.invalidate();
}
