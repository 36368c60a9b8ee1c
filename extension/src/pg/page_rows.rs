//! Reads the rows of a sequential scan a page at a time, and a column at a time.
//!
//! Heap's own scan still reads each page, prunes it, and decides which rows are visible. What this saves is the executor's work
//! for each row: storing it in a slot, and deforming all columns up to the last one that is needed.

use pgrx::pg_sys::{self, Datum};

use super::{
    handles::{Descriptor, Rel, Slot},
    statistics::{self, Counter},
};

const CACHE_LINE_BYTES: usize = 64;

/// A row of a pinned page.
#[derive(Clone, Copy)]
pub struct PageRow {
    header: pg_sys::HeapTupleHeader,
    bytes: u16,
    item: pg_sys::OffsetNumber,
    /// The number of its first attributes that have a fixed width and are not NULL, and so have fixed offsets.
    fixed: u16,
    /// The position of the attribute that a walk through the row has reached, and the end of the value before it.
    next: u16,
    end: u16,
}

impl PageRow {
    /// Whether one of its values may be larger than a page, even if it is compressed.
    ///
    /// # Safety
    /// Its page is still pinned.
    pub unsafe fn has_toast(&self) -> bool {
        // SAFETY: the pin keeps the row in its place.
        unsafe { (*self.header).t_infomask & pg_sys::HEAP_HASEXTERNAL as u16 != 0 }
    }

    /// Stores the row as its scan would.
    ///
    /// # Safety
    /// The scan is still at its page. The slot has the table's row type, and can hold a tuple in a buffer.
    pub unsafe fn store(&self, scan: pg_sys::TableScanDesc, slot: Slot<'_>) {
        // SAFETY: the scan's own tuple has the table and the block of its current row.
        unsafe {
            let scan = scan.cast::<pg_sys::HeapScanDescData>();
            let tuple = &raw mut (*scan).rs_ctup;
            ((*tuple).t_data, (*tuple).t_len, (*tuple).t_self.ip_posid) = (self.header, self.bytes.into(), self.item);
            pg_sys::ExecStoreBufferHeapTuple(tuple, slot.as_ptr(), (*scan).rs_cbuf);
        }
    }
}

const _: () = assert!(cfg!(target_endian = "little"), "items and varlena headers are read in this byte order");

struct Attribute {
    /// This is -1 for a varlena.
    length: i16,
    /// The alignment, less one.
    padding: usize,
    is_by_value: bool,
    /// The value in rows that are older than the column.
    missing: Option<Datum>,
}

/// Takes columns from the rows of a table.
pub struct PageColumns {
    attributes: Vec<Attribute>,
    /// Where each attribute of the fixed-width prefix ends, after a zero. This holds up to a row's first NULL.
    ends: Vec<usize>,
    values: Vec<Option<Datum>>,
}

impl PageColumns {
    /// `last` is the highest number of a column that will be read. The values may point into the descriptor.
    pub fn new(descriptor: Descriptor<'_>, last: i16) -> Self {
        let attribute = |number: i16| {
            let (column, mut is_null) = (descriptor.column(number), false);
            assert!(column.attlen != -2, "no column of a table is a C string");
            // SAFETY: the descriptor has the attribute.
            let missing = unsafe { pg_sys::getmissingattr(descriptor.as_ptr(), number.into(), &raw mut is_null) };
            let alignment = match column.attalign as u8 {
                pg_sys::TYPALIGN_CHAR => 1,
                pg_sys::TYPALIGN_SHORT => pg_sys::ALIGNOF_SHORT,
                pg_sys::TYPALIGN_INT => pg_sys::ALIGNOF_INT,
                _ => pg_sys::ALIGNOF_DOUBLE,
            };
            Attribute {
                length: column.attlen,
                padding: alignment as usize - 1,
                is_by_value: column.attbyval,
                missing: (!is_null).then_some(missing),
            }
        };
        let attributes = Vec::from_iter((1..=last).map(attribute));
        let mut ends = vec![0];
        for fixed in attributes.iter().take_while(|it| it.length > 0) {
            ends.push(fixed.aligned(ends[ends.len() - 1]) + fixed.length as usize);
        }
        Self { attributes, ends, values: Vec::new() }
    }

    /// Replaces `rows` with the scan's current row and the rest of its page. The scan continues with the next page.
    ///
    /// # Safety
    /// The scan is a sequential scan of heap's on this table, with an MVCC snapshot and no keys, and has just returned a row.
    pub unsafe fn take_page(&self, scan: pg_sys::TableScanDesc, rows: &mut Vec<PageRow>) {
        // SAFETY: in page mode, the scan has listed the visible rows of its pinned page, and its position is in that list.
        unsafe {
            assert!((*scan).rs_flags & pg_sys::ScanOptions::SO_ALLOW_PAGEMODE != 0, "the scan lists visible rows");
            let heap = &mut *scan.cast::<pg_sys::HeapScanDescData>();
            let page = pg_sys::BufferGetPage(heap.rs_cbuf);
            let items = (&raw const (*page.cast::<pg_sys::PageHeaderData>()).pd_linp).cast::<u32>();
            let visible = &heap.rs_vistuples[heap.rs_cindex as usize..heap.rs_ntuples as usize];
            // An item has its offset in the lowest 15 bits and its length in the highest.
            let word_of = |item: u16| *items.add(usize::from(item) - 1);
            let start_of = |item: u16| page.add((word_of(item) & 0x7fff) as usize);
            // Waiting for memory would take most of the time, unless all rows are requested at once.
            for start in visible.iter().map(|item| start_of(*item)) {
                prefetch(start);
                prefetch(start.wrapping_add(CACHE_LINE_BYTES));
            }
            rows.clear();
            rows.extend(visible.iter().map(|&item| {
                let header: pg_sys::HeapTupleHeader = start_of(item).cast();
                let mut fixed = stored(header).min(self.ends.len() - 1);
                if let Some(bits) = null_bits(header)
                    && let Some(byte) = (0..fixed.div_ceil(8)).find(|byte| *bits.add(*byte) != u8::MAX)
                {
                    fixed = fixed.min(8 * byte + (*bits.add(byte)).trailing_ones() as usize);
                }
                let (fixed, end) = (fixed as u16, self.ends[fixed] as u16);
                PageRow { header, bytes: (word_of(item) >> 17) as u16, item, fixed, next: fixed, end }
            }));
            heap.rs_cindex = heap.rs_ntuples - 1;
            statistics::count(Rel::new(heap.rs_base.rs_rd), Counter::RowsScanned, rows.len() as i64 - 1);
        }
    }

