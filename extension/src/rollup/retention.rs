//! Freezes the buckets whose rows are about to expire. Retention spares the rows of a bucket until all of it has expired.

use std::rc::Rc;

use coldfront_core::ranges::{HIGHEST, LOWEST, Ranges};
use pgrx::pg_sys::Oid;

use super::{
    log,
    pending::{self, Target},
    refresh,
    registry::{self, Rollup},
    sql,
};
use crate::{error::Result, pg::catalog};

fn start(ranges: &Ranges) -> i64 {
    ranges.iter().next().map_or(LOWEST, |(low, _)| low)
}

/// Returns each rollup by this column, and its first bucket that has not expired. `expiry` counts from 1970.
fn rollups(table: Oid, column: &str, expiry: i64) -> Vec<(Rc<Rollup>, i64)> {
    // Coarser rollups read a stored table through its view, whose columns have the same numbers.
    let sources = [Some(table), registry::entry(|finer| finer.stored == table).map(|finer| finer.view)];
    let first_kept = |rollup: &Rc<Rollup>| {
        let bucket = &rollup.definition.bucket;
        (sources.contains(&Some(rollup.definition.source)) && catalog::column_name(table, bucket.column) == column)
            .then(|| (rollup.clone(), start(&bucket.of_times(&Ranges::of((bucket.input.of_lake(expiry), HIGHEST))))))
    };
    registry::all().iter().filter_map(first_kept).collect()
}

/// Returns the lowest time that a rollup still needs, or `None` if there is no such rollup.
pub fn first_needed(table: Oid, column: &str, expiry: i64) -> Option<String> {
    let needed = rollups(table, column, expiry).into_iter().map(|(rollup, kept)| {
        let bucket = &rollup.definition.bucket;
        (start(&bucket.times_of(&Ranges::of((kept, HIGHEST)))), bucket.input)
    });
    needed.min_by_key(|(time, _)| *time).and_then(|(time, ty)| ty.text(time.max(ty.ordinary().0)))
}

/// Runs in the transaction that removes the rows.
pub fn freeze(table: Oid, column: &str, expiry: i64) -> Result<()> {
    for (rollup, kept) in rollups(table, column, expiry) {
        let frozen_below = log::at_present(|| log::frozen_below(rollup.view)).unwrap_or(LOWEST);
        if frozen_below >= kept {
            continue;
        }
        let mut next = Some(kept - 1);
        while let Some(highest) = next {
            next = refresh::step_without_repairs(rollup.view, highest)?;
        }
        sql::run_privileged(include_str!("../../sql/query/rollup_freeze.sql"), &[rollup.view.into(), kept.into()]);
        // The rollups on this one may have stored a concurrent change that is ignored from now on.
        pending::note(Target::Stored(rollup.view), (frozen_below, kept - 1));
    }
    Ok(())
}
