//! Fetches rows from a cursor in Arrow format, for the archiver's export. Each tuple is deformed once, and is neither
//! converted to text nor sent as a separate protocol message.
//!
//! The cursor is an ordinary one, so PostgreSQL manages its snapshot, locks and memory.

use std::{ffi::CString, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, Field, Schema};
use coldfront_core::{allocator, cpu_yield::CpuYield, sqlstate};
use pgrx::{PgMemoryContexts, pg_extern, pg_guard, pg_sys};

use crate::{
    convert::{self, KEPT_BUFFER_BYTES, write::Column},
    error::{Error, OrRaise, Result},
    pg::{catalog, io},
};

/// Maximum number of rows per fetch. The batch size can be checked only between fetches.
const FETCH_ROWS_MAX: usize = 128;
/// Number of rows between opportunities to yield the CPU.
const ROWS_PER_YIELD: usize = 64;
/// An error identifies a row by this many of its leading values, skipping those longer than this.
const SHOWN_VALUES_MAX: usize = 8;
const SHOWN_VALUE_MAX_BYTES: usize = 64;

/// Returns a cursor's next rows as an Arrow IPC stream with one batch of about `max_bytes`, or NULL at the end.
#[pg_extern]
fn _fetch_arrow(cursor: &str, max_bytes: i32) -> Option<Vec<u8>> {
    let name = CString::new(cursor).unwrap_or_default();
    // SAFETY: the name is a C string; the portal is only looked up.
    let portal = unsafe { pg_sys::GetPortalByName(name.as_ptr()) };
    if portal.is_null() {
        Error::value("34000", format!("cursor \"{cursor}\" does not exist")).raise();
    }
    let target_bytes = usize::try_from(max_bytes).unwrap_or(0);
    if target_bytes == 0 {
        Error::value(sqlstate::INVALID_PARAMETER, format!("batch size must be positive, not {max_bytes}")).raise();
    }
    allocator::keep_buffers(KEPT_BUFFER_BYTES);
    let mut receiver = Receiver::new();
    while receiver.bytes < target_bytes {
        // Rows may be large, so fetch one first and then estimate how many more will fit.
        let fitting = (target_bytes - receiver.bytes) / (receiver.bytes / receiver.rows.max(1)).max(1);
        let count = if receiver.rows == 0 { 1 } else { fitting.clamp(1, FETCH_ROWS_MAX) };
        // SAFETY: the portal exists, and the receiver outlives the call. PostgreSQL checks that the portal returns rows.
        let fetched = unsafe {
            let destination = (&raw mut *receiver).cast::<pg_sys::DestReceiver>();
            let forward = pg_sys::FetchDirection::FETCH_FORWARD;
            pg_sys::PortalRunFetch(portal, forward, count as std::ffi::c_long, destination)
        };
        if fetched < count as u64 {
            break;
        }
    }
    receiver.finish().or_raise()
}

/// A `DestReceiver` that builds Arrow columns. PostgreSQL passes the address of the first field to the callbacks.
#[repr(C)]
struct Receiver {
    callbacks: pg_sys::DestReceiver,
    columns: Vec<Column>,
    fields: Vec<Field>,
    rows: usize,
    bytes: usize,
    cpu_yield: CpuYield,
    /// Holds detoasted values, and is reset after each row.
    row_memory: PgMemoryContexts,
}

impl Receiver {
    fn new() -> Box<Self> {
        let callbacks = pg_sys::DestReceiver {
            receiveSlot: Some(receive),
            rStartup: Some(start),
            rShutdown: Some(done),
            rDestroy: Some(done),
            mydest: pg_sys::CommandDest::DestNone,
        };
        let row_memory = PgMemoryContexts::new("coldfront row");
        Box::new(Self {
            callbacks,
            columns: Vec::new(),
            fields: Vec::new(),
            rows: 0,
            bytes: 0,
            cpu_yield: CpuYield::begin(),
            row_memory,
        })
    }

