//! Finds the changes in a delta that conflict with another program's commit, because the row that they identify by file
//! and position no longer exists. `coldfront.set_aside_conflicts()` removes them.

use arrow_array::{cast::AsArray, types::Int64Type};
use coldfront_core::{frame::Scope, quote, sqlstate};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{
    bulk::write_list,
    layout::{self, INDEX_COLUMNS, OWN_COLUMNS},
    stand_ins,
};
use crate::{
    convert::target::targets,
    engine::{query, row_batches::RowBatches},
    error::{Error, Result},
    pg::{index, interrupts, predicate},
};

/// Whether a snapshot sees any change to a row in a data file. Uses the partial index to avoid reading inserted rows.
///
/// # Safety
/// `snapshot` is registered.
pub unsafe fn are_possible(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> bool {
    // SAFETY: the delta is open while it is scanned, and the scan has no keys.
    unsafe {
        let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let found = index::valid_unique(delta, &INDEX_COLUMNS).is_none_or(|index| {
            let scan =
                pg_sys::systable_beginscan(delta, index, true, predicate::untracked(snapshot), 0, std::ptr::null_mut());
            let found = predicate::next_tuple(scan, snapshot).is_some();
            pg_sys::systable_endscan(scan);
            found
        });
        pg_sys::table_close(delta, pg_sys::NoLock as i32);
        found
    }
}

/// Returns the numbers of the changes whose rows are missing from `source`, a table expression in engine SQL. Changes
/// in `verified` are skipped, and those whose rows are found are added to it. No query runs if there is nothing to
/// verify.
///
/// # Safety
/// `snapshot` is registered.
pub unsafe fn find(
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
    source: &str,
    scope: Scope,
    verified: &mut RoaringTreemap,
) -> Result<RoaringTreemap> {
    let (mut sent, has_staged) = (RoaringTreemap::new(), write_list::rows(delta) > 0);
    // SAFETY: the delta is open while it is read, and its first column is a bigint that is never NULL.
    let input = unsafe {
        let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let mut changes = RowBatches::new(targets(delta, |attribute| attribute as usize <= OWN_COLUMNS)?, false);
        let scan = pg_sys::table_beginscan(delta, predicate::untracked(snapshot), 0, std::ptr::null_mut());
        let slot = pg_sys::table_slot_create(delta, std::ptr::null_mut());
        while predicate::next_row(scan, snapshot, slot) {
            interrupts::serve();
            pg_sys::slot_getsomeattrs_int(slot, OWN_COLUMNS as i32);
            let number = ((*(*slot).tts_values).value() as i64).unsigned_abs();
            if !layout::is_change(slot) || verified.contains(number) {
                continue;
            }
            let is_own_row = (has_staged && write_list::is_staged(layout::replaced_row(slot)?))
                || (stand_ins::exist() && stand_ins::include(layout::replaced_row(slot)?));
            if !is_own_row {
                changes.add(slot)?;
                sent.insert(number);
            }
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::table_endscan(scan);
        pg_sys::table_close(delta, pg_sys::NoLock as i32);
        changes.finish()?
    };
    if let Some(input) = input {
        let sql = format!(
            "SELECT g.c0 FROM (SELECT filename, file_row_number FROM {source}) AS t \
             JOIN coldfront_input({input}) AS g ON t.file_row_number = g.c2 AND t.filename = g.c1"
        );
        query::scan(&sql, scope, &mut |batch| {
            verified.extend(batch.column(0).as_primitive::<Int64Type>().values().iter().map(|n| n.unsigned_abs()));
            Ok(true)
        })?;
    }
    Ok(sent - &*verified)
}

/// The error of a statement that finds `count` conflicts.
pub fn error(relation: &str, count: u64) -> Error {
    Error::Refused {
        sqlstate: sqlstate::NOT_IN_PREREQUISITE_STATE,
        message: format!(
            "coldfront: undrained changes of {relation} conflict with another program's commit to its Iceberg table"
        ),
        detail: Some(format!(
            "The commit rewrote, updated or deleted {count} of the rows that were changed in PostgreSQL."
        )),
        hint: Some(format!(
            "Roll the Iceberg table back to the snapshot before that commit, or move the conflicting changes to a separate table \
             with SELECT coldfront.set_aside_conflicts({}).",
            quote::literal(relation)
        )),
    }
}
