//! Proves that the lake and the new heap together have exactly the rows of the table, before the exchange destroys those.
//!
//! The copy relies on its position, its block maps and its log, and any of them can be wrong. This module uses none of them. It
//! reads all three places again, and keeps a [sum](Sum) of the rows in each data file and in each block of both heaps. Those
//! sums can be computed in separate steps, because other sources say when one is outdated: the manifests for a file, and
//! PostgreSQL's WAL for a block. Under the exclusive lock, only the last few have to be computed again.
//!
//! The sums are bookkeeping too, but a wrong one can only make the comparison fail.

mod files;
mod heaps;
mod sums;

use pgrx::pg_sys::{self, Oid};

use self::{
    heaps::Effort,
    sums::{Step, Sum, Tally},
};
use super::relations::{self, HOT, SUMS, inconsistent};
use crate::{
    error::Result,
    pg::{
        handles::{OpenRel, Rel},
        xact, zone,
    },
};

/// Runs `f` on the stored tally, and stores its changes.
fn with_tally<T>(table: Oid, f: impl FnOnce(Step<'_>, &mut Tally) -> Result<T>) -> Result<T> {
    let opened = OpenRel::table(table, pg_sys::AccessShareLock);
    let (new_heap, sums) = (relations::open(HOT, table)?, relations::open(SUMS, table)?);
    xact::see_last_command();
    xact::with_newest_snapshot(|snapshot| {
        let step = Step { table: opened.get(), new_heap: new_heap.get(), sums: sums.get(), snapshot };
        let mut tally = Tally::take(step)?;
        // The hash of a range or an array of times is that of its text.
        let result = zone::in_utc(|| f(step, &mut tally))?;
        tally.store(step);
        Ok(result)
    })
}

/// Reads some of the data files that have no sum yet. Returns whether all have one.
pub fn sum_files(table: Oid, cutoff: &str) -> Result<bool> {
    with_tally(table, |step, tally| files::update(step, tally, cutoff))
}

/// Takes rows out of the sums of their files, so that those need not be read again. The caller has read and deleted them.
pub fn subtract_from_files(table: Oid, rows: impl Iterator<Item = (u64, u64)>) -> Result<()> {
    with_tally(table, |_, tally| {
        rows.for_each(|(id, hash)| files::subtract(tally, id, hash));
        Ok(())
    })
}

/// Reads some of the blocks whose sums are missing or outdated. Returns whether that leaves only the blocks which running
/// transactions have changed.
pub fn sum_heaps(table: Oid) -> Result<bool> {
    with_tally(table, |step, tally| heaps::update(step, tally, Effort::OneStep))
}

/// Compares the copies with the table, or returns false if too many sums are outdated. The caller has locked out all changes of
/// the three, and has called [`sum_files`] since it did so for the lake.
///
/// # Errors
/// XX001 if they differ.
pub fn compare(table: Oid, cutoff: &str) -> Result<bool> {
    with_tally(table, |step, tally| {
        let is_locked = |heap: Rel<'_>| heap.is_locked(pg_sys::AccessExclusiveLock);
        assert!(is_locked(step.table) && is_locked(step.new_heap), "the caller has locked both heaps");
        if tally.cutoff != cutoff || !heaps::update(step, tally, Effort::UnderLock)? || !tally.outdated.is_empty() {
            return Ok(false);
        }
        let ([original, hot], cold) = (tally.heaps, tally.files.values().copied().sum::<Sum>());
        if original == hot + cold {
            return Ok(true);
        }
        let why = match original.rows == hot.rows + cold.rows {
            true => "some rows have other values".to_owned(),
            false => {
                format!("it has {} cold and {} hot rows, and the table has {}", cold.rows, hot.rows, original.rows)
            }
        };
        Err(inconsistent(table, &why))
    })
}
