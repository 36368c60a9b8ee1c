//! Identifies the rows of a real table by their values, because TIDs survive neither pruning nor a dump.
//!
//! A tombstone has the hash of its row's newest version, which pairs the two for as long as they are undrained.
//!
//! For example, `coldfront.set_aside_conflicts()` has to find the new version that belongs to the tombstone of an
//! UPDATE. After VACUUM FULL, the TID in that tombstone may name an unrelated row, which must not be set aside in its
//! stead.

use pgrx::{
    IntoDatum,
    pg_sys::{self, IndexAttrBitmapKind},
};

use crate::pg::{
    handles::{Rel, Slot, Snapshot, Stored as _, Tuple},
    io, types,
};

unsafe extern "C" {
    /// `utils/datum.h`. It compares the stored bytes, and cannot fail for valid values.
    fn datumIsEqual(one: pg_sys::Datum, other: pg_sys::Datum, is_by_value: bool, length: i32) -> bool;
}

unsafe extern "C-unwind" {
    /// `utils/datum.h`; not part of the generated bindings.
    fn datum_image_eq(one: pg_sys::Datum, other: pg_sys::Datum, is_by_value: bool, length: i32) -> bool;
}

pub struct Identity {
    /// The bytes of the columns to which a foreign key could refer.
    pub key: Vec<u8>,
    /// The hash of those columns if they are unique, and otherwise of the whole row.
    pub hash: i64,
    pub is_unique: bool,
}

pub fn of(table: Rel<'_>, row: Slot<'_>) -> Identity {
    let columns = KeyColumns::of(table);
    row.deform_all();
    // SAFETY: each value has the type of its attribute.
    let key = unsafe {
        io::image(columns.iter().map(|number| (row.descriptor().column(number).atttypid, row.column(number))))
    };
    let has_primary_key = table.read(|entry| entry.rd_pkindex) != pg_sys::InvalidOid;
    let is_unique = has_primary_key || (!key.is_empty() && columns.iter().all(|number| row.column(number).is_some()));
    let hash = if is_unique { io::hash(&key) } else { of_values(row) };
    Identity { key, hash: hash as i64, is_unique }
}

/// A cheap test that a new version has the identity of the stored row at a TID. It may fail to notice that.
pub fn is_kept(table: Rel<'_>, at: pg_sys::ItemPointerData, new: Slot<'_>) -> bool {
    let is_same = |old: Tuple<'_>, number| {
        let (column, new_type) = (old.descriptor().column(number), new.descriptor().column(number).atttypid);
        let values = old.column(number).zip(new.column(number)).filter(|_| column.atttypid == new_type);
        // SAFETY: both values have the type of the column.
        values.is_some_and(|(before, after)| unsafe {
            datumIsEqual(before, after, column.attbyval, column.attlen.into())
        })
    };
    let columns = KeyColumns::of(table);
    let has_same_key = |old: Tuple<'_>| columns.iter().all(|number| is_same(old, number));
    let is_kept = !columns.is_empty() && table.read_tuple(at, Snapshot::any(), has_same_key) == Some(true);
    columns.free();
    is_kept
}

/// Whether two versions of a row have the same bytes in a column.
pub fn is_same(old: Slot<'_>, new: Slot<'_>, number: i16) -> bool {
    let column = old.descriptor().column(number);
    match (old.column(number), new.column(number)) {
        // SAFETY: both values have the type of the column. The boundary turns an ERROR into an unwinding panic.
        (Some(before), Some(after)) => unsafe {
            pg_sys::ffi::pg_guard_ffi_boundary(|| datum_image_eq(before, after, column.attbyval, column.attlen.into()))
        },
        (before, after) => before.is_none() && after.is_none(),
    }
}

/// Returns the columns to which a foreign key could refer, and in which two versions of a row differ.
pub fn changed_keys(table: Rel<'_>, old: Slot<'_>, new: Slot<'_>) -> Vec<i16> {
    KeyColumns::of(table).iter().filter(|number| !is_same(old, new, *number)).collect()
}

/// The columns to which a foreign key could refer, as a set in the current memory context.
struct KeyColumns(*mut pg_sys::Bitmapset);

impl KeyColumns {
    fn of(table: Rel<'_>) -> Self {
        // SAFETY: the table is open.
        Self(unsafe { pg_sys::RelationGetIndexAttrBitmap(table.as_ptr(), IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY) })
    }

    fn is_empty(&self) -> bool {
        self.0.is_null()
    }

    /// Returns the attribute numbers.
    fn iter(&self) -> impl Iterator<Item = i16> {
        // SAFETY: the set is null or valid.
        let next =
            move |last: &i32| Some(unsafe { pg_sys::bms_next_member(self.0, *last) }).filter(|member| *member >= 0);
        std::iter::successors(next(&-1), next)
            .map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber) as i16)
    }

    fn free(self) {
        // SAFETY: the set is null or a private copy.
        unsafe { pg_sys::bms_free(self.0) };
    }
}

/// Returns the hash of all columns. A row keeps it when it moves to the lake.
pub fn of_values(row: Slot<'_>) -> u64 {
    row.deform_all();
    let columns = row.descriptor().attributes().enumerate().filter(|(_, column)| column.is_stored());
    // SAFETY: each value has the type of its attribute.
    io::hash(&unsafe { io::image(columns.map(|(at, column)| as_in_lake(column.atttypid, row.value(at)))) })
}

/// Replaces the values that the lake returns with other bytes: it stores a tsquery as its text.
///
/// # Safety
/// The value has that type.
unsafe fn as_in_lake(ty: pg_sys::Oid, value: Option<pg_sys::Datum>) -> (pg_sys::Oid, Option<pg_sys::Datum>) {
    let Some(datum) = value else { return (ty, None) };
    match types::base(ty) {
        pg_sys::TSQUERYOID | pg_sys::TSQUERYARRAYOID => {
            // SAFETY: the value has this type.
            (pg_sys::TEXTOID, unsafe { io::output(datum, ty) }.into_datum())
        }
        _ => (ty, value),
    }
}
