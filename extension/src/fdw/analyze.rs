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
    pg::{analysis::Analysis, catalog, config, privilege, sample::Sample},
};

/// Converts a row count to the page count that PostgreSQL expects.
const ROWS_PER_PAGE: f64 = 100.0;

thread_local! {
    static TOLERATES_FAILURES: Cell<bool> = const { Cell::new(false) };
}

/// Runs an ANALYZE that keeps the former statistics, with a warning, if it cannot read the lake.
pub fn tolerating_failures(analyze: impl FnOnce()) {
    // SAFETY: the variable lives as long as the process, and no reference to its value exists.
    unsafe { config::with_value(TOLERATES_FAILURES.with(Cell::as_ptr), true, analyze) }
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
        *pages = (catalog::analyzed_rows((*relation).rd_id) / ROWS_PER_PAGE) as pg_sys::BlockNumber + 1;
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
    // SAFETY: PostgreSQL passes an open relation and valid output pointers, and `rows` has room for `wanted` tuples.
    unsafe {
        let sample = sample_and_analyze_real_table(relation, wanted as usize).unwrap_or_else(|error| {
            report_failure(&catalog::cold_table((*relation).rd_id).relation, error);
            // PostgreSQL changes no statistics if it gets no rows.
            Sample { rows: Vec::new(), total: (*(*relation).rd_rel).reltuples.into() }
        });
        let count = sample.rows.len().min(wanted as usize);
        rows.copy_from_nonoverlapping(sample.rows.as_ptr(), count);
        (*total, *dead) = (sample.total, 0.0);
        count as i32
    }
}

/// Returns a sample of the foreign table's rows, which include the heap part unless that is a hot tier.
unsafe fn sample_and_analyze_real_table(foreign_table: Relation, wanted: usize) -> Result<Sample> {
    // SAFETY: both tables are open, and each sample is converted before it is used with the other table.
    unsafe {
        let id = (*foreign_table).rd_id;
        let real = Table::real_table_of(id).filter(|real| !table_changes::is_changing(*real));
        let has_extended = real.is_some_and(lock_extended_statistics);
        let cold = lake_sample::draw(foreign_table, &lake_sample::size(id)?, wanted)?;
        let Some(real) = real else { return Ok(cold) };
        Ok(catalog::with_relation(real, pg_sys::AccessShareLock, |table| {
            let (heap_part, in_lake) = (Sample::of_heap(table, wanted), cold.converted(foreign_table, table));
            if Table::of(real).is_some_and(|described| described.keeps_hot_rows()) {
                let visible = partitioned::visible_lake(real).map(|_| in_lake.clone()).unwrap_or_default();
                analyze_real_table(
                    table,
                    &in_lake,
                    Some(&Sample::merge(vec![visible, heap_part], wanted)),
                    has_extended,
                );
                cold
            } else {
                let all = Sample::merge(vec![in_lake, heap_part], wanted);
                analyze_real_table(table, &all, None, has_extended);
                all.converted(table, foreign_table)
            }
        }))
    }
}

/// Keeps DROP STATISTICS away if a table has extended statistics, and returns whether it has. Other tables do without
/// that lock, because it waits for VACUUM.
fn lock_extended_statistics(table: pg_sys::Oid) -> bool {
    // SAFETY: the table is open while its list is read.
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| unsafe {
        let has_any = !pg_sys::RelationGetStatExtList(opened).is_null();
        if has_any {
            pg_sys::LockRelationOid(table, pg_sys::ShareUpdateExclusiveLock as i32);
        }
        has_any
    })
}

/// Stores the statistics for which the foreign table has no place. The lock on that table excludes other writers of them.
unsafe fn analyze_real_table(table: Relation, foreign_rows: &Sample, both_tiers: Option<&Sample>, has_extended: bool) {
    // SAFETY: the table is open, and both samples have its row type.
    unsafe {
        privilege::as_restricted_owner((*(*table).rd_rel).relowner, || {
            let analysis = Analysis::new(table, &[]);
            analysis.store_expressions(foreign_rows);
            // The inherited statistics of a table with children are PostgreSQL's.
            if (*(*table).rd_rel).relhassubclass {
                return;
            }
            both_tiers.inspect(|sample| analysis.store_columns(sample));
            if has_extended {
                analysis.store_extended(foreign_rows);
            }
        });
        // Cached plans depend on the real table.
        pg_sys::CacheInvalidateRelcache(table);
    }
}
