//! Identifies the rows of a real table by their values, because TIDs survive neither pruning nor a dump.
//!
//! A tombstone has the hash of its row's newest version, which pairs the two for as long as they are undrained.
//!
//! For example, `coldfront.set_aside_conflicts()` has to find the new version that belongs to the tombstone of an
//! UPDATE. After VACUUM FULL, the TID in that tombstone may name an unrelated row, which must not be set aside in its
//! stead.

use pgrx::{
    IntoDatum,
    pg_sys::{self, IndexAttrBitmapKind, Relation, TupleTableSlot},
};

use crate::pg::{compat, io};

unsafe extern "C" {
    /// `utils/datum.h`. It compares the stored bytes, and cannot fail for valid values.
    fn datumIsEqual(one: pg_sys::Datum, other: pg_sys::Datum, is_by_value: bool, length: i32) -> bool;
}

pub struct Identity {
    /// The bytes of the columns to which a foreign key could refer.
    pub key: Vec<u8>,
    /// The hash of those columns if they are unique, and otherwise of the whole row.
    pub hash: i64,
}

/// # Safety
/// The table is open, and the slot holds one of its rows.
pub unsafe fn of(table: Relation, row: *mut TupleTableSlot) -> Identity {
    // SAFETY: the set holds attributes of the table, and the row is deformed first.
    unsafe {
        let set = pg_sys::RelationGetIndexAttrBitmap(table, IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
        pg_sys::slot_getallattrs(row);
        let attribute = |at: i32| &*compat::attribute((*table).rd_att, at);
        let keys = || members(set);
        let is_null = |at: i32| *(*row).tts_isnull.add(at as usize);
        let value = |at: i32| (attribute(at).atttypid, (!is_null(at)).then(|| *(*row).tts_values.add(at as usize)));
        let key = io::image(keys().map(value));
        let is_unique = (*table).rd_pkindex != pg_sys::InvalidOid || !(key.is_empty() || keys().any(is_null));
        let hash = if is_unique { io::hash(&key) } else { of_values(row) };
        Identity { key, hash: hash as i64 }
    }
}

/// A cheap test that a new version has the identity of the stored row at a TID. It may fail to notice that.
///
/// # Safety
/// The table is open, `at` is a row of its heap part, and the slot has its row type.
pub unsafe fn is_kept(table: Relation, at: pg_sys::ItemPointerData, new: *mut TupleTableSlot) -> bool {
    let (mut old, mut buffer) = (pg_sys::HeapTupleData { t_self: at, ..Default::default() }, 0);
    // SAFETY: the set holds attributes of the table, and the buffer is pinned while the row is read.
    unsafe {
        let set = pg_sys::RelationGetIndexAttrBitmap(table, IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
        let (old, any) = (&raw mut old, &raw mut pg_sys::SnapshotAnyData);
        let is_same = |at: i32| {
            let (column, mut was_null, mut is_null) = (&*compat::attribute((*table).rd_att, at), false, false);
            let before = pg_sys::heap_getattr(old, at + 1, (*table).rd_att, &mut was_null);
            let after = pg_sys::slot_getattr(new, at + 1, &raw mut is_null);
            !was_null && !is_null && datumIsEqual(before, after, column.attbyval, column.attlen.into())
        };
        let is_found = !set.is_null() && pg_sys::heap_fetch(table, any, old, &raw mut buffer, false);
        let is_kept = is_found && members(set).all(is_same);
        if is_found {
            pg_sys::ReleaseBuffer(buffer);
        }
        pg_sys::bms_free(set);
        is_kept
    }
}

/// Returns the zero-based attributes in a set, which outlives the result.
unsafe fn members(set: *const pg_sys::Bitmapset) -> impl Iterator<Item = i32> {
    // SAFETY: the set is null or valid.
    let next = move |last: &i32| Some(unsafe { pg_sys::bms_next_member(set, *last) }).filter(|member| *member >= 0);
    std::iter::successors(next(&-1), next).map(|member| member + pg_sys::FirstLowInvalidHeapAttributeNumber - 1)
}

/// Returns the hash of all columns. A row keeps it when it moves to the lake.
///
/// # Safety
/// The slot holds a row.
pub unsafe fn of_values(row: *mut TupleTableSlot) -> u64 {
    // SAFETY: the row is deformed first, and has each attribute of its descriptor.
    unsafe {
        pg_sys::slot_getallattrs(row);
        let descriptor = (*row).tts_tupleDescriptor;
        let value = |at: usize| {
            let attribute = &*compat::attribute(descriptor, at as i32);
            let value = (!*(*row).tts_isnull.add(at)).then(|| *(*row).tts_values.add(at));
            (!attribute.attisdropped).then(|| as_in_lake(attribute.atttypid, value))
        };
        io::hash(&io::image((0..(*descriptor).natts as usize).filter_map(value)))
    }
}

/// Replaces the values that the lake returns with other bytes: it stores -0 as 0, and a tsquery as its text.
unsafe fn as_in_lake(ty: pg_sys::Oid, value: Option<pg_sys::Datum>) -> (pg_sys::Oid, Option<pg_sys::Datum>) {
    let Some(datum) = value else { return (ty, None) };
    match ty {
        pg_sys::FLOAT4OID if f32::from_bits(datum.value() as u32) == 0.0 => (ty, Some(0_usize.into())),
        pg_sys::FLOAT8OID if f64::from_bits(datum.value() as u64) == 0.0 => (ty, Some(0_usize.into())),
        // SAFETY: the value has this type.
        pg_sys::TSQUERYOID => (pg_sys::TEXTOID, unsafe { io::output(datum, ty) }.into_datum()),
        _ => (ty, value),
    }
}
