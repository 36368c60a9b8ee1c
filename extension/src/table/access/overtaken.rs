//! Lets a REPEATABLE READ transaction change the rows of a table that was drained after its snapshot.
//!
//! Suppose that the transaction reads a row in the heap part, a background drain moves that row to the lake, and the
//! transaction then updates it. Heap reports a concurrent change, because the drain has deleted the tuple. Without this
//! module, the application would get a serialization failure although no user has changed the row.
//!
//! The transaction reads the state that its snapshot sees, but its tombstones have to fit the newest one. A cold row is
//! usually still at the same position there. A row of the heap part may have been drained, and is then recognized by its values
//! among the new files, where it gets a [stand-in](stand_ins). Any other row was changed or compacted, which raises 40001.
//!
//! The transaction holds the lock that excludes drains, so what is found out about a table stays true. The callbacks call
//! the functions with `#[pg_guard]` directly.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
};

use coldfront_core::frame::FileChoice;
use pgrx::{
    itemptr::item_pointer_get_both,
    pg_guard,
    pg_sys::{self, ItemPointerData, LockTupleMode, LockWaitPolicy},
};

use super::{old_rows, tombstone_updates::moved};
use crate::{
    delta::{
        base_snapshots, bulk, row_identity, row_versions, stand_ins,
        stubs::{Lock, Stubs, UNKNOWN_IDENTITY},
    },
    engine::{
        row_set::{self, RowSet},
        rowid,
        version::Version,
    },
    error::{OrRaise, Result},
    fdw::Nested,
    pg::{
        handles::{OwnedSlot, Rel, Slot, Snapshot},
        internals, interrupts,
        memory::in_temporary_context,
        scans::HeapScan,
        xact,
    },
    table::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request, tid},
    txn::{self, joint},
};

/// No more new rows than this are kept in memory.
const NEW_ROWS_MAX: usize = 2_000_000;
/// A transaction that changes rows in more data files than this lists all files at once, instead of one by one.
const SINGLE_FILES_MAX: usize = 100;

/// What has been found out about a table. Each field is filled at its first use.
#[derive(Default)]
struct Known {
    has_lost_rows: Option<bool>,
    /// The live rows in the transaction's snapshot, and in the newest state.
    then: LiveRows,
    now: LiveRows,
    new_rows: Option<NewRows>,
    /// See [`Stubs::changes_since`].
    changes: Option<HashMap<i64, bool>>,
    /// The drained rows that the snapshot sees in the heap part, by the hash of their values.
    originals: Option<HashMap<u64, Vec<ItemPointerData>>>,
    /// For such a hash, how many of the first new rows and of the first originals are known to be paired.
    paired: HashMap<u64, (usize, usize)>,
}

/// The live rows of one state of a table, as far as they have been asked for.
#[derive(Default)]
struct LiveRows {
    rows: RowSet,
    /// The ID of the first row of each file that has been looked up alone.
    files: HashSet<u64>,
    has_all_files: bool,
}

impl LiveRows {
    /// `list` returns the live rows of the chosen files, or else of all.
    fn contains(&mut self, id: u64, list: impl FnOnce(Option<FileChoice>) -> Result<RowSet>) -> Result<bool> {
        let (file, _) = row_set::split(id);
        if !self.has_all_files && !self.files.contains(&file) {
            let is_alone = self.files.len() < SINGLE_FILES_MAX;
            self.rows.add_all(&list(is_alone.then(|| FileChoice::Named(vec![name_of(file)])))?);
            self.files.insert(file);
            self.has_all_files = !is_alone;
        }
        Ok(self.rows.contains(id))
    }
}

fn name_of(file: u64) -> String {
    rowid::resolve(file, |name, _| name.to_owned())
}

/// The IDs of the rows in the files that the snapshot does not see.
#[derive(Default)]
struct NewRows {
    /// Rows that may have been written after the snapshot are left out.
    by_values: HashMap<u64, Vec<u64>>,
    by_key: HashMap<i64, u64>,
}

thread_local! {
    static KNOWN: RefCell<HashMap<pg_sys::Oid, Known>> = RefCell::default();
}

/// The end of a transaction or of a subtransaction may release the lock.
pub fn forget() {
    KNOWN.take();
}

/// An open table of a transaction that may have been overtaken.
struct Overtaken<'a> {
    table: Rel<'a>,
    lake: &'a Lake,
    /// The snapshot of the transaction.
    first: Snapshot<'a>,
    known: Known,
}

