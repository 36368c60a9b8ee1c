//! Heap tuples, and values whose types are checked against the columns that they are read from or written to.

use std::ptr::{NonNull, null_mut};

use pgrx::{
    FromDatum, IntoDatum,
    pg_sys::{self, Datum, FormData_pg_attribute, ItemPointerData, Oid},
};

use super::{descriptor::Descriptor, relation::Rel, snapshot::Snapshot};

/// A value or NULL for a new tuple or a scan key.
#[derive(Clone, Copy)]
pub enum Field<'a> {
    Null,
    /// A value of any type that is passed by value, such as an integer, an OID or a timestamp.
    Number(Datum),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> Field<'a> {
    pub fn number(value: impl Into<Datum>) -> Self {
        Self::Number(value.into())
    }

    pub fn text_or_null(value: Option<&'a str>) -> Self {
        value.map_or(Self::Null, Self::Text)
    }

    /// Returns a datum in the current memory context, or raises an error if the column would misread it.
    pub fn for_column(self, column: &FormData_pg_attribute) -> Option<Datum> {
        let (fits, datum) = match self {
            Self::Null => return None,
            Self::Number(value) => (column.attbyval, Some(value)),
            Self::Text(text) => ([pg_sys::TEXTOID, pg_sys::VARCHAROID].contains(&column.atttypid), text.into_datum()),
            Self::Bytes(bytes) => (column.atttypid == pg_sys::BYTEAOID, bytes.into_datum()),
        };
        assert!(fits, "a value does not have the type of column {}", column.attnum);
        datum
    }
}

#[derive(Clone, Copy)]
pub struct TupleHeader {
    pub tid: ItemPointerData,
    /// The number of stored columns. The table may have gained more since the tuple was written.
    pub columns: u32,
    /// The size of the whole tuple.
    pub bytes: u32,
    /// The transaction that wrote the tuple, even if it has been frozen since.
    pub xmin: pg_sys::TransactionId,
    /// The transaction or multixact that has last locked or deleted the tuple.
    pub xmax: pg_sys::TransactionId,
    pub infomask: u32,
    /// The TID of the next version, or the tuple's own.
    pub next_version: ItemPointerData,
}

impl TupleHeader {
    /// # Safety
    /// The tuple is valid.
    #[inline]
    pub unsafe fn read(tuple: pg_sys::HeapTuple) -> Self {
        // SAFETY: the tuple is valid, and any bits are valid transaction IDs.
        unsafe {
            let header = (*tuple).t_data;
            Self {
                tid: (*tuple).t_self,
                columns: u32::from((*header).t_infomask2) & pg_sys::HEAP_NATTS_MASK,
                bytes: (*tuple).t_len,
                xmin: (*header).t_choice.t_heap.t_xmin,
                xmax: (*header).t_choice.t_heap.t_xmax,
                infomask: (*header).t_infomask.into(),
                next_version: (*header).t_ctid,
            }
        }
    }

    /// Whether all of these bits are set in the infomask.
    pub fn has(self, bits: u32) -> bool {
        self.infomask & bits == bits
    }

    pub fn is_frozen(self) -> bool {
        self.has(pg_sys::HEAP_XMIN_FROZEN)
    }
}

/// A heap tuple with the descriptor of its row type.
#[derive(Clone, Copy)]
pub struct Tuple<'a>(NonNull<pg_sys::HeapTupleData>, Descriptor<'a>);

impl<'a> Tuple<'a> {
    /// # Safety
    /// The tuple has this row type, and stays valid during `'a`.
    pub unsafe fn new(tuple: pg_sys::HeapTuple, descriptor: Descriptor<'a>) -> Self {
        Self(NonNull::new(tuple).expect("a tuple is not null"), descriptor)
    }

    /// Builds a tuple in the current memory context. The columns after the last field are NULL.
    pub fn form(descriptor: Descriptor<'a>, fields: &[Field]) -> Self {
        let datums = descriptor.attributes().enumerate().map(|(at, column)| fields.get(at)?.for_column(column));
        let (mut values, mut nulls): (Vec<_>, Vec<_>) =
            datums.map(|datum| (datum.unwrap_or(Datum::null()), datum.is_none())).unzip();
        // SAFETY: both arrays have an entry for each column, and the type of each value has been checked.
        unsafe {
            Self::new(pg_sys::heap_form_tuple(descriptor.as_ptr(), values.as_mut_ptr(), nulls.as_mut_ptr()), descriptor)
        }
    }

