//! Sends PostgreSQL rows to the engine as an input: a numbered stream of Arrow batches. Write requests name the number,
//! and queries read it as `coldfront_input(n)`.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, builder::StringBuilder};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use coldfront_core::{
    block_ranges,
    frame::{BATCH_TARGET_BYTES, FRAME_MAX_BYTES, Kind},
    quote, sqlstate,
    types::ColumnType,
    write::Rows,
};
use pgrx::pg_sys::Datum;

use super::{
    client::{Connection, Interrupts, decode},
    rowid, session,
};
use crate::{
    convert::{row, target::Target, write::Column},
    error::{Error, Result},
    gucs,
    pg::handles::Slot,
};

/// The maximum number of rows in a batch.
const BATCH_ROWS_MAX: usize = 65_536;
/// The cache takes no block range that is larger than this.
const RANGE_BYTES_MAX: usize = 4 * BATCH_TARGET_BYTES;
/// The approximate size of a row's file name and position.
const IDENTITY_BYTES: usize = 100;

pub struct RowBatches {
    /// The input's number.
    pub input: u64,
    targets: Vec<Target>,
    columns: Vec<Column>,
    /// The row IDs of the current batch, if the input has any.
    ids: Option<Vec<u64>>,
    rows: usize,
    bytes: usize,
    last_row_bytes: usize,
    /// The rows belong to a block range, which must be one batch.
    is_in_range: bool,
    writer: Option<StreamWriter<Vec<u8>>>,
    schema: SchemaRef,
    /// The connection to a shared input and its key, if the rows go there instead of to this session.
    guest: Option<(Connection, u64)>,
}

impl RowBatches {
    /// Creates an input with the columns `c0`, `c1`, … for the targets. With `with_ids`, they follow the columns `f` and
    /// `n`, which hold the file and position of an existing row.
    pub fn new(targets: Vec<Target>, with_ids: bool) -> Self {
        let mut fields = Vec::new();
        if with_ids {
            fields.push(Field::new("f", DataType::Utf8, false));
            fields.push(Field::new("n", DataType::Int64, false));
        }
        fields.extend(targets.iter().enumerate().map(|(i, c)| Field::new(format!("c{i}"), c.ty.arrow_type(), true)));
        Self {
            input: session::with(session::Session::new_input),
            columns: targets.iter().map(Target::converter).collect(),
            targets,
            ids: with_ids.then(Vec::new),
            rows: 0,
            bytes: 0,
            last_row_bytes: 0,
            is_in_range: false,
            writer: None,
            schema: Arc::new(Schema::new(fields)),
            guest: None,
        }
    }

    /// Creates an input whose batches the caller builds, and passes to [`Self::send_batch`].
    pub fn of_schema(schema: SchemaRef) -> Self {
        Self { schema, ..Self::new(Vec::new(), false) }
    }

    /// Creates an input that only a query reads.
    pub fn for_query(targets: Vec<Target>) -> Self {
        let mut rows = Self::new(targets, false);
        let fields = rows.schema.fields().iter().zip(&mut rows.columns);
        let fields = fields.map(|(field, column)| Field::new(field.name(), column.shorten_decimals(), true));
        rows.schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        rows
    }

    /// Opens the input for the processes of a parallel query, and returns the key with which they [`Self::join`] it.
    pub fn share(&mut self) -> Result<u64> {
        self.ensure_open()?;
        decode(&session::with(|s| s.connection()?.call(Kind::ShareInput, Kind::Done, &self.input, Interrupts::Serve))?)
    }

    /// Directs the rows to a shared input with the same columns. They have arrived when [`Self::finish`] returns.
    pub fn join(&mut self, key: u64) -> Result<()> {
        self.guest = Some((Connection::without_session(&gucs::engine_socket(), gucs::engine_wait_ms())?, key));
        self.start_writer().map(drop)
    }

    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Describes the input for a write request.
    pub fn as_rows(&self) -> Rows {
        Rows { input: self.input, columns: self.targets.iter().map(|target| target.name.clone()).collect() }
    }

    /// Returns engine SQL that converts each column of the input, aliased `s`, to its storage type.
    pub fn values(&self) -> Vec<String> {
        self.targets.iter().enumerate().map(|(i, c)| c.ty.from_wire(&format!("s.c{i}"))).collect()
    }

