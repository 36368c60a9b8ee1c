//! Scans of heap storage without an executor. Like the owners of [`super::handles`], each ends when it is dropped.
//!
//! At SERIALIZABLE, PostgreSQL records what a scan reads. ColdFront's own rows must be read *untracked*, because two
//! transactions that use different rows of the user's table would otherwise conflict on one page of its delta. Such a scan
//! gives PostgreSQL `SnapshotAny`, which takes no predicate locks, and tests the visibility of each row itself.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Oid};

use super::{
    handles::{Field, OwnedSlot, RegisteredSnapshot, Rel, Slot, Snapshot, Tuple},
    predicate, xact,
};

/// The keys of a search are kept on the stack, because a statement may run one for each row.
const KEYS_MAX: usize = 6;

/// A condition on a column of the scanned table.
#[derive(Clone, Copy)]
pub struct Key<'a> {
    column: i16,
    strategy: u32,
    function: u32,
    value: Field<'a>,
}

impl<'a> Key<'a> {
    pub fn oid(column: i16, value: Oid) -> Self {
        Self { column, strategy: pg_sys::BTEqualStrategyNumber, function: pg_sys::F_OIDEQ, value: Field::number(value) }
    }

    pub fn bigint(column: i16, value: i64) -> Self {
        Self {
            column,
            strategy: pg_sys::BTEqualStrategyNumber,
            function: pg_sys::F_INT8EQ,
            value: Field::number(value),
        }
    }

    pub fn bigint_at_least(column: i16, value: i64) -> Self {
        Self {
            strategy: pg_sys::BTGreaterEqualStrategyNumber,
            function: pg_sys::F_INT8GE,
            ..Self::bigint(column, value)
        }
    }

    pub fn bigint_at_most(column: i16, value: i64) -> Self {
        Self { strategy: pg_sys::BTLessEqualStrategyNumber, function: pg_sys::F_INT8LE, ..Self::bigint(column, value) }
    }

    pub fn text(column: i16, value: &'a str) -> Self {
        Self { column, strategy: pg_sys::BTEqualStrategyNumber, function: pg_sys::F_TEXTEQ, value: Field::Text(value) }
    }

    pub fn for_table(self, table: Rel<'_>) -> pg_sys::ScanKeyData {
        let (mut key, column) = (pg_sys::ScanKeyData::default(), table.descriptor().column(self.column));
        let value = self.value.for_column(column).expect("a key is not NULL");
        // SAFETY: the function compares values of the type that has just been checked.
        unsafe { pg_sys::ScanKeyInit(&raw mut key, self.column, self.strategy as u16, self.function.into(), value) };
        // `ScanKeyInit` assumes the C collation, but an index is ordered by that of its column.
        key.sk_collation = column.attcollation;
        key
    }
}

/// Returns the snapshot that an untracked scan gives to PostgreSQL, and the one that it must apply itself.
fn untracked(snapshot: Snapshot<'_>) -> (Snapshot<'_>, Option<Snapshot<'_>>) {
    if predicate::is_tracked(snapshot) { (Snapshot::any(), Some(snapshot)) } else { (snapshot, None) }
}

/// A search in a system catalog or in one of the extension's tables.
pub struct KeyScan<'a> {
    scan: pg_sys::SysScanDesc,
    table: Rel<'a>,
    filter: Option<Snapshot<'a>>,
}

impl<'a> KeyScan<'a> {
    /// The keys must be in the order of the index's columns. Without an index, the whole table is read, and without a
    /// snapshot, the latest version of each row.
    pub fn begin(table: Rel<'a>, index: Option<Oid>, snapshot: Option<Snapshot<'a>>, keys: &[Key]) -> Self {
        let mut entries = [pg_sys::ScanKeyData::default(); KEYS_MAX];
        for (at, key) in keys.iter().enumerate() {
            entries[at] = key.for_table(table);
        }
        let (uses_index, index) = (index.is_some(), index.unwrap_or(Oid::INVALID));
        let snapshot = snapshot.map_or(null_mut(), Snapshot::as_ptr);
        // SAFETY: the table and the snapshot outlive the scan, which copies the keys.
        let scan = unsafe {
            pg_sys::systable_beginscan(
                table.as_ptr(),
                index,
                uses_index,
                snapshot,
                keys.len() as i32,
                entries.as_mut_ptr(),
            )
        };
        Self { scan, table, filter: None }
    }

