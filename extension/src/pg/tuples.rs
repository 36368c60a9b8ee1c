//! Reads rows by an OID, from system catalogs and from the extension's tables, without SQL and without privileges.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Datum, Oid};

/// A row during its scan or lookup.
pub struct Row<'a> {
    pub tuple: pg_sys::HeapTuple,
    attribute: &'a dyn Fn(i16, &mut bool) -> Datum,
}

/// The transaction that wrote a row, and its TID. Freezing keeps both, and a standby has the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RowVersion(pg_sys::TransactionId, u64);

impl RowVersion {
    pub fn numbers(self) -> [u64; 2] {
        [self.0.into_inner().into(), self.1]
    }

    pub fn is_uncommitted(self) -> bool {
        // SAFETY: the function accepts any ID.
        unsafe { pg_sys::TransactionIdIsCurrentTransactionId(self.0) }
    }
}

impl Row<'_> {
    /// Whether the tuple has a column. One of the extension's tables may lack it until the extension has been updated.
    pub fn has(&self, column: i16) -> bool {
        // SAFETY: the tuple is pinned.
        u32::from(unsafe { (*(*self.tuple).t_data).t_infomask2 }) & pg_sys::HEAP_NATTS_MASK >= column as u32
    }

    pub fn get(&self, column: i16) -> Option<Datum> {
        let mut is_null = false;
        let value = (self.attribute)(column, &mut is_null);
        (!is_null).then_some(value)
    }

    pub fn number(&self, column: i16) -> Option<i64> {
        self.get(column).map(|value| value.value() as i64)
    }

    pub fn oid(&self, column: i16) -> Oid {
        (self.number(column).unwrap_or(0) as u32).into()
    }

    pub fn tid(&self) -> pg_sys::ItemPointerData {
        // SAFETY: the tuple is pinned.
        unsafe { (*self.tuple).t_self }
    }

    pub fn version(&self) -> RowVersion {
        // SAFETY: the tuple is pinned.
        let xmin = unsafe { (*(*self.tuple).t_data).t_choice.t_heap.t_xmin };
        RowVersion(xmin, pgrx::itemptr::item_pointer_to_u64(self.tid()))
    }
}

/// Reads the latest version of all rows.
pub fn all<T>(table: Oid, read: impl FnMut(&Row) -> T) -> Vec<T> {
    // SAFETY: there is neither a key nor a snapshot.
    unsafe { scan((table, Oid::INVALID), &mut [], null_mut(), read) }
}

/// Reads the rows that have an OID in a column. A null snapshot stands for the latest one.
///
/// # Safety
/// The index begins with that column, and the snapshot is null, registered or active.
pub unsafe fn matching<T>(
    table_and_index: (Oid, Oid),
    key: (i16, Oid),
    snapshot: pg_sys::Snapshot,
    read: impl FnMut(&Row) -> T,
) -> Vec<T> {
    // SAFETY: the arguments are passed on unchanged.
    unsafe { matching_all(table_and_index, &[key], snapshot, read) }
}

/// Like [`matching`], for several columns.
///
/// # Safety
/// The index begins with those columns, and the snapshot is null, registered or active.
pub unsafe fn matching_all<T>(
    table_and_index: (Oid, Oid),
    values: &[(i16, Oid)],
    snapshot: pg_sys::Snapshot,
    read: impl FnMut(&Row) -> T,
) -> Vec<T> {
    let (mut keys, equal) = (vec![pg_sys::ScanKeyData::default(); values.len()], pg_sys::BTEqualStrategyNumber as u16);
    // SAFETY: each key is initialized for a column of OIDs.
    unsafe {
        for (key, (column, value)) in keys.iter_mut().zip(values) {
            pg_sys::ScanKeyInit(key, *column, equal, pg_sys::F_OIDEQ.into(), (*value).into());
        }
        scan(table_and_index, &mut keys, snapshot, read)
    }
}

unsafe fn scan<T>(
    (table, index): (Oid, Oid),
    keys: &mut [pg_sys::ScanKeyData],
    snapshot: pg_sys::Snapshot,
    mut read: impl FnMut(&Row) -> T,
) -> Vec<T> {
    // SAFETY: the table is open during the scan, which pins each tuple until the next one.
    unsafe {
        let opened = pg_sys::table_open(table, pg_sys::AccessShareLock as i32);
        let uses_index = index != Oid::INVALID;
        let scan =
            pg_sys::systable_beginscan(opened, index, uses_index, snapshot, keys.len() as i32, keys.as_mut_ptr());
        let mut found = Vec::new();
        while let Some(tuple) = Some(pg_sys::systable_getnext(scan)).filter(|tuple| !tuple.is_null()) {
            let attribute =
                |at: i16, is_null: &mut bool| pg_sys::heap_getattr(tuple, at.into(), (*opened).rd_att, is_null);
            found.push(read(&Row { tuple, attribute: &attribute }));
        }
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(opened, pg_sys::AccessShareLock as i32);
        found
    }
}

/// Reads a row of a system cache.
///
/// # Safety
/// The keys are those of the cache.
pub unsafe fn cached<T, const N: usize>(cache: u32, keys: [Datum; N], read: impl FnOnce(&Row) -> T) -> Option<T> {
    let key = |at: usize| keys.get(at).copied().unwrap_or(Datum::null());
    // SAFETY: the tuple is pinned until it is released.
    unsafe {
        let tuple = pg_sys::SearchSysCache(cache as i32, key(0), key(1), key(2), key(3));
        (!tuple.is_null()).then(|| {
            let attribute = |at: i16, is_null: &mut bool| pg_sys::SysCacheGetAttr(cache as i32, tuple, at, is_null);
            let found = read(&Row { tuple, attribute: &attribute });
            pg_sys::ReleaseSysCache(tuple);
            found
        })
    }
}