    /// Sets the ID of the existing row that the next row refers to.
    pub fn identify(&mut self, id: u64) {
        if let Some(ids) = &mut self.ids {
            ids.push(id);
            self.bytes += IDENTITY_BYTES;
        }
    }

    /// Appends the values of a row of the relation that the targets belong to.
    pub fn convert(&mut self, slot: Slot<'_>) -> Result<()> {
        slot.deform_all();
        // SAFETY: each target checks the type of its value.
        unsafe { self.convert_values(|target| target.value_in(slot)) }
    }

    /// Appends a value for each target.
    ///
    /// # Safety
    /// The values must have the types of the targets.
    unsafe fn convert_values(&mut self, value: impl Fn(&Target) -> Option<Datum>) -> Result<()> {
        let values = self.targets.iter().map(value);
        // SAFETY: each column was created for the type of its target, which the value has.
        self.last_row_bytes = unsafe { row::append(&mut self.columns, values) }?;
        self.bytes += self.last_row_bytes;
        Ok(())
    }

    /// Completes the current row, and returns whether the batch is full.
    pub fn complete_row(&mut self) -> bool {
        self.rows += 1;
        self.is_full()
    }

    fn is_full(&self) -> bool {
        self.bytes >= BATCH_TARGET_BYTES || self.rows >= BATCH_ROWS_MAX
    }

    /// Adds a row, opening the input and sending full batches as needed.
    pub fn add(&mut self, slot: Slot<'_>) -> Result<()> {
        self.ensure_open()?;
        self.convert(slot)?;
        if self.complete_row() { self.send() } else { Ok(()) }
    }

    /// Works like [`Self::add`], for values that are looked up by attribute number.
    ///
    /// # Safety
    /// The values must have the types of the targets.
    pub unsafe fn add_values(&mut self, value: impl Fn(i16) -> Option<Datum>) -> Result<()> {
        self.ensure_open()?;
        // SAFETY: the row has the types of the targets.
        unsafe { self.convert_values(|target| value(target.attribute)) }?;
        if self.complete_row() { self.send() } else { Ok(()) }
    }

    /// Appends values to the column at a zero-based position. [`Self::complete_rows`] follows once each column has them.
    ///
    /// # Errors
    /// Class 22 if the values are too large for a frame, or if the lake cannot store one.
    ///
    /// # Safety
    /// The values must have the type of that target.
    pub unsafe fn add_column(&mut self, position: usize, values: &[Option<Datum>]) -> Result<()> {
        self.ensure_open()?;
        let room = (FRAME_MAX_BYTES / 2).saturating_sub(self.bytes);
        // SAFETY: the column was created for the type of its target.
        self.bytes += unsafe { self.columns[position].append_all(values, room) }?;
        Ok(())
    }

    /// Completes the rows whose columns have been added, and sends the batch if it is full.
    pub fn complete_rows(&mut self, rows: usize) -> Result<()> {
        (self.rows, self.last_row_bytes) = (self.rows + rows, 0);
        if self.is_in_range && self.bytes > RANGE_BYTES_MAX {
            return Err(Error::value(
                "22001",
                "coldfront: the rows of a block range are too large to be cached".to_owned(),
            ));
        }
        if self.is_full() && !self.is_in_range { self.send() } else { Ok(()) }
    }

    /// Makes a request about the block ranges of this input.
    pub fn ask(&mut self, request: &block_ranges::Request) -> Result<Option<Vec<block_ranges::State>>> {
        self.ensure_open()?;
        decode(&session::with(|s| s.connection()?.call(Kind::BlockRanges, Kind::Done, request, Interrupts::Serve))?)
    }

    /// Sends the rows that `add` adds by columns as one batch, or none of them. No other rows may be waiting.
    ///
    /// # Errors
    /// Class 22 if they are too large, or if the lake cannot store a value.
    pub fn send_range<T>(&mut self, add: impl FnOnce(&mut Self) -> Result<T>) -> Result<()> {
        self.is_in_range = true;
        let added = add(self);
        self.is_in_range = false;
        added.inspect_err(|_| self.discard())?;
        self.send()
    }

