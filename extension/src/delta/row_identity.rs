//! Identifies the rows of a real table by their values, because TIDs survive neither pruning nor a dump.
//!
//! A tombstone has the hash of its row's newest version, which pairs the two for as long as they are undrained.

use pgrx::pg_sys::{self, IndexAttrBitmapKind, Relation, TupleTableSlot};

use crate::pg::{compat, io};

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
        let next = |last: &i32| Some(pg_sys::bms_next_member(set, *last)).filter(|member| *member >= 0);
        let keys = || {
            std::iter::successors(next(&-1), next).map(|member| member + pg_sys::FirstLowInvalidHeapAttributeNumber - 1)
        };
        let is_null = |at: i32| *(*row).tts_isnull.add(at as usize);
        let value = |at: i32| (attribute(at).atttypid, (!is_null(at)).then(|| *(*row).tts_values.add(at as usize)));
        let key = io::image(keys().map(value));
        let is_unique = (*table).rd_pkindex != pg_sys::InvalidOid || !(key.is_empty() || keys().any(is_null));
        let hash = if is_unique { io::hash(&key) } else { of_values(row) };
        Identity { key, hash: hash as i64 }
    }
}

/// Returns the hash of all columns.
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
            (!attribute.attisdropped).then_some((attribute.atttypid, value))
        };
        io::hash(&io::image((0..(*descriptor).natts as usize).filter_map(value)))
    }
}