/// Returns `None` if the transaction has checked the table as a whole, or has no snapshot of its own.
///
/// # Safety
/// `f` meets the condition of [`in_temporary_context`].
unsafe fn with<T>(table: Rel<'_>, f: impl FnOnce(&mut Overtaken) -> Result<T>) -> Result<Option<T>> {
    if !xact::has_transaction_snapshot() || xact::is_serializable() {
        return Ok(None);
    }
    let Some(lake) = Lake::of(table)?.filter(|lake| !lake.is_on_path_lake) else { return Ok(None) };
    lake.lock_rows()?;
    let known = KNOWN.with_borrow_mut(|all| all.remove(&lake.table)).unwrap_or_default();
    Snapshot::of_transaction(|first| {
        let mut overtaken = Overtaken { table, lake: &lake, first, known };
        // SAFETY: the condition on `f` is the same, and what is known about the table has no pointer.
        let result = unsafe { in_temporary_context(|| f(&mut overtaken)) }?;
        KNOWN.with_borrow_mut(|all| all.insert(lake.table, overtaken.known));
        Ok(Some(result))
    })
}

impl<'a> Overtaken<'a> {
    /// Opens a scan that ignores tombstones. If it is restricted to `files`, it reads all their columns.
    fn scan(&self, snapshot: Snapshot<'_>, files: Vec<String>, file_choice: Option<FileChoice>) -> ColdReader<'a> {
        let needs_values = !files.is_empty();
        let request = Request {
            needs: &|_| needs_values,
            ignores_isolation: snapshot != self.first,
            nested: Nested { with_deleted: true, files, file_choice, ..Nested::default() },
            ..Request::all(self.table, snapshot)
        };
        ColdReader::open((self.table, self.lake), &request)
    }

    fn has_lost_rows(&mut self) -> Result<bool> {
        let found = self.known.has_lost_rows.map_or_else(|| txn::has_lost_rows(&self.lake.cold.table), Ok)?;
        Ok(*self.known.has_lost_rows.insert(found))
    }

    fn list_then(&self, choice: Option<FileChoice>) -> Result<RowSet> {
        self.scan(self.first, Vec::new(), choice).whole_files()
    }

    fn list_now(&self, choice: Option<FileChoice>) -> Result<RowSet> {
        xact::with_newest_snapshot(|snapshot| self.scan(snapshot, Vec::new(), choice).whole_files())
    }

    fn was_live(&mut self, id: u64) -> Result<bool> {
        let mut then = std::mem::take(&mut self.known.then);
        let found = then.contains(id, |choice| self.list_then(choice));
        self.known.then = then;
        found
    }

    fn is_live(&mut self, id: u64) -> Result<bool> {
        let mut now = std::mem::take(&mut self.known.now);
        let found = now.contains(id, |choice| self.list_now(choice));
        self.known.now = now;
        found
    }

    fn is_unmoved(&mut self, id: u64) -> Result<bool> {
        if !self.has_lost_rows()? || bulk::is_staged(id) || self.is_live(id)? {
            return Ok(true);
        }
        // The check of a constraint reads with a newer snapshot, and may have found a row that was appended meanwhile.
        self.known.now = LiveRows::default();
        self.is_live(id)
    }

    /// Returns the names of the files that the newest state has, and the transaction's snapshot lacks.
    fn new_files(&self) -> Result<Vec<String>> {
        let since = match txn::version_read(&self.lake.cold.table)? {
            Version::At(snapshot_id) => Some(FileChoice::AddedSince(snapshot_id)),
            Version::Head | Version::Empty => None,
        };
        let is_narrowed = since.is_some();
        let mut files: Vec<u64> = self.list_now(since)?.files().collect();
        if !files.is_empty() {
            // The scan decides what the snapshot sees, which can include what the transaction itself has written.
            let named = is_narrowed.then(|| FileChoice::Named(files.iter().copied().map(name_of).collect()));
            let former: HashSet<u64> = self.list_then(named)?.files().collect();
            files.retain(|file| !former.contains(file));
        }
        Ok(files.into_iter().map(name_of).collect())
    }

    fn changes(&mut self) -> &HashMap<i64, bool> {
        let read = |stubs: &Stubs| stubs.changes_since(self.first);
        self.known.changes.get_or_insert_with(|| Stubs::with(self.lake.delta, pg_sys::AccessShareLock, read))
    }

    fn new_rows(&mut self) -> Result<&NewRows> {
        let rows = self.known.new_rows.take().map_or_else(|| self.read_new_rows(), Ok)?;
        Ok(self.known.new_rows.insert(rows))
    }

    fn read_new_rows(&mut self) -> Result<NewRows> {
        let (files, mut rows) = (self.new_files()?, NewRows::default());
        if files.is_empty() {
            return Ok(rows);
        }
        xact::with_newest_snapshot(|snapshot| {
            let mut scan = self.scan(snapshot, files, None);
            // An UPDATE that changes no value is a conflict too. Applications run it for just that purpose. The versions of
            // the moved rows reveal it, or else the stubs, unless a bulk write has bypassed those.
            let has_gaps = row_versions::have_gaps(self.lake.table, self.first, snapshot);
            for _ in 0..NEW_ROWS_MAX {
                let Some(id) = scan.next()? else { break };
                let slot = scan.row();
                // SAFETY: hashes and keys are in Rust's memory.
                let (values, identity) = unsafe {
                    in_temporary_context(|| (row_identity::of_values(slot), row_identity::of(self.table, slot)))
                };
                if !(has_gaps && self.changes().contains_key(&identity.hash)) {
                    rows.by_values.entry(values).or_default().push(id);
                }
                rows.by_key.extend((!identity.key.is_empty()).then_some((identity.hash, id)));
            }

            scan.close();
            if has_gaps && row_versions::has_bulk_changes(self.lake.delta, self.first, snapshot) {
                rows.by_values.clear();
            }
            for (values, writer) in xact::with_active(snapshot, || row_versions::entries(self.lake.table)) {
                if self.first.misses(writer.into()) {
                    rows.by_values.get_mut(&values).and_then(Vec::pop);
                }
            }
            rows.by_values.retain(|_, copies| !copies.is_empty());
            Ok(rows)
        })
    }

    fn originals(&mut self) -> &HashMap<u64, Vec<ItemPointerData>> {
        self.known.originals.get_or_insert_with(|| {
            let (mut scan, mut found) = (HeapScan::begin(self.table, self.first), HashMap::<_, Vec<_>>::new());
            while let Some(row) = scan.next() {
                interrupts::serve();
                if is_moved(row.header().next_version) {
                    // SAFETY: the hash is a number.
                    found
                        .entry(unsafe { in_temporary_context(|| row_identity::of_values(row)) })
                        .or_default()
                        .push(row.tid());
                }
            }
            found
        })
    }

    fn pair(&self, original: ItemPointerData, stand_in: u64) {
        stand_ins::add((self.lake.table, original), self.lake.delta, stand_in);
        // The stand-in is missing from the state that the transaction's scans have recorded as the base of its changes.
        base_snapshots::add(&self.lake.cold.table, self.lake.delta, None);
    }

    /// Returns the stand-in for the drained row in a slot. Equal rows are interchangeable, but each needs its own.
    fn stand_in(&mut self, row: Slot<'_>) -> Result<Option<u64>> {
        let (original, values) = (row.tid(), row_identity::of_values(row));
        let known = stand_ins::of(self.lake.table, original);
        let paired = self.known.paired.get(&values).map_or(0, |paired| paired.0);
        let copies = self.new_rows()?.by_values.get(&values).map(Vec::as_slice).unwrap_or_default();
        let paired = paired + copies[paired..].iter().take_while(|id| stand_ins::include(**id)).count();
        let found = known.map_or_else(|| copies.get(paired).copied(), |known| copies.contains(&known).then_some(known));
        self.known.paired.entry(values).or_default().0 = paired;
        let Some(id) = found else { return Ok(None) };
        self.pair(original, id);
        old_rows::remember(id, row, true).map(|()| Some(id))
    }

    /// Whether the snapshot has a cold row of the newest state, either in a data file or as the original of a stand-in.
    fn has_seen(&mut self, id: u64, row: Slot<'_>) -> Result<bool> {
        if bulk::is_staged(id) || stand_ins::include(id) || self.was_live(id)? {
            return Ok(true);
        }
        let (table, values) = (self.lake.table, row_identity::of_values(row));
        if !self.new_rows()?.by_values.contains_key(&values) {
            return Ok(false);
        }
        let paired = self.known.paired.get(&values).map_or(0, |paired| paired.1);
        let equal = self.originals().get(&values).map(Vec::as_slice).unwrap_or_default();
        let paired = paired + equal[paired..].iter().take_while(|at| stand_ins::of(table, **at).is_some()).count();
        let original = equal.get(paired).copied();
        self.known.paired.entry(values).or_default().1 = paired;
        Ok(original.inspect(|original| self.pair(*original, id)).is_some())
    }
}

/// Whether the successor of a heap tuple shows that it has left its table.
pub fn is_moved(successor: ItemPointerData) -> bool {
    item_pointer_get_both(successor) == item_pointer_get_both(moved())
}

/// Whether some cold rows that the transaction's snapshot sees may be gone, so that each row has to be checked.
pub fn has_lost_rows(table: Rel<'_>) -> Result<bool> {
    // SAFETY: the answer is a boolean.
    Ok(unsafe { with(table, |overtaken| overtaken.has_lost_rows()) }? == Some(true))
}

/// Fails with 40001 unless a cold row that is about to be changed or locked still has the same file and position.
#[pg_guard]
pub extern "C-unwind" fn require_unmoved(table: Rel<'_>, at: ItemPointerData) {
    let Some(id) = tid::row(at) else { return };
    // SAFETY: the answer is a boolean.
    if unsafe { with(table, |overtaken| overtaken.is_unmoved(id)) }.or_raise() == Some(false) {
        joint::serialization_failure("A row that this statement needs was changed or compacted.").raise();
    }
}

/// Returns the TID of the stand-in for a row that heap could not change or lock because it was drained. It lets errors pass.
/// Heap must have returned `result` and `failure` for the row at `at`.
pub fn stand_in(
    table: Rel<'_>,
    mut at: ItemPointerData,
    result: pg_sys::TM_Result::Type,
    failure: &pg_sys::TM_FailureData,
) -> Option<ItemPointerData> {
    let is_found = result == pg_sys::TM_Result::TM_Updated && is_moved(failure.ctid) && redirect(table, &mut at);
    is_found.then_some(at)
}

#[pg_guard]
extern "C-unwind" fn redirect(table: Rel<'_>, at: &mut ItemPointerData) -> bool {
    // The transaction's snapshot keeps the row from being removed.
    let find = |overtaken: &mut Overtaken| {
        let row = OwnedSlot::for_table(table);
        // SAFETY: the slot was made for this table.
        let is_found = unsafe { internals::fetch_stored(table, *at, Snapshot::any(), row.get()) };
        if is_found { overtaken.stand_in(row.get()) } else { Ok(None) }
    };
    // SAFETY: the result is the ID of a row.
    unsafe { with(table, find) }.or_raise().flatten().inspect(|id| *at = tid::of_row(*id)).is_some()
}

/// Whether a transaction's snapshot sees a cold row that was found in the newest state. Tombstones are not considered.
/// The slot must have all columns of the row.
pub fn is_seen((table, lake): (Rel<'_>, &Lake), (id, row): (u64, Slot<'_>), snapshot: Snapshot<'_>) -> Result<bool> {
    // SAFETY: the answer is a boolean.
    Ok(lake.is_seen_by(snapshot)? || unsafe { with(table, |overtaken| overtaken.has_seen(id, row)) }? == Some(true))
}

/// Takes a FOR KEY SHARE lock on the drained version of a row whose update has kept its key, which is no conflict. The slot
/// gets the version at `at`. Returns false if there is no such version, or if a cold row still has the same file and position.
#[pg_guard]
pub unsafe extern "C-unwind" fn lock_kept_key(
    table: Rel<'_>,
    at: ItemPointerData,
    slot: Slot<'_>,
    wait: LockWaitPolicy::Type,
) -> bool {
    let lock = |overtaken: &mut Overtaken| {
        // Heap has filled the slot, unless the row is cold.
        if let Some(id) = tid::is_cold(at).then(|| tid::row(at)).flatten() {
            if overtaken.is_unmoved(id)? {
                return Ok(false);
            }
            // SAFETY: the slot has the table's row type.
            unsafe { old_rows::fetch(overtaken.lake.table, id, slot) }?;
        }
        let identity = row_identity::of(table, slot);
        // A bulk write does not say which keys it has deleted, so a new row with this key may be another one.
        let (delta, first) = (overtaken.lake.delta, overtaken.first);
        if [identity.hash, UNKNOWN_IDENTITY].iter().any(|hash| overtaken.changes().get(hash) == Some(&true))
            || xact::with_newest_snapshot(|newest| row_versions::has_bulk_deletions(delta, first, newest))
        {
            return Ok(false);
        }
        let Some(id) = overtaken.new_rows()?.by_key.get(&identity.hash).copied() else { return Ok(false) };
        Ok(Stubs::with(overtaken.lake.delta, pg_sys::RowExclusiveLock, |stubs| {
            let lock = match stubs.lock(id, identity.hash, LockTupleMode::LockTupleKeyShare, wait) {
                Lock::Changed(_) => stubs.lock_kept_key((id, &identity), overtaken.first, wait),
                other => Some(other),
            };
            matches!(lock, Some(Lock::Held(_)))
        }))
    };
    // SAFETY: the answer is a boolean.
    unsafe { with(table, lock) }.or_raise() == Some(true)
}