    /// Ends the input, and returns a query that yields its rows under the names of the targets.
    pub fn into_query(mut self) -> Result<String> {
        let names = self.targets.iter().map(|target| (quote::ident(&target.name), target.ty));
        let columns: Vec<_> = names.zip(self.values()).collect();
        let input = self.finish()?;
        let item = |((name, ty), value): &((String, ColumnType), String)| match input {
            Some(_) => format!("{value} AS {name}"),
            None => format!("CAST(NULL AS {}) AS {name}", ty.storage_type()),
        };
        let items: Vec<String> = columns.iter().map(item).collect();
        let from =
            input.map_or_else(|| "WHERE FALSE".to_owned(), |input| format!("FROM coldfront_input({input}) AS s"));
        Ok(format!("SELECT {} {from}", items.join(", ")))
    }

    /// Ends the input. Returns its number, or `None` if it has no rows.
    pub fn finish(&mut self) -> Result<Option<u64>> {
        if !self.is_open() {
            return Ok(None);
        }
        if !self.is_empty() {
            self.send()?;
        }
        self.end()?;
        Ok(Some(self.input))
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub fn is_open(&self) -> bool {
        self.writer.is_some()
    }

    /// Returns the schema message.
    fn start_writer(&mut self) -> Result<Vec<u8>> {
        let writer = StreamWriter::try_new(Vec::new(), &self.schema).map_err(|e| unwritable(&e))?;
        Ok(std::mem::take(self.writer.insert(writer).get_mut()))
    }

    fn ensure_open(&mut self) -> Result<()> {
        if self.is_open() { Ok(()) } else { self.open() }
    }

    /// Announces the input to the engine.
    pub fn open(&mut self) -> Result<()> {
        let schema = self.start_writer()?;
        session::with(|s| {
            // The session must not be reset before the input has been read.
            s.txn.used = true;
            s.connection()?.send_input(Kind::InputOpen, self.input, &[&schema])
        })
    }

    /// Sends the current batch.
    pub fn send(&mut self) -> Result<()> {
        let batch = self.take()?;
        let rows = batch.num_rows();
        if self.last_row_bytes < BATCH_TARGET_BYTES || rows < 2 {
            return self.send_batch(&batch);
        }
        // A row may fill a whole frame, so a large one does not share it with the rows before it.
        self.send_batch(&batch.slice(0, rows - 1))?;
        self.send_batch(&batch.slice(rows - 1, 1))
    }

    pub fn send_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        if let Some(writer) = &mut self.writer {
            writer.write(batch).map_err(|e| unwritable(&e))?;
            let message = std::mem::take(writer.get_mut());
            match &mut self.guest {
                Some((connection, key)) => connection.send_input(Kind::SharedInputData, *key, &[&message])?,
                None => session::with(|s| s.connection()?.send_input(Kind::InputData, self.input, &[&message]))?,
            }
        }
        Ok(())
    }

    /// Tells the engine that the input, or this process's part of a shared one, is complete.
    pub fn end(&mut self) -> Result<()> {
        match &mut self.guest {
            Some((connection, key)) => {
                connection.call(Kind::SharedInputEnd, Kind::Done, key, Interrupts::Serve).map(drop)
            }
            None => session::with(|s| s.connection()?.send_input(Kind::InputEnd, self.input, &[])),
        }
    }

    /// Discards rows that were converted only to validate them. They have no identities, so they do not form a batch.
    pub fn discard(&mut self) {
        self.columns.iter_mut().for_each(|column| drop(column.finish()));
        (self.rows, self.bytes) = (0, 0);
    }

    /// Returns the current batch and starts a new one.
    fn take(&mut self) -> Result<RecordBatch> {
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.columns.len() + 2);
        if let Some(ids) = &mut self.ids {
            let mut names = StringBuilder::with_capacity(ids.len(), ids.len() * IDENTITY_BYTES);
            let mut split = |name: &str, position| {
                names.append_value(name);
                position
            };
            let positions: Vec<i64> = ids.drain(..).map(|id| rowid::resolve(id, &mut split)).collect();
            arrays.push(Arc::new(names.finish()));
            arrays.push(Arc::new(Int64Array::from(positions)));
        }
        arrays.extend(self.columns.iter_mut().map(Column::finish));
        (self.rows, self.bytes) = (0, 0);
        RecordBatch::try_new(self.schema.clone(), arrays).map_err(|e| unwritable(&e))
    }
}

fn unwritable(error: &arrow_schema::ArrowError) -> Error {
    Error::Refused {
        sqlstate: sqlstate::INTERNAL,
        message: format!("coldfront: could not encode rows: {error}"),
        detail: None,
        hint: None,
    }
}