    /// Creates a builder for each of the cursor's columns.
    ///
    /// # Safety
    /// `row` is a valid tuple descriptor.
    unsafe fn describe(&mut self, row: pg_sys::TupleDesc) -> Result<()> {
        // SAFETY: `row` is a valid tuple descriptor, and every index is below `natts`.
        let attributes = unsafe { (0..(*row).natts).map(|at| crate::pg::compat::attribute(row, at)) };
        for attribute in attributes {
            // SAFETY: the attribute belongs to a valid descriptor.
            let (type_oid, typmod, name) = unsafe {
                ((*attribute).atttypid, (*attribute).atttypmod, catalog::text((*attribute).attname.data.as_ptr()))
            };
            let ty = convert::column_type(type_oid, typmod).map_err(|why| {
                let message = format!("coldfront: column \"{name}\" cannot be stored in Iceberg: {why}");
                Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, why.hint())
            })?;
            self.fields.push(Field::new(name.clone(), ty.arrow_type(), true));
            self.columns.push(Column::new(ty, name));
        }
        Ok(())
    }

    /// Appends a row.
    ///
    /// # Safety
    /// The slot has the row type that was described.
    unsafe fn append(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        // SAFETY: all attributes are deformed first; each column reads its own attribute of its own type.
        unsafe {
            if usize::try_from((*slot).tts_nvalid).unwrap_or(0) < self.columns.len() {
                pg_sys::slot_getsomeattrs_int(slot, self.columns.len() as i32);
            }
            let value = |at| (!*(*slot).tts_isnull.add(at)).then(|| *(*slot).tts_values.add(at));
            let values = (0..self.columns.len()).map(value);
            self.bytes += convert::row::append(&mut self.columns, values).map_err(|error| with_row(error, slot))?;
        }
        self.rows += 1;
        if self.rows.is_multiple_of(ROWS_PER_YIELD) {
            self.cpu_yield.offer();
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<Option<Vec<u8>>> {
        if self.rows == 0 {
            return Ok(None);
        }
        let arrays: Vec<ArrayRef> = self.columns.iter_mut().map(Column::finish).collect();
        let schema = Arc::new(Schema::new(std::mem::take(&mut self.fields)));
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        let encoded = RecordBatch::try_new_with_options(schema.clone(), arrays, &options).and_then(|batch| {
            let mut writer = StreamWriter::try_new(Vec::with_capacity(self.bytes + self.bytes / 4), &schema)?;
            writer.write(&batch)?;
            writer.into_inner()
        });
        encoded.map(Some).map_err(|error: ArrowError| {
            Error::value(sqlstate::INTERNAL, format!("coldfront: could not encode rows as Arrow: {error}"))
        })
    }
}

/// Adds the row's leading values to an error, so that an operator can find the row from the archiver's log.
///
/// # Safety
/// The slot holds a row with all attributes deformed.
unsafe fn with_row(mut error: Error, slot: *mut pg_sys::TupleTableSlot) -> Error {
    // SAFETY: the slot has a value of the attribute's type for each attribute of its descriptor.
    let shown: Vec<String> = unsafe {
        let descriptor = (*slot).tts_tupleDescriptor;
        let show = |at: i32| {
            let attribute = &*crate::pg::compat::attribute(descriptor, at);
            let value = *(*slot).tts_values.add(at as usize);
            let is_short = attribute.attlen != -1 || pg_sys::toast_raw_datum_size(value) <= SHOWN_VALUE_MAX_BYTES;
            let name = catalog::text(attribute.attname.data.as_ptr());
            is_short.then(|| format!("{name} = {}", io::output(value, attribute.atttypid)))
        };
        let not_null = (0..(*descriptor).natts).filter(|at| !*(*slot).tts_isnull.add(*at as usize));
        not_null.filter_map(show).take(SHOWN_VALUES_MAX).collect()
    };
    if let Error::Refused { message, .. } = &mut error {
        message.push_str(&format!("; the failing row has {}", shown.join(", ")));
    }
    error
}

/// Called before the first row of each fetch.
#[pg_guard]
unsafe extern "C-unwind" fn start(this: *mut pg_sys::DestReceiver, _operation: i32, row: pg_sys::TupleDesc) {
    // SAFETY: `this` points to the first field of the `repr(C)` `Receiver` that was passed to the fetch.
    let receiver = unsafe { &mut *this.cast::<Receiver>() };
    if receiver.columns.is_empty() {
        // SAFETY: PostgreSQL passes the cursor's tuple descriptor.
        unsafe { receiver.describe(row) }.or_raise();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn receive(slot: *mut pg_sys::TupleTableSlot, this: *mut pg_sys::DestReceiver) -> bool {
    // SAFETY: `this` points to the first field of a `Receiver`, and the slot has the described row type. The previous
    // memory context is restored here or, after an error, by the caller's handler.
    unsafe {
        let receiver = &mut *this.cast::<Receiver>();
        let memory = receiver.row_memory.value();
        let before = pg_sys::MemoryContextSwitchTo(memory);
        let outcome = receiver.append(slot);
        pg_sys::MemoryContextSwitchTo(before);
        outcome.or_raise();
        if !(*memory).isReset {
            pg_sys::MemoryContextReset(memory);
        }
    }
    true
}

#[pg_guard]
unsafe extern "C-unwind" fn done(_this: *mut pg_sys::DestReceiver) {}
