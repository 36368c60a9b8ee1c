//! Builds the indexes that statements may need when a pass, a compaction, an erasure or a load has given them new files.
//!
//! The engine knows the indexes through which cold rows were read, and PostgreSQL's statistics show those that were used for
//! the heap. Any other index is built only if that is cheap, if there is ample room, and until the statistics prove that nobody
//! uses it. Nothing fails for the sake of this work, because the first lookup builds what is missing.

use std::time::{Duration, Instant};

use coldfront_core::index::requests::{Build, Coverage};
use pgrx::pg_sys::{self, Oid};

use super::{IndexedTable, attempt, room};
use crate::{
    catalog::{file_stamp, offload, programs, registry, table::Table},
    engine::{session, write},
    error::Result,
    gucs,
    pg::{catalog, interrupts, locks, partition, privilege, statistics, syscache, user_code, xact},
    table::indexes::{
        coverage::{self, SMALL_ROWS, uncovered_rows},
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
    let preparation = Preparation::new(&table, wanted, None);
    let is_building = preparation.start_needed();
    preparation.start_others() || is_building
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
            after_load(table, rows, *began.get_or_insert_with(Instant::now), limit);
        }
    }
}

fn after_load(table: Oid, rows: u64, began: Instant, limit: Duration) {
    let Ok(Some(table)) = attempt(None, || user_code::refusing(|| IndexedTable::open(table))) else { return };
    let preparation = Preparation::new(&table, Wanted::Scanned, Some(rows));
    while preparation.start_needed() && began.elapsed() < limit {
        interrupts::wait_latch(POLL_MS.max(began.elapsed().as_millis() as i64 / 16));
        interrupts::serve();
    }
    preparation.start_others();
}

/// What the statistics say about an index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Scanned,
    Unknown,
    Unused,
}

struct Preparation<'a> {
    table: &'a IndexedTable,
    wanted: Wanted,
    /// The rows that the transaction has added, if it is committing.
    loaded_rows: Option<u64>,
    /// The unique indexes come first, because writers need them.
    indexes: Vec<(Oid, Usage)>,
}

impl<'a> Preparation<'a> {
    fn new(table: &'a IndexedTable, wanted: Wanted, loaded_rows: Option<u64>) -> Self {
        let all = catalog::with_relation(table.lake.table, pg_sys::NoLock, |opened| opened.indexes());
        let is_valid =
            |index: &Oid| syscache::read(*index, |form: &pg_sys::FormData_pg_index| form.indisvalid) == Some(true);
        let valid = all.into_iter().filter(|index| gucs::indexes::have_space() && is_valid(index));
        let mut all: Vec<_> = valid.filter_map(|index| table.first_variant(index)).collect();
        all.sort_by_key(|index| !index.definition.is_unique);
        let classify = |index: &ColdIndex| match wanted {
            Wanted::All => Some((index.oid, Usage::Scanned)),
            _ => Some((index.oid, attempt(None, || Ok(usage_of(index.oid))).ok()?)),
        };
        Self { table, wanted, loaded_rows, indexes: all.into_iter().filter_map(classify).collect() }
    }

    fn is_key(&self, index: &ColdIndex) -> bool {
        self.wanted == Wanted::ScannedOrUnique && index.definition.is_unique
    }

    /// With `is_optional`, the keys are many and nothing is known to need them, so only a worker may compute them.
    fn cover(&self, index: &ColdIndex, build: Build, is_optional: bool) -> Result<Coverage> {
        let (lake, is_commit) = (&self.table.lake, self.loaded_rows.is_some());
        // Only the job of a standby may run before the engine has started.
        if self.wanted != Wanted::All && !is_commit {
            session::ensure_connected_within(0)?;
        }
        // A function that hangs or ends its session must not stop work that would not otherwise have called it. During a
        // commit, no code of a user may run any more.
        let needs_worker = is_commit || is_optional || (self.wanted == Wanted::Scanned && has_user_objects(index));
        match needs_worker && build != Build::No {
            true => coverage::cover_by_worker(lake, index, build, is_commit),
            false => coverage::cover(lake, index, build),
        }
    }

    /// Starts the builds for scans and key checks, and returns whether one is running.
    fn start_needed(&self) -> bool {
        let is_building = |(index, usage): &&(Oid, Usage)| {
            attempt(None, || self.start_one(*index, *usage == Usage::Scanned)) == Ok(true)
        };
        self.indexes.iter().filter(is_building).count() > 0
    }

