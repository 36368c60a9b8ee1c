//! ANALYZE of a cold table. The engine draws the sample, and PostgreSQL computes the statistics.

use arrow_array::RecordBatch;
use coldfront_core::frame::Scope;
use pgrx::{pg_guard, pg_sys};

use super::outputs;
use crate::{
    delta,
    engine::{query, session},
    error::{OrRaise, Result},
    pg::catalog,
    scan::batch::{self, Batch},
};

/// Converts a row count to the page count that PostgreSQL expects.
const ROWS_PER_PAGE: f64 = 100.0;
/// The sample is drawn from at most this many times its size. With the default target, that is about 50 row groups.
const ROWS_PER_SAMPLED_ROW: u64 = 400;

#[pg_guard]
pub unsafe extern "C-unwind" fn analyze(
    relation: pg_sys::Relation,
    function: *mut pg_sys::AcquireSampleRowsFunc,
    pages: *mut pg_sys::BlockNumber,
) -> bool {
    // SAFETY: PostgreSQL passes an open relation and valid out-pointers.
    unsafe {
        *function = Some(sample);
        *pages = (rows_of((*relation).rd_id).or_raise() / ROWS_PER_PAGE) as pg_sys::BlockNumber + 1;
    }
    true
}

fn rows_of(relation: pg_sys::Oid) -> Result<f64> {
    session::ensure_connected()?;
    let stats = session::with(|s| s.table_stats(&catalog::cold_table(relation).table, true))?;
    Ok(stats.rows as f64 + delta::of(relation).map_or(0.0, delta::rows))
}

#[pg_guard]
unsafe extern "C-unwind" fn sample(
    relation: pg_sys::Relation,
    _level: i32,
    rows: *mut pg_sys::HeapTuple,
    wanted: i32,
    total: *mut f64,
    dead: *mut f64,
) -> i32 {
    // SAFETY: PostgreSQL passes an open relation and valid output pointers, and `rows` has room for `wanted` tuples.
    unsafe {
        let id = (*relation).rd_id;
        (*total, *dead) = (rows_of(id).or_raise(), 0.0);
        let outputs = outputs::all_columns(relation, id).or_raise();
        let table = catalog::cold_table(id).table;
        let sql =
            format!("{} FROM {table} USING SAMPLE reservoir({wanted} ROWS)", outputs::select_list(&outputs, false));
        let mut found = 0;
        let mut keep = |arrived: &RecordBatch| {
            let batch = batch::convert(&outputs, false, arrived)?;
            for row in 0..batch.rows.min((wanted - found) as usize) {
                *rows.add(found as usize) = tuple(&batch, row, (*relation).rd_att);
                found += 1;
            }
            Ok(found < wanted)
        };
        // Only the write transaction knows a table or a column that has not been committed yet.
        let scope = if session::with(|s| s.txn.changes_of(&table)) > 0 { Scope::Write } else { Scope::Read(0) };
        query::scan_sample(&sql, scope, wanted as u64 * ROWS_PER_SAMPLED_ROW, &mut keep).or_raise();
        found
    }
}

/// # Safety
/// The descriptor is that of the relation whose columns the batch has.
unsafe fn tuple(batch: &Batch, row: usize, descriptor: pg_sys::TupleDesc) -> pg_sys::HeapTuple {
    // SAFETY: both arrays have one entry for each attribute, and the tuple copies the values.
    unsafe {
        let attributes = (*descriptor).natts as usize;
        let (mut values, mut nulls) = (vec![pg_sys::Datum::null(); attributes], vec![true; attributes]);
        batch.fill(row, &mut values, &mut nulls);
        pg_sys::heap_form_tuple(descriptor, values.as_mut_ptr(), nulls.as_mut_ptr())
    }
}
