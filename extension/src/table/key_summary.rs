//! What a process knows about the keys in the lake, which lets most new keys pass without a query.
//!
//! A key is absent if its first column is above the greatest value, or if a Bloom filter lacks it. The filter is built once
//! the queries that it would have saved have cost as much. Both may cover keys that no longer exist, so they only grow.
//!
//! The filter reads each data file once, and a rollback can undo the deletion of any row. It therefore has the keys of
//! deleted rows too. The greatest value needs no such care, because it is looked for in all files after each change.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use arrow_array::{cast::AsArray, types::Int64Type};
use coldfront_core::{key_filter::KeyFilter, quote};
use pgrx::pg_sys::{self, Datum};

use super::{
    index_key::Key,
    lake::Lake,
    lake_queries::{self, Rows, columns, scan},
    shared_filter,
};
use crate::{
    catalog::{embedded, lake_state, lake_summary::Greatest},
    error::Result,
    fdw,
    pg::{catalog, compat, locks, memory::in_temporary_context, xact},
    scan::batch,
};

/// About this many keys are added to a filter in a microsecond.
const KEYS_PER_US: u64 = 10;
/// A few keys that arrive out of order do not justify a filter, so one is considered only after this many misses.
const MISSES_PER_DECISION: u64 = 16;
/// A commit of another program to a REST catalog is noticed after this time.
const REST_REFRESH_US: i64 = 1_000_000;

/// A fingerprint of the newest state of an Iceberg table, as this transaction sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LakeState(u64);

thread_local! {
    static SUMMARIES: RefCell<HashMap<pg_sys::Oid, Summary>> = RefCell::default();
    /// Counts the ends of transactions and the aborts of subtransactions.
    static ROLLBACKS: Cell<u64> = const { Cell::new(0) };
    /// The last committed state that was looked up: its foreign table, the number of completed transactions, and its hash.
    static COMMITTED: Cell<(pg_sys::Oid, u64, u64)> = const { Cell::new((pg_sys::InvalidOid, 0, 0)) };
}