    /// The statistics do not tell which variants of an index its scans would need, so all are built unless the engine knows.
    fn start_one(&self, index: Oid, is_scanned: bool) -> Result<bool> {
        let variants = || self.table.variants(index).filter(|it| is_scanned || it.definition.is_unique);
        let found: Vec<_> = variants().map(|it| self.cover(it, Build::Resume, false)).collect::<Result<_>>()?;
        let (is_new, mut is_building) = (found.iter().all(|it| it.last_used.is_none()), false);
        for (variant, found) in variants().zip(found) {
            is_building |= match (is_scanned && (is_new || found.last_used.is_some())) || self.is_key(variant) {
                true => self.cover(variant, Build::Start, false)?.is_building,
                false => found.is_building,
            };
        }
        Ok(is_building)
    }

    /// Starts the builds that nothing is known to need, and returns whether one is running. The engine would evict other
    /// indexes for them, so they get only the room that is spare.
    ///
    /// An unused index gets no more runs, because their times would count as uses after a restart.
    fn start_others(&self) -> bool {
        let is_other = |index: &ColdIndex, usage: Usage| usage == Usage::Unknown && !self.is_key(index);
        let variants =
            || self.indexes.iter().flat_map(|(oid, usage)| self.table.variants(*oid).map(move |it| (it, *usage)));
        if !variants().any(|(index, usage)| is_other(index, usage)) {
            return false;
        }
        let (mut others, mut promised_bytes) = (Vec::new(), 0);
        for (index, usage) in variants().filter(|(it, usage)| *usage != Usage::Unused || it.definition.is_unique) {
            let Ok(found) = attempt(None, || self.cover(index, Build::No, false)) else { continue };
            let bytes = room::estimate(&index.definition, uncovered_rows(&found));
            promised_bytes += found.last_used.map_or(0, |_| bytes);
            let is_optional = index.computed.is_some() && found.rows > SMALL_ROWS;
            let is_left_out = is_optional && self.wanted == Wanted::ScannedOrUnique;
            if is_other(index, usage) && !is_left_out && bytes > 0 {
                others.push((index, found, bytes, is_optional));
            }
        }
        others.sort_by_key(|(index, ..)| index.computed.is_some());
        let mut spare = if others.is_empty() { None } else { room::spare_bytes().checked_sub(promised_bytes) };
        let mut is_building = false;
        for (index, found, bytes, is_optional) in others {
            let build = match spare {
                // Only the first build counts as a use, so an index that nobody turns out to use expires.
                Some(_) if found.last_used.is_some() => Build::Resume,
                Some(rest)
                    if bytes <= rest && attempt(None, || Ok(self.is_worth_a_guess(index, &found))) == Ok(true) =>
                {
                    spare = Some(rest - bytes);
                    Build::Start
                }
                _ => {
                    is_building |= found.is_building;
                    continue;
                }
            };
            is_building |= attempt(None, || self.cover(index, build, is_optional)).is_ok_and(|it| it.is_building);
        }
        is_building
    }

    /// A lookup indexes a small table itself. Most of the rows must be on this machine, or just have been written, so that
    /// little work on a restored table does not download all of it.
    fn is_worth_a_guess(&self, index: &ColdIndex, found: &Coverage) -> bool {
        let has_no_bucket = privilege::as_bootstrap_superuser(offload::buckets).is_empty();
        let is_local = |url: &str| has_no_bucket && (url.starts_with('/') || url.starts_with("file:"));
        let is_new = |url: &str| file_stamp::writer(url).is_some_and(programs::has_begun_since_declaration);
        let at_hand = found.uncovered.iter().filter(|(url, _)| is_local(url) || is_new(url));
        let rows = at_hand.map(|(_, rows)| rows).sum::<u64>().max(self.loaded_rows.unwrap_or(0));
        // A first pass has written all rows of a hidden lake, even if it was interrupted.
        let is_cheap = self.table.lake.is_hidden || 2 * rows > uncovered_rows(found);
        is_cheap && found.rows > SMALL_ROWS && !has_user_objects(index)
    }
}

fn has_user_objects(index: &ColdIndex) -> bool {
    index.computed.as_ref().is_some_and(|it| it.expressions.has_user_objects())
}

fn usage_of(index: Oid) -> Usage {
    let (root, since) = (root_of(index), xact::now() - USE_LASTS_US);
    let is_watched = statistics::watch_index(root).is_some_and(|time| time <= since);
    match was_scanned(root, since) {
        true => Usage::Scanned,
        false if is_watched => Usage::Unused,
        false => Usage::Unknown,
    }
}

/// Statements that have used the index of one partition will use that of any other.
fn root_of(index: Oid) -> Oid {
    partition::parent(index).map_or(index, root_of)
}

fn was_scanned(index: Oid, since: pg_sys::TimestampTz) -> bool {
    statistics::was_scanned_since(index, since)
        || partition::children(index).into_iter().any(|child| was_scanned(child, since))
}