    pub fn as_ptr(self) -> pg_sys::HeapTuple {
        self.0.as_ptr()
    }

    pub fn descriptor(self) -> Descriptor<'a> {
        self.1
    }

    pub fn tid(self) -> ItemPointerData {
        self.header().tid
    }

    pub fn header(self) -> TupleHeader {
        // SAFETY: the tuple is valid.
        unsafe { TupleHeader::read(self.as_ptr()) }
    }

    /// Whether no transaction has begun to replace or delete this version of the row. A writer clears the bit before it commits.
    pub fn is_latest(self) -> bool {
        self.header().has(pg_sys::HEAP_XMAX_INVALID)
    }

    /// Returns the content of a value of variable length, such as `text` or `bytea`. It is copied only if it was toasted.
    pub fn bytes(self, number: i16) -> Option<&'a [u8]> {
        assert!(self.1.column(number).attlen == -1, "column {number} has a fixed length");
        // SAFETY: the datum is a varlena in the tuple.
        unsafe { <&[u8]>::from_datum(self.column(number)?, false) }
    }

    /// Like [`Self::bytes`], for a column of type `text`.
    pub fn text(self, number: i16) -> Option<&'a str> {
        self.bytes(number).map(|bytes| std::str::from_utf8(bytes).expect("the database is encoded in UTF-8"))
    }

    /// Returns the value with an attribute number, which counts from one, or `None` for NULL.
    pub fn column(self, number: i16) -> Option<Datum> {
        assert!(number > 0 && number as usize <= self.1.count(), "the row has no column {number}");
        let mut is_null = false;
        // SAFETY: the tuple has the descriptor's row type, which has this attribute.
        let value = unsafe { pg_sys::heap_getattr(self.as_ptr(), number.into(), self.1.as_ptr(), &mut is_null) };
        (!is_null).then_some(value)
    }

    /// Returns the value of a column of integers or timestamps.
    pub fn number(self, number: i16) -> Option<i64> {
        self.column(number).map(|value| value.value() as i64)
    }

    /// Returns the value of a column of OIDs, or an invalid OID for NULL.
    pub fn oid(self, number: i16) -> Oid {
        (self.number(number).unwrap_or(0) as u32).into()
    }

    /// Converts a value to an owned type such as `String`, or raises an error if the column has another type.
    pub fn get<T: FromDatum + IntoDatum + serde::de::DeserializeOwned>(self, number: i16) -> Option<T> {
        assert!(T::is_compatible_with(self.1.column(number).atttypid), "column {number} has an unexpected type");
        // SAFETY: the datum has the representation of `T`, whose last bound proves that it borrows nothing from the tuple.
        unsafe { T::from_datum(self.column(number)?, false) }
    }
}

/// Writes to a system catalog or to one of the extension's tables, and maintains its indexes, which must be on plain columns.
/// These methods run no triggers and check no privileges.
impl Rel<'_> {
    pub fn insert_row(self, fields: &[Field]) {
        let row = Tuple::form(self.descriptor(), fields);
        // SAFETY: the table is open, and the tuple has its row type.
        unsafe { pg_sys::CatalogTupleInsert(self.as_ptr(), row.as_ptr()) };
    }

    /// Replaces a row that a scan has found, or raises an error if it has been changed since.
    pub fn update_row(self, mut tid: ItemPointerData, fields: &[Field]) {
        let row = Tuple::form(self.descriptor(), fields);
        // SAFETY: the table is open, and the tuple has its row type.
        self.with_stored_row(tid, || unsafe { pg_sys::CatalogTupleUpdate(self.as_ptr(), &raw mut tid, row.as_ptr()) });
    }

    /// Deletes a row that a scan has found, or raises an error if it has been changed since.
    pub fn delete_row(self, mut tid: ItemPointerData) {
        // SAFETY: the table is open.
        self.with_stored_row(tid, || unsafe { pg_sys::CatalogTupleDelete(self.as_ptr(), &raw mut tid) });
    }
}