pub fn transaction_changed() {
    ROLLBACKS.set(ROLLBACKS.get() + 1);
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl LakeState {
    pub const UNKNOWN: Self = Self(0);

    pub fn of(lake: &Lake) -> Result<Self> {
        // SAFETY: the static snapshot is read at once.
        let completed = unsafe { (*pg_sys::GetLatestSnapshot()).snapXactCompletionCount };
        let (table, is_embedded) = (&lake.cold.table, embedded::is_used());
        // Only a commit changes the state, so the statements of a quiet server look it up once.
        let committed = match COMMITTED.get() {
            (known, count, hash) if (known, count) == (lake.foreign_table, completed) => hash,
            _ if is_embedded => hash_of(embedded::newest(table)?),
            _ => hash_of(lake_state::newest(table)?.map(|row| (row.rows_changed_by, row.state.pointer.stamp()))),
        };
        COMMITTED.set((lake.foreign_table, completed, committed));
        let own = Some(lake.own_changes()).filter(|changes| *changes > 0).map(|changes| (changes, ROLLBACKS.get()));
        Ok(Self(hash_of((committed, own, lake.upper_bound, (!is_embedded).then(|| xact::now() / REST_REFRESH_US)))))
    }
}

#[derive(Default)]
struct Summary {
    /// The state that the other fields cover.
    state: Option<LakeState>,
    /// The greatest value of the first column.
    greatest: Option<Greatest>,
    filter: Option<KeyFilter>,
    /// The files whose keys the filter has, including those of deleted rows.
    files: HashSet<String>,
    /// The keys of the copy that other processes can load.
    shared_keys: Option<u64>,
    /// The number and the total time of the queries that have found nothing.
    misses: u64,
    missed_us: u64,
    /// The key that the last such query looked for. ON CONFLICT asks for each key twice.
    last_absent: Option<Vec<u8>>,
}

/// Returns the rows that `probe` finds, unless the key is known to be absent. `image` returns the key's bytes, or
/// `None` if the result of the probe depends on more than the state of the lake.
///
/// # Safety
/// The key's relations are open, and its values have the types of its columns.
pub unsafe fn unless_absent(
    lake: &Lake,
    key: &Key,
    state: LakeState,
    image: impl Fn() -> Option<Vec<u8>>,
    probe: impl FnOnce() -> Result<Vec<u64>>,
) -> Result<Vec<u64>> {
    // SAFETY: the index is open.
    let index = unsafe { (*key.index).rd_id };
    // An error may leave a summary half updated, so it is put back only after a success.
    let mut summary = SUMMARIES.with_borrow_mut(|all| all.remove(&index)).unwrap_or_else(|| {
        let known: Vec<_> = SUMMARIES.with_borrow(|all| all.keys().copied().collect());
        for dropped in known.into_iter().filter(|index| catalog::relation_kind(*index) == 0) {
            SUMMARIES.with_borrow_mut(|all| all.remove(&dropped));
        }
        Summary::default()
    });
    // SAFETY: the key is valid.
    let found = unsafe {
        if summary.state != Some(state) {
            summary.refresh(lake, key)?;
            (summary.state, summary.last_absent) = (Some(state), None);
        }
        match summary.lacks(key) || (summary.last_absent.is_some() && summary.last_absent == image()) {
            true => Vec::new(),
            false => {
                let began = xact::now();
                let found = in_temporary_context(probe)?;
                if found.is_empty() {
                    summary.missed_us += xact::now().abs_diff(began);
                    summary.last_absent = image();
                    summary.count_miss(lake, key)?;
                }
                found
            }
        }
    };
    SUMMARIES.with_borrow_mut(|all| all.insert(index, summary));
    Ok(found)
}

/// Whether the first key column has a fixed-length type that the engine orders as PostgreSQL does.
unsafe fn has_bound(key: &Key) -> bool {
    // SAFETY: the table is open, and the key has a column.
    let column = unsafe { &*compat::attribute((*key.table).rd_att, i32::from(key.attributes()[0]) - 1) };
    lake_queries::has_bound(column.atttypid)
}

/// Returns the value of the key column with a zero-based index.
type Values<'a> = &'a dyn Fn(usize) -> Option<Datum>;

/// Returns a function that hashes a key so that equal keys agree, if all of its types have one.
unsafe fn hasher(key: &Key) -> Option<impl Fn(Values) -> u64> {
    // SAFETY: entries of the type cache are never freed, and the values have the types of the columns.
    unsafe {
        let function = |(at, number): (usize, &i16)| {
            let ty = (*compat::attribute((*key.table).rd_att, i32::from(*number) - 1)).atttypid;
            let entry = pg_sys::lookup_type_cache(ty, pg_sys::TYPECACHE_HASH_EXTENDED_PROC_FINFO as i32);
            ((*entry).hash_extended_proc != pg_sys::InvalidOid)
                .then(|| (&raw mut (*entry).hash_extended_proc_finfo, *(*key.index).rd_indcollation.add(at)))
        };
        let functions: Vec<_> = key.attributes().iter().enumerate().map(function).collect::<Option<_>>()?;
        Some(move |value: Values| {
            functions.iter().enumerate().fold(0, |seed: u64, (at, (function, collation))| {
                value(at).map_or(!seed, |value| {
                    pg_sys::FunctionCall2Coll(*function, *collation, value, seed.into()).value() as u64
                })
            })
        })
    }
}

impl Summary {
    unsafe fn lacks(&self, key: &Key) -> bool {
        // SAFETY: the bytes of the greatest value have the representation of the first column.
        unsafe {
            let is_above = key.values[0].filter(|_| has_bound(key)).is_some_and(|value| {
                self.greatest.as_ref().is_none_or(|(_, bytes)| {
                    let is_by_value = (*compat::attribute((*key.index).rd_att, 0)).attbyval;
                    let greatest = if is_by_value { Datum::from(bytes[0]) } else { Datum::from(bytes.as_ptr()) };
                    let compare = pg_sys::index_getprocinfo(key.index, 1, 1);
                    pg_sys::FunctionCall2Coll(compare, pg_sys::InvalidOid, value, greatest).value() as i32 > 0
                })
            });
            is_above
                || self
                    .filter
                    .as_ref()
                    .is_some_and(|filter| hasher(key).is_some_and(|hash| !filter.contains(hash(&|at| key.values[at]))))
        }
    }

    unsafe fn refresh(&mut self, lake: &Lake, key: &Key) -> Result<()> {
        let columns = columns(lake, key.attributes())?.ok_or_else(|| lake.changing())?;
        // SAFETY: the key is valid.
        unsafe {
            if has_bound(key) {
                lake_queries::raise(lake, Rows::Live, &columns[0], &mut self.greatest)?;
            }
            if self.filter.is_some() { self.fill_filter(lake, key) } else { Ok(()) }
        }
    }

    unsafe fn count_miss(&mut self, lake: &Lake, key: &Key) -> Result<()> {
        self.misses += 1;
        if self.filter.is_some() || !self.misses.is_multiple_of(MISSES_PER_DECISION) {
            return Ok(());
        }
        // SAFETY: the index is open.
        let index = unsafe { (*key.index).rd_id };
        let is_worth_building = || {
            let rows = fdw::estimate::table_rows(&lake.cold.table).map_or(0, |rows| rows as u64);
            // The others keep probing while one process builds the filter.
            self.missed_us * KEYS_PER_US >= rows
                && locks::try_filter_xact(&format!("{} {}", lake.cold.table, index.to_u32()))
        };
        match shared_filter::load(index) {
            Some((filter, files)) => {
                (self.shared_keys, self.filter, self.files) = (Some(filter.keys()), Some(filter), files)
            }
            None if is_worth_building() => {}
            None => return Ok(()),
        }
        // SAFETY: the key is valid.
        unsafe { self.fill_filter(lake, key) }
    }

    /// Adds the keys of the files that the filter lacks, and replaces a filter that is missing or full.
    unsafe fn fill_filter(&mut self, lake: &Lake, key: &Key) -> Result<()> {
        // SAFETY: the key is valid.
        let Some((hash, columns)) = (unsafe { hasher(key).zip(columns(lake, key.attributes())?) }) else {
            return Ok(());
        };
        let table = &lake.cold.table;
        loop {
            let mut files = HashMap::new();
            scan(lake, Rows::WithDeleted, &format!("SELECT filename, count(*) FROM {table} GROUP BY 1"), |found| {
                let (names, counts) = (found.column(0).as_string::<i32>(), found.column(1).as_primitive::<Int64Type>());
                files.extend(
                    names.iter().flatten().map(str::to_owned).zip(counts.values().iter().map(|count| *count as u64)),
                );
                Ok(())
            })?;
            self.files.retain(|known| files.contains_key(known));
            let new_rows = files.iter().filter(|(name, _)| !self.files.contains(*name)).map(|(_, rows)| rows).sum();
            if self.filter.as_ref().is_none_or(|filter| filter.is_full(new_rows)) {
                (self.filter, self.files) = (KeyFilter::for_keys(files.values().sum()), HashSet::new());
            }
            files.retain(|name, _| !self.files.contains(name));
            let Some(filter) = self.filter.as_mut().filter(|_| !files.is_empty()) else { return Ok(()) };
            let (names, mut rows): (Vec<_>, _) = (files.keys().map(|name| quote::literal(name)).collect(), 0);
            let sql =
                format!("{} FROM {table} WHERE filename IN ({})", fdw::select_list(&columns, false), names.join(", "));
            scan(lake, Rows::WithDeleted, &sql, |found| {
                let found = batch::convert(&columns, false, found)?;
                (0..found.rows).for_each(|row| filter.insert(hash(&|at| found.value(at, row))));
                rows += found.rows as u64;
                Ok(())
            })?;
            // A commit between the two queries may have moved keys to other files.
            if rows == files.values().sum::<u64>() {
                self.files.extend(files.into_keys());
                if self.shared_keys.is_none_or(|shared| filter.keys() > shared + shared / 8) {
                    self.shared_keys = Some(filter.keys());
                    // SAFETY: the index is open.
                    shared_filter::store(unsafe { (*key.index).rd_id }, filter, &self.files);
                }
                return Ok(());
            }
        }
    }
}