    pub fn untracked(table: Rel<'a>, index: Option<Oid>, snapshot: Snapshot<'a>, keys: &[Key]) -> Self {
        let (snapshot, filter) = untracked(snapshot);
        let mut scan = Self::begin(table, index, Some(snapshot), keys);
        scan.filter = filter;
        scan
    }

    /// Reads the latest version of each matching row. PostgreSQL tracks no reads of system catalogs, and this treats the
    /// extension's tables in the same way, because hooks read them on behalf of any statement.
    pub fn latest<T>(table: Rel<'a>, index: Option<Oid>, keys: &[Key], read: impl FnMut(Tuple<'_>) -> T) -> Vec<T> {
        if !xact::is_serializable() || table.oid().to_u32() < pg_sys::FirstNormalObjectId {
            return KeyScan::begin(table, index, None, keys).collect(read);
        }
        let snapshot = RegisteredSnapshot::for_catalog(table.oid());
        KeyScan::untracked(table, index, snapshot.get(), keys).collect(read)
    }

    pub fn next(&mut self) -> Option<Tuple<'_>> {
        // SAFETY: the slot is not used.
        unsafe { self.next_with_slot() }.map(|(tuple, _)| tuple)
    }

    /// Like [`Self::next`], and also returns the slot that pins the tuple's buffer.
    ///
    /// # Safety
    /// The slot is not changed while the tuple is used.
    pub unsafe fn next_with_slot(&mut self) -> Option<(Tuple<'_>, Slot<'_>)> {
        loop {
            // SAFETY: the tuple belongs to the table, and the scan's slot pins it until the next call.
            let (tuple, slot) = unsafe {
                let tuple = pg_sys::systable_getnext(self.scan).as_mut()?;
                (Tuple::new(tuple, self.table.descriptor()), Slot::new((*self.scan).slot))
            };
            if self.filter.is_none_or(|snapshot| slot.is_visible_to(snapshot)) {
                return Some((tuple, slot));
            }
        }
    }

    /// Reads all remaining rows.
    pub fn collect<T>(mut self, mut read: impl FnMut(Tuple<'_>) -> T) -> Vec<T> {
        std::iter::from_fn(|| self.next().map(&mut read)).collect()
    }
}

impl Drop for KeyScan<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has begun the scan.
            unsafe { pg_sys::systable_endscan(self.scan) };
        }
    }
}

/// A sequential scan of a relation's own storage, which must have heap's format. For a real table, that is the heap part.
pub struct HeapScan<'a> {
    scan: pg_sys::TableScanDesc,
    slot: OwnedSlot<'a>,
    filter: Option<Snapshot<'a>>,
}

impl<'a> HeapScan<'a> {
    pub fn begin(table: Rel<'a>, snapshot: Snapshot<'a>) -> Self {
        use pg_sys::ScanOptions::{SO_ALLOW_PAGEMODE, SO_ALLOW_STRAT, SO_ALLOW_SYNC, SO_TYPE_SEQSCAN};
        Self::with_options(table, snapshot, SO_TYPE_SEQSCAN | SO_ALLOW_STRAT | SO_ALLOW_SYNC | SO_ALLOW_PAGEMODE)
    }

    /// Begins a scan with these `ScanOptions`.
    pub fn with_options(table: Rel<'a>, snapshot: Snapshot<'a>, options: u32) -> Self {
        // SAFETY: the table and the snapshot outlive the scan.
        let scan =
            unsafe { pg_sys::heap_beginscan(table.as_ptr(), snapshot.as_ptr(), 0, null_mut(), null_mut(), options) };
        Self { scan, slot: OwnedSlot::for_table(table), filter: None }
    }

    pub fn untracked(table: Rel<'a>, snapshot: Snapshot<'a>) -> Self {
        let (snapshot, filter) = untracked(snapshot);
        let mut scan = Self::begin(table, snapshot);
        scan.filter = filter;
        scan
    }

    pub fn as_ptr(&self) -> pg_sys::TableScanDesc {
        self.scan
    }

    pub fn next(&mut self) -> Option<Slot<'_>> {
        let slot = self.slot.get();
        // SAFETY: the scan is one of heap's, and the slot was made for its table.
        while unsafe { pg_sys::heap_getnextslot(self.scan, pg_sys::ScanDirection::ForwardScanDirection, slot.as_ptr()) }
        {
            if self.filter.is_none_or(|snapshot| slot.is_visible_to(snapshot)) {
                return Some(slot);
            }
        }
        None
    }
}

impl Drop for HeapScan<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has begun the scan. The slot has its own pin on the buffer of its row.
            unsafe { pg_sys::heap_endscan(self.scan) };
        }
    }
}
