//! Finds the changes in a delta that conflict with another program's commit, because the row that they identify by file
//! and position no longer exists. `coldfront.set_aside_conflicts()` removes them.

use arrow_array::{cast::AsArray, types::Int64Type};
use coldfront_core::{frame::Scope, quote, sqlstate};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{
    bulk::write_list,
    layout::{self, FILE, INDEX_COLUMNS, NUMBER, OWN_COLUMNS, POSITION},
    stand_ins,
};
use crate::{
    convert::target::targets,
    engine::{query, row_batches::RowBatches},
    error::{Error, Result},
    pg::{
        handles::{OpenRel, RegisteredSnapshot, Snapshot},
        index, interrupts,
        scans::{HeapScan, KeyScan},
    },
};

/// Whether a snapshot sees any change to a row in a data file. Uses the partial index to avoid reading inserted rows.
pub fn are_possible(delta: pg_sys::Oid, snapshot: Snapshot<'_>) -> bool {
    let delta = OpenRel::table(delta, pg_sys::AccessShareLock);
    index::valid_unique(delta.get(), &INDEX_COLUMNS)
        .is_none_or(|index| KeyScan::untracked(delta.get(), Some(index), snapshot, &[]).next().is_some())
}

/// Returns the numbers of the changes whose rows are missing from `source`, a table expression in engine SQL. Changes
/// in `verified` are skipped, and those whose rows are found are added to it. No query runs if there is nothing to
/// verify.
pub fn find(
    delta: pg_sys::Oid,
    snapshot: Snapshot<'_>,
    source: &str,
    scope: Scope,
    verified: &mut RoaringTreemap,
) -> Result<RoaringTreemap> {
    let (mut sent, has_staged) = (RoaringTreemap::new(), write_list::rows(delta) > 0);
    let mut changes = {
        let delta = OpenRel::table(delta, pg_sys::AccessShareLock);
        let targets = targets(delta.get(), |attribute| attribute as usize <= OWN_COLUMNS)?;
        let is_bigint = |at: usize| delta.get().descriptor().attribute(at).atttypid == pg_sys::INT8OID;
        assert!(is_bigint(NUMBER) && is_bigint(POSITION), "a delta keeps the types of its columns");
        let mut changes = RowBatches::new(targets, false);
        let mut scan = HeapScan::untracked(delta.get(), snapshot);
        while let Some(slot) = scan.next() {
            interrupts::serve();
            slot.deform_all();
            if !layout::is_change(slot) {
                continue;
            }
            let (positions, file) = (layout::positions(slot), changes.targets()[FILE].value_in(slot));
            for position in positions.iter() {
                let number = positions.number_at(position, layout::number(slot));
                let is_skipped = verified.contains(number.unsigned_abs())
                    || (has_staged && write_list::is_staged(layout::row_at(slot, position)?))
                    || (stand_ins::exist() && stand_ins::include(layout::row_at(slot, position)?));
                if !is_skipped {
                    let values = [Some(number.into()), file, Some(position.into())];
                    // SAFETY: the target has checked the type of the file, and the others are bigints, like their targets.
                    unsafe { changes.add_values(|attribute| values[attribute as usize - 1]) }?;
                    sent.insert(number.unsigned_abs());
                }
            }
        }
        changes
    };
    if let Some(input) = changes.finish()? {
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

/// Fails if raw SQL has just removed a row that a change identifies. After its commit, the table could not be read.
pub fn refuse_raw_write(delta: pg_sys::Oid, source: &str, relation: &str) -> Result<()> {
    let snapshot = RegisteredSnapshot::latest();
    if !are_possible(delta, snapshot.get())
        || find(delta, snapshot.get(), source, Scope::Write, &mut RoaringTreemap::new())?.is_empty()
    {
        return Ok(());
    }
    Err(Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: raw SQL cannot change rows of {relation} that have undrained changes"),
        format!(
            "Run SELECT coldfront.drain({}) first, and run raw SQL in a statement of its own.",
            quote::literal(relation)
        ),
    ))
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
