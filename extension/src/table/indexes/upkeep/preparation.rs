//! Builds the indexes that statements may need when a pass, a compaction, an erasure or a load has given them new files.
//!
//! The engine knows the indexes through which cold rows were read, and PostgreSQL's statistics show those that were used for
//! the heap. Tiering is meant to save space, so any other index stays unbuilt if the statistics prove that nobody uses it, or
//! if a lookup would index all cold rows itself. Nothing fails for the sake of this work, because the first lookup builds what
//! is missing.

use std::time::{Duration, Instant};

use coldfront_core::index::requests::{Build, Coverage};
use pgrx::pg_sys::{self, Oid};

use super::{IndexedTable, attempt};
use crate::{
    catalog::{programs, registry, table::Table},
    engine::{session, write},
    error::Result,
    gucs,
    pg::{catalog, interrupts, locks, partition, statistics, syscache, user_code, xact},
    table::indexes::{
        coverage::{self, SMALL_ROWS},
        description::ColdIndex,
    },
};

/// The engine keeps the files of an unused index for as long.
const USE_LASTS_US: i64 = 30 * 24 * 3600 * 1_000_000;
/// COMMIT waits for the builds about as long as it has taken to write the rows, within these bounds for all its tables. It
/// still has its locks, so other writers may be waiting too. It cannot wait later, when an error would end the server.
const WAIT_MIN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(3);
const WAIT_US_PER_ROW: u64 = 3;
const POLL_MS: i64 = 10;

/// Which indexes are built even if the engine has seen no use of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// Those that were scanned, or may have been.
    Scanned,
    /// Key checks are no scans, and need each unique index. The caller may wait without a limit, so this leaves out the
    /// computed keys of other large indexes without a recorded scan.
    ScannedOrUnique,
    /// A standby cannot tell which indexes its primary uses.
    All,
}

/// Starts the builds for the table of which this is any part, and returns whether one is still running.
pub fn start(part: Oid, wanted: Wanted) -> bool {
    let Some(table) = Table::find(part).and_then(|it| it.real_table) else { return false };
    let Ok(Some(table)) = attempt(None, || IndexedTable::open(table)) else { return false };
    // Only the job of a standby may run before the engine has started.
    let waits_for_engine = wanted == Wanted::All;
    start_each(&table, wanted, &|index, build, is_optional| {
        if !waits_for_engine {
            session::ensure_connected_within(0)?;
        }
        // A function that hangs or ends its session must not stop work that would not otherwise have called it.
        let has_user_objects = index.computed.as_ref().is_some_and(|it| it.expressions.has_user_objects());
        match is_optional || (wanted == Wanted::Scanned && has_user_objects) {
            true => coverage::cover_by_worker(&table.lake, index, build, false),
            false => coverage::cover(&table.lake, index, build),
        }
    })
}

/// Indexes the rows that the transaction has added to the lake, if they are too many to leave to a lookup. The archiver
/// does that once for all the steps of a pass.
pub fn before_commit() {
    let mut began = None;
    let loads = write::take_added_rows().into_iter().filter(|(_, rows)| *rows > SMALL_ROWS && !programs::is_archiver());
    for (name, rows) in loads.map(|(table, rows)| (table.to_string(), rows)) {
        xact::see_last_command();
        let described = registry::entry(|entry| entry.iceberg_table == name).and_then(|it| Table::find(it.cold()));
        if let Some(table) = described.and_then(|it| it.real_table).filter(|it| locks::try_relation_to_read(*it)) {
            // No client waits for a background drain, but the other tables do.
            let limit = match xact::is_background_worker() {
                true => Duration::ZERO,
                false => WAIT_MAX.min(WAIT_MIN + Duration::from_micros(rows * WAIT_US_PER_ROW)),
            };
            after_load(table, *began.get_or_insert_with(Instant::now), limit);
        }
    }
}

/// No code of a user may run any more, so computed keys are left to a worker.
fn after_load(table: Oid, began: Instant, limit: Duration) {
    let Ok(Some(table)) = attempt(None, || user_code::refusing(|| IndexedTable::open(table))) else { return };
    while start_each(&table, Wanted::Scanned, &|index, build, _| {
        coverage::cover_by_worker(&table.lake, index, build, true)
    }) && began.elapsed() < limit
    {
        interrupts::wait_latch(POLL_MS.max(began.elapsed().as_millis() as i64 / 16));
        interrupts::serve();
    }
}

/// The last argument says that the keys are many, and that nothing is known to need them. Only a worker may compute those.
type Cover<'a> = &'a dyn Fn(&ColdIndex, Build, bool) -> Result<Coverage>;

/// Returns whether a build is running. The unique indexes come first, because writers need them.
fn start_each(table: &IndexedTable, wanted: Wanted, cover: Cover) -> bool {
    if !gucs::indexes::have_space() {
        return false;
    }
    let all = catalog::with_relation(table.lake.table, pg_sys::NoLock, |opened| opened.indexes());
    let is_valid =
        |index: &Oid| syscache::read(*index, |form: &pg_sys::FormData_pg_index| form.indisvalid) == Some(true);
    let mut all: Vec<_> = all.into_iter().filter(is_valid).filter_map(|index| table.first_variant(index)).collect();
    all.sort_by_key(|index| !index.definition.is_unique);
    let is_building = |index: &&ColdIndex| attempt(None, || start_one(table, index, wanted, cover)) == Ok(true);
    all.into_iter().filter(is_building).count() > 0
}

/// The statistics do not tell which variants of an index its scans would need, so all are built unless the engine knows.
fn start_one(table: &IndexedTable, first: &ColdIndex, wanted: Wanted, cover: Cover) -> Result<bool> {
    let (root, since) = (root_of(first.oid), xact::now() - USE_LASTS_US);
    let is_scanned = wanted == Wanted::All || was_scanned(root, since);
    let is_watched = wanted != Wanted::All && statistics::watch_index(root).is_some_and(|time| time <= since);
    let is_key = |it: &ColdIndex| wanted == Wanted::ScannedOrUnique && it.definition.is_unique;
    let may_wait = |it: &ColdIndex| !is_scanned && !is_key(it) && it.computed.is_some();
    let is_large = table.variants(first.oid).any(may_wait) && cover(first, Build::No, false)?.rows > SMALL_ROWS;
    let is_optional = |it: &ColdIndex| is_large && may_wait(it);
    let cover = |it: &ColdIndex, build| cover(it, build, is_optional(it));
    let variants = || table.variants(first.oid).filter(|it| wanted != Wanted::ScannedOrUnique || !is_optional(it));
    let found: Vec<_> = variants().map(|it| cover(it, Build::Resume)).collect::<Result<_>>()?;
    let (is_new, mut is_building) = (found.iter().all(|it| it.last_used.is_none()), false);
    for (variant, found) in variants().zip(found) {
        let is_wanted = match is_scanned {
            true => is_new || found.last_used.is_some(),
            // Only the first build counts as a use, so an index that nobody turns out to use expires.
            false => !is_watched && found.rows > SMALL_ROWS && found.last_used.is_none(),
        };
        is_building |= match is_wanted || is_key(variant) {
            true => cover(variant, Build::Start)?.is_building,
            false => found.is_building,
        };
    }
    Ok(is_building)
}

/// Statements that have used the index of one partition will use that of any other.
fn root_of(index: Oid) -> Oid {
    partition::parent(index).map_or(index, root_of)
}

fn was_scanned(index: Oid, since: pg_sys::TimestampTz) -> bool {
    statistics::was_scanned_since(index, since)
        || partition::children(index).into_iter().any(|child| was_scanned(child, since))
}