/// Writes to heap storage alone. These methods maintain no indexes.
impl<'a> Rel<'a> {
    /// Inserts a row with a command ID and the options of `heap_insert`. The result has its TID.
    pub fn insert_tuple(self, fields: &[Field], command: u32, options: u32) -> Tuple<'a> {
        let row = Tuple::form(self.descriptor(), fields);
        // SAFETY: the table is open, and the tuple has its row type.
        unsafe { pg_sys::heap_insert(self.as_ptr(), row.as_ptr(), command, options as i32, null_mut()) };
        row
    }

    /// Deletes a stored row, and does nothing if another command has changed it.
    pub fn try_delete_tuple(self, mut tid: ItemPointerData, command: u32, waits: bool) {
        let mut failure = pg_sys::TM_FailureData::default();
        // SAFETY: the table is open, and the snapshot for a cross-check is optional.
        self.with_stored_row(tid, || unsafe {
            pg_sys::heap_delete(self.as_ptr(), &raw mut tid, command, null_mut(), waits, &raw mut failure, false)
        });
    }

    /// Locks a row that a scan has found, and that a snapshot keeps from being removed.
    pub fn lock_tuple(
        self,
        tid: ItemPointerData,
        command: u32,
        mode: pg_sys::LockTupleMode::Type,
        wait: pg_sys::LockWaitPolicy::Type,
        follows_updates: bool,
    ) -> pg_sys::TM_Result::Type {
        let mut tuple = pg_sys::HeapTupleData { t_self: tid, ..Default::default() };
        let (mut buffer, mut failure) = (0, pg_sys::TM_FailureData::default());
        // SAFETY: the table is open, and the call returns a pinned buffer.
        self.with_stored_row(tid, || unsafe {
            let result = pg_sys::heap_lock_tuple(
                self.as_ptr(),
                &raw mut tuple,
                command,
                mode,
                wait,
                follows_updates,
                &raw mut buffer,
                &raw mut failure,
            );
            pg_sys::ReleaseBuffer(buffer);
            result
        })
    }

    /// Runs `f` while the page of a row is pinned, which keeps the row from being pruned. Raises an error if there is no row
    /// at this TID, because heap's functions that change one would follow any line pointer.
    pub fn with_stored_row<T>(self, tid: ItemPointerData, f: impl FnOnce() -> T) -> T {
        let (block, offset) = pgrx::itemptr::item_pointer_get_both(tid);
        // This number would extend the relation.
        assert!(block != pg_sys::InvalidBlockNumber, "a TID names a block");
        // SAFETY: the table is open, and the page is locked while it is read. A block that does not exist raises an error.
        let (buffer, exists) = unsafe {
            let buffer = pg_sys::ReadBuffer(self.as_ptr(), block);
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let page = pg_sys::BufferGetPage(buffer);
            let exists = (1..=pg_sys::PageGetMaxOffsetNumber(page)).contains(&offset)
                && (*pg_sys::PageGetItemId(page, offset)).lp_flags() == pg_sys::LP_NORMAL;
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            (buffer, exists)
        };
        assert!(exists, "relation {} has no row at ({block},{offset})", self.oid().to_u32());
        let result = f();
        // SAFETY: the buffer was pinned above. After an error, PostgreSQL releases it.
        unsafe { pg_sys::ReleaseBuffer(buffer) };
        result
    }

    /// Reads the row at a TID, if a snapshot sees it. A block that does not exist raises an error.
    pub fn read_tuple<T>(
        self,
        tid: ItemPointerData,
        snapshot: Snapshot<'_>,
        read: impl FnOnce(Tuple<'_>) -> T,
    ) -> Option<T> {
        let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self: tid, ..Default::default() }, 0);
        // SAFETY: the tuple belongs to the table, and its buffer is pinned until it has been read.
        unsafe {
            pg_sys::heap_fetch(self.as_ptr(), snapshot.as_ptr(), &raw mut tuple, &raw mut buffer, false)
                .then_some(())?;
            let found = read(Tuple::new(&raw mut tuple, self.descriptor()));
            pg_sys::ReleaseBuffer(buffer);
            Some(found)
        }
    }
}