    /// Returns the values of a column. It is fastest to ask for the columns in their order.
    ///
    /// # Safety
    /// The rows come from [`Self::take_page`], and their scan has not been continued.
    pub unsafe fn column(&mut self, number: i16, rows: &mut [PageRow]) -> &[Option<Datum>] {
        let Self { attributes, ends, values } = self;
        let at = number as usize - 1;
        let (attribute, before) = (&attributes[at], &attributes[..at]);
        let fixed_offset = ends.get(at + 1).map_or(0, |end| end - attribute.length as usize);
        values.clear();
        // SAFETY: this follows the layout of a heap tuple, as `heap_deform_tuple` does.
        values.extend(rows.iter_mut().map(|row| unsafe {
            let data = row.header.cast::<u8>().add((*row.header).t_hoff.into());
            if at < row.fixed.into() {
                return Some(attribute.fetch(data.add(fixed_offset)));
            } else if at >= stored(row.header) {
                return attribute.missing;
            }
            let bits = null_bits(row.header);
            let is_null = |at: usize| bits.is_some_and(|bits| *bits.add(at / 8) & 1 << (at % 8) == 0);
            if is_null(at) {
                return None;
            }
            let (mut next, mut end) = (usize::from(row.next), usize::from(row.end));
            if next > at {
                (next, end) = (row.fixed.into(), ends[usize::from(row.fixed)]);
            }
            for (position, other) in before.iter().enumerate().skip(next) {
                if !is_null(position) {
                    end = other.start(data, end);
                    end += if other.length > 0 { other.length as usize } else { varlena_bytes(data.add(end)) };
                }
            }
            (row.next, row.end) = (at as u16, end as u16);
            Some(attribute.fetch(data.add(attribute.start(data, end))))
        }));
        values
    }
}

#[inline(always)]
fn prefetch(_address: *const std::ffi::c_char) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: each such processor has the instruction, which accepts any address.
    unsafe {
        std::arch::x86_64::_mm_prefetch(_address, std::arch::x86_64::_MM_HINT_T0)
    };
}

/// Returns the number of attributes that a row has.
///
/// # Safety
/// The header is valid.
#[inline(always)]
unsafe fn stored(header: pg_sys::HeapTupleHeader) -> usize {
    // SAFETY: the condition is the same.
    usize::from(unsafe { (*header).t_infomask2 } & pg_sys::HEAP_NATTS_MASK as u16)
}

/// Returns the bitmap in which a zero stands for NULL, if a row has one.
///
/// # Safety
/// The header is valid.
#[inline(always)]
unsafe fn null_bits(header: pg_sys::HeapTupleHeader) -> Option<*const u8> {
    // SAFETY: the condition is the same.
    unsafe { ((*header).t_infomask & pg_sys::HEAP_HASNULL as u16 != 0).then_some((&raw const (*header).t_bits).cast()) }
}

impl Attribute {
    #[inline(always)]
    fn aligned(&self, offset: usize) -> usize {
        (offset + self.padding) & !self.padding
    }

    /// Returns the offset of its value. A varlena with a short header is not aligned, and begins with another byte than the
    /// padding's zero.
    ///
    /// # Safety
    /// A row has a value of the attribute, and the one before that ends at this offset.
    #[inline(always)]
    unsafe fn start(&self, data: *const u8, end: usize) -> usize {
        // SAFETY: the value or its padding begins there.
        if self.length > 0 || unsafe { *data.add(end) } == 0 { self.aligned(end) } else { end }
    }

    /// # Safety
    /// A value of the attribute begins at this address.
    #[inline(always)]
    unsafe fn fetch(&self, start: *mut u8) -> Datum {
        // SAFETY: a value that is passed by value has one of these lengths.
        unsafe {
            match self.length {
                _ if !self.is_by_value => start.into(),
                8 => start.cast::<i64>().read_unaligned().into(),
                4 => start.cast::<i32>().read_unaligned().into(),
                2 => start.cast::<i16>().read_unaligned().into(),
                _ => start.cast::<i8>().read().into(),
            }
        }
    }
}

/// # Safety
/// A stored varlena begins at this address.
#[inline(always)]
unsafe fn varlena_bytes(start: *const u8) -> usize {
    // SAFETY: the first byte tells the length of the header. The only stored external value is a TOAST pointer.
    unsafe {
        match *start {
            1 => 2 + size_of::<pg_sys::varatt_external>(),
            short if short & 1 == 1 => usize::from(short >> 1),
            _ => (start.cast::<u32>().read_unaligned() >> 2) as usize,
        }
    }
}
