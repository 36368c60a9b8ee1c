//! Slots, in which the executor passes rows.

use std::{
    marker::PhantomData,
    ptr::{NonNull, null_mut},
};

use pgrx::pg_sys::{self, Datum, ItemPointerData, Oid};

use super::{
    descriptor::Descriptor,
    relation::Rel,
    snapshot::Snapshot,
    tuple::{Tuple, TupleHeader},
};

/// A slot, which may be empty.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct Slot<'a>(NonNull<pg_sys::TupleTableSlot>, PhantomData<&'a ()>);

impl<'a> Slot<'a> {
    /// # Safety
    /// The slot stays valid during `'a`, and has a descriptor. The memory of a row lives as long as the slot holds it.
    pub unsafe fn new(pointer: *mut pg_sys::TupleTableSlot) -> Self {
        debug_assert!(!pointer.is_null());
        // SAFETY: a valid pointer is not null.
        Self(unsafe { NonNull::new_unchecked(pointer) }, PhantomData)
    }

    /// # Safety
    /// The pointer is null, or satisfies the conditions of [`Self::new`].
    pub unsafe fn optional(pointer: *mut pg_sys::TupleTableSlot) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self(pointer, PhantomData))
    }

    pub fn as_ptr(self) -> *mut pg_sys::TupleTableSlot {
        self.0.as_ptr()
    }

    /// Reads fields of the slot. No reference is returned, because PostgreSQL changes them with each row.
    pub fn read<T>(self, fields: fn(&pg_sys::TupleTableSlot) -> T) -> T {
        // SAFETY: the slot is valid.
        fields(unsafe { self.0.as_ref() })
    }

    pub fn descriptor(self) -> Descriptor<'a> {
        // SAFETY: a slot pins its descriptor.
        unsafe { Descriptor::new(self.read(|slot| slot.tts_tupleDescriptor)) }
    }

    pub fn is_empty(self) -> bool {
        u32::from(self.read(|slot| slot.tts_flags)) & pg_sys::TTS_FLAG_EMPTY != 0
    }

    pub fn tid(self) -> ItemPointerData {
        self.read(|slot| slot.tts_tid)
    }

    pub fn set_tid(self, tid: ItemPointerData) {
        // SAFETY: the slot is valid.
        unsafe { (*self.as_ptr()).tts_tid = tid };
    }

    /// Returns the value of the system column `tableoid`.
    pub fn table(self) -> Oid {
        self.read(|slot| slot.tts_tableOid)
    }

    pub fn set_table(self, table: Oid) {
        // SAFETY: the slot is valid.
        unsafe { (*self.as_ptr()).tts_tableOid = table };
    }

    /// Extracts the first `count` values from the tuple, unless that has been done.
    #[inline]
    fn deform(self, count: usize) {
        if (self.read(|slot| slot.tts_nvalid) as usize) < count {
            assert!(!self.is_empty() && count <= self.descriptor().count(), "the slot has no such value");
            // SAFETY: the slot has a row with this many attributes.
            unsafe { pg_sys::slot_getsomeattrs_int(self.as_ptr(), count as i32) };
        }
    }

    /// Extracts all values at once, which is faster than one at a time.
    pub fn deform_all(self) {
        self.deform(self.descriptor().count());
    }

    /// Returns the value with a zero-based index, or `None` for NULL. A datum may point into the slot's current row.
    #[inline]
    pub fn value(self, at: usize) -> Option<Datum> {
        self.deform(at.saturating_add(1));
        let (values, nulls) = self.read(|slot| (slot.tts_values, slot.tts_isnull));
        // SAFETY: both arrays are valid as far as the row has been deformed.
        unsafe { (!*nulls.add(at)).then(|| *values.add(at)) }
    }

    /// Like [`Self::value`], for an attribute number, which counts from one.
    #[inline]
    pub fn column(self, number: i16) -> Option<Datum> {
        self.value((number - 1) as usize)
    }

    /// Returns the row as a heap tuple. If the slot holds none, the result is a copy in the current memory context.
    pub fn heap_tuple(self) -> pg_sys::HeapTuple {
        assert!(!self.is_empty(), "the slot has no row");
        // SAFETY: the slot has a row.
        unsafe { pg_sys::ExecFetchSlotHeapTuple(self.as_ptr(), false, null_mut()) }
    }

    /// Returns the size and the header fields of [`Self::heap_tuple`].
    pub fn header(self) -> TupleHeader {
        // SAFETY: the tuple has the slot's row type, and is not used after this call.
        unsafe { Tuple::new(self.heap_tuple(), self.descriptor()) }.header()
    }

    pub fn can_pin_buffers(self) -> bool {
        self.read(|slot| slot.tts_ops) == &raw const pg_sys::TTSOpsBufferHeapTuple
    }

    /// Returns the row and the buffer that the slot has pinned for it, if the row is still in its page.
    pub fn in_buffer(self) -> Option<(pg_sys::HeapTuple, pg_sys::Buffer)> {
        self.can_pin_buffers().then_some(())?;
        // SAFETY: the operations of a slot tell its struct.
        let slot = unsafe { &*self.as_ptr().cast::<pg_sys::BufferHeapTupleTableSlot>() };
        (slot.buffer != pg_sys::InvalidBuffer as i32).then_some((slot.base.tuple, slot.buffer))
    }

    /// Runs `f` on a row that a scan has found, while its page is locked against changes.
    ///
    /// # Safety
    /// `f` does not change the slot.
    pub unsafe fn with_locked_page<T>(self, f: impl FnOnce(pg_sys::HeapTuple, pg_sys::Buffer) -> T) -> T {
        let (tuple, buffer) = self.in_buffer().expect("the row is in a buffer");
        // SAFETY: the slot pins the buffer. After an error, PostgreSQL releases the lock.
        unsafe {
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let result = f(tuple, buffer);
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            result
        }
    }

    /// Whether a snapshot sees a row that a scan has found.
    pub fn is_visible_to(self, snapshot: Snapshot<'_>) -> bool {
        // SAFETY: the tuple is in this buffer, which is locked.
        unsafe {
            self.with_locked_page(|tuple, buffer| {
                pg_sys::HeapTupleSatisfiesVisibility(tuple, snapshot.as_ptr(), buffer)
            })
        }
    }

    pub fn clear(self) {
        // SAFETY: the slot is valid.
        unsafe { pg_sys::ExecClearTuple(self.as_ptr()) };
    }

    /// Sets the value with a zero-based index.
    ///
    /// # Safety
    /// The slot is virtual or is being filled. The value has the attribute's type, and lives as long as the slot holds it.
    #[inline]
    pub unsafe fn set_value(self, at: usize, value: Option<Datum>) {
        assert!(at < self.descriptor().count(), "the slot has no such value");
        let (values, nulls) = self.read(|slot| (slot.tts_values, slot.tts_isnull));
        // SAFETY: both arrays have an entry for each attribute.
        unsafe { (*values.add(at), *nulls.add(at)) = (value.unwrap_or(Datum::null()), value.is_none()) };
    }

    /// Stores a row as its values alone, which a slot of any kind can hold. It has no system column apart from `tableoid`.
    ///
    /// # Safety
    /// There is a value of the right type for each attribute, which lives as long as the slot holds it.
    #[inline]
    pub unsafe fn store_values(self, values: &[Datum], nulls: &[bool]) {
        let (slot, count) = (self.as_ptr(), self.descriptor().count());
        // SAFETY: both arrays of the slot have an entry for each attribute. Clearing a slot raises no error, so it needs no
        // guard, whose cost matters for each row.
        unsafe {
            (*(*slot).tts_ops).clear.expect("every slot can be cleared")(slot);
            std::slice::from_raw_parts_mut((*slot).tts_values, count).copy_from_slice(values);
            std::slice::from_raw_parts_mut((*slot).tts_isnull, count).copy_from_slice(nulls);
            (*slot).tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
            (*slot).tts_nvalid = count as i16;
        }
    }

    /// Stores a row whose values are all NULL.
    pub fn store_nulls(self) {
        // SAFETY: the slot is valid, and has a descriptor.
        unsafe { pg_sys::ExecStoreAllNullTuple(self.as_ptr()) };
    }
}

