//! The changes of the running transaction, which stay in memory until COMMIT logs them.
//!
//! A rollback to a savepoint keeps them, because too many are harmless.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use coldfront_core::ranges::{Outline, Range, Ranges};
use pgrx::pg_sys::{self, Oid};

use super::{
    log,
    registry::{self, Rollup},
};
use crate::pg::{inval, locks, xact};

/// What a key means, by the view of a rollup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A time in the table that the rollup reads.
    Source(Oid),
    /// A bucket of the rollup.
    Stored(Oid),
}

impl Target {
    /// Returns the target whose keys the rollup at a position of a chain reads. The position may follow the last one.
    pub fn at(chain: &[Rc<Rollup>], level: usize) -> Self {
        level.checked_sub(1).map_or(Self::Source(chain[0].view), |below| Self::Stored(chain[below].view))
    }

    /// Returns the form in which a trigger names the target.
    pub fn number(self) -> i64 {
        match self {
            Self::Source(view) => view.to_u32().into(),
            Self::Stored(view) => -i64::from(view.to_u32()),
        }
    }

    pub fn of_number(number: i64) -> Self {
        let view = Oid::from(number.unsigned_abs() as u32);
        if number < 0 { Self::Stored(view) } else { Self::Source(view) }
    }
}

/// Buckets that the log is known to have.
#[derive(Default)]
struct Logged {
    /// The value of [`inval::changes`], which a refresh increases.
    at: u64,
    buckets: Ranges,
    /// The number of commits that may miss their buckets here before the log is read again.
    misses_left: usize,
}

/// Reading this many rows of the log costs about as much as writing one.
const READS_PER_WRITE: usize = 16;

thread_local! {
    static PENDING: RefCell<Vec<(Target, Outline)>> = const { RefCell::new(Vec::new()) };
    static LOGGED: RefCell<HashMap<Oid, Logged>> = RefCell::default();
}

pub fn note(target: Target, keys: Range) {
    PENDING.with_borrow_mut(|all| {
        let at = all.iter().position(|(other, _)| *other == target).unwrap_or_else(|| {
            all.push((target, Outline::default()));
            all.len() - 1
        });
        all[at].1.add(keys);
    });
}

/// Runs `f`, whose changes of a target do not count.
pub fn ignoring(target: Target, f: impl FnOnce()) {
    let before = PENDING.with_borrow(|all| all.iter().find(|(other, _)| *other == target).cloned());
    f();
    PENDING.with_borrow_mut(|all| {
        all.retain(|(other, _)| *other != target);
        all.extend(before);
    });
}

/// Returns the buckets of a chain's last rollup that the transaction has changed.
pub fn buckets(chain: &[Rc<Rollup>]) -> Ranges {
    let mut buckets = Ranges::default();
    for level in 0..=chain.len() {
        let target = Target::at(chain, level);
        if let Some((_, keys)) = PENDING.with_borrow(|all| all.iter().find(|(other, _)| *other == target).cloned()) {
            buckets.extend(registry::buckets(&chain[level..], keys.ranges()).iter());
        }
    }
    buckets
}

pub fn forget() {
    PENDING.with_borrow_mut(Vec::clear);
}

/// Logs the buckets of a transaction that is about to end.
pub fn flush(is_prepared: bool) {
    if PENDING.with_borrow(Vec::is_empty) || xact::is_on_standby() {
        return;
    }
    // This makes the commit joint, so that the lake never has rows whose log PostgreSQL lacks.
    xact::current_id();
    for chain in registry::chains() {
        let (view, mut changed) = (registry::last(&chain).view, buckets(&chain));
        // A prepared transaction would block refreshes, and SERIALIZABLE finds its conflicts through the new row.
        if !changed.is_empty() && !is_prepared && !xact::is_serializable() && exclude_refresh(view) {
            changed = unlogged(view, &changed);
        }
        if !changed.is_empty() {
            log::at_present(|| log::add(view, &changed, xact::now()));
        }
    }
}

/// Makes the next refresh wait for this commit, and returns false if one is running.
fn exclude_refresh(view: Oid) -> bool {
    // A new lock also processes the invalidation of the previous refresh.
    locks::try_relation_in(view, pg_sys::RowShareLock)
}

fn unlogged(view: Oid, changed: &Ranges) -> Ranges {
    let at = inval::changes();
    let mut logged = LOGGED.with_borrow_mut(|all| all.remove(&view)).filter(|it| it.at == at).unwrap_or_default();
    if changed.iter().any(|range| !logged.buckets.covers(range)) {
        logged = match logged.misses_left.checked_sub(1) {
            Some(misses_left) => Logged { misses_left, ..logged },
            None => {
                let changes = log::at_present(|| log::changes(view));
                Logged { at, buckets: log::buckets_of(&changes), misses_left: changes.len() / READS_PER_WRITE }
            }
        };
    }
    let missing = changed.iter().filter(|range| !logged.buckets.covers(*range)).collect();
    LOGGED.with_borrow_mut(|all| all.insert(view, logged));
    missing
}