/// The form in which a slot holds its row.
#[derive(Clone, Copy)]
pub enum SlotKind {
    Virtual,
    HeapTuple,
    MinimalTuple,
}

impl SlotKind {
    pub fn operations(self) -> *const pg_sys::TupleTableSlotOps {
        match self {
            Self::Virtual => &raw const pg_sys::TTSOpsVirtual,
            Self::HeapTuple => &raw const pg_sys::TTSOpsHeapTuple,
            Self::MinimalTuple => &raw const pg_sys::TTSOpsMinimalTuple,
        }
    }
}

/// A slot in the current memory context, which is freed when this value is dropped. That also unpins the buffer of its row.
pub struct OwnedSlot<'a>(Slot<'a>);

impl<'a> OwnedSlot<'a> {
    /// Creates a slot into which the rows of a table can be fetched.
    pub fn for_table(table: Rel<'a>) -> Self {
        // SAFETY: the table is open, and the slot lives as long as its handle can be borrowed from the result.
        Self(unsafe { Slot::new(pg_sys::table_slot_create(table.as_ptr(), null_mut())) })
    }

    pub fn new(descriptor: Descriptor<'a>, kind: SlotKind) -> Self {
        // SAFETY: the descriptor outlives the slot, which lives as long as its handle can be borrowed from the result.
        Self(unsafe { Slot::new(pg_sys::MakeSingleTupleTableSlot(descriptor.as_ptr(), kind.operations())) })
    }

    pub fn get(&self) -> Slot<'_> {
        self.0
    }
}

impl Drop for OwnedSlot<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has created the slot, and no borrowed handle remains.
            unsafe { pg_sys::ExecDropSingleTupleTableSlot(self.0.as_ptr()) };
        }
    }
}
