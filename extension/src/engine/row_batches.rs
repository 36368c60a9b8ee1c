//! Rows of PostgreSQL as an input of the engine's: they leave as Arrow batches, which a statement reads as
//! `coldfront_input(n)`.

use std::{collections::BTreeSet, sync::Arc};

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use coldfront_core::{
    frame::{BATCH_TARGET_BYTES, Kind},
    quote,
    repeat::Messages,
    sqlstate,
    types::ColumnType,
};
use pgrx::pg_sys::{self, Datum};

use super::{rowid, session};
use crate::{
    convert::{row, target::Target, write::Column},
    error::{Error, Result},
};

/// Rows after which a batch is closed however small they are.
const BATCH_ROWS_MAX: usize = 65_536;
/// About how many bytes a row's identity takes.
const IDENTITY_BYTES: usize = 100;

pub struct RowBatches {
    /// The input's number.
    pub input: u64,
    targets: Vec<Target>,
    columns: Vec<Column>,
    /// Identities of the rows of the present batch, where they travel.
    ids: Option<Vec<u64>>,
    rows: usize,
    bytes: usize,
    last_row_bytes: usize,
    writer: Option<StreamWriter<Vec<u8>>>,
    schema: SchemaRef,
    /// What is sent, kept for a savepoint that is rolled back to; None for rows that are only read.
    pub sent: Option<Messages>,
    /// Data files that the identities are of.
    pub files: BTreeSet<String>,
}

impl RowBatches {
    /// An input with the columns `c0`, `c1`, … for these, and in front of them `f` and `n`, file and position, if wanted.
    pub fn new(targets: Vec<Target>, with_ids: bool) -> Self {
        let mut fields = Vec::new();
        if with_ids {
            fields.push(Field::new("f", DataType::Utf8, false));
            fields.push(Field::new("n", DataType::Int64, false));
        }
        fields.extend(targets.iter().enumerate().map(|(i, c)| Field::new(format!("c{i}"), c.ty.arrow_type(), true)));
        Self {
            input: session::with(session::Session::new_input),
            columns: targets.iter().map(|c| Column::new(c.ty, c.name.clone())).collect(),
            targets,
            ids: with_ids.then(Vec::new),
            rows: 0,
            bytes: 0,
            last_row_bytes: 0,
            writer: None,
            schema: Arc::new(Schema::new(fields)),
            sent: None,
            files: BTreeSet::new(),
        }
    }

    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Engine SQL for the values of the input under the alias `s`, as the lake stores them.
    pub fn values(&self) -> Vec<String> {
        self.targets.iter().enumerate().map(|(i, c)| c.ty.from_wire(&format!("s.c{i}"))).collect()
    }

    /// Says which row of the lake the next one is about.
    pub fn identify(&mut self, id: u64) {
        if let Some(ids) = &mut self.ids {
            ids.push(id);
            self.bytes += IDENTITY_BYTES;
        }
    }

    /// Takes the values of the row in `slot`.
    ///
    /// # Safety
    /// The slot has the type of the relation that the targets are of.
    pub unsafe fn convert(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        // SAFETY: all attributes are deformed first; each column reads its own attribute of its own type.
        unsafe {
            let natts = (*(*slot).tts_tupleDescriptor).natts as i16;
            if (*slot).tts_nvalid < natts {
                pg_sys::slot_getsomeattrs_int(slot, i32::from(natts));
            }
            self.convert_values(|attribute| {
                let at = attribute as usize - 1;
                (!*(*slot).tts_isnull.add(at)).then(|| *(*slot).tts_values.add(at))
            })
        }
    }

    /// Takes values by the numbers of their attributes.
    ///
    /// # Safety
    /// They have the types of the targets.
    unsafe fn convert_values(&mut self, value: impl Fn(i16) -> Option<Datum>) -> Result<()> {
        let values = self.targets.iter().map(|target| value(target.attribute));
        // SAFETY: each column was created for the type of its target, which the value has.
        self.last_row_bytes = unsafe { row::append(&mut self.columns, values) }?;
        self.bytes += self.last_row_bytes;
        Ok(())
    }

    /// Counts a row that is complete; whether the batch should go.
    pub fn complete_row(&mut self) -> bool {
        self.rows += 1;
        self.bytes >= BATCH_TARGET_BYTES || self.rows >= BATCH_ROWS_MAX
    }

    /// Adds a row to an input that waits for its statement, and sends it in batches.
    ///
    /// # Safety
    /// As for [`Self::convert`].
    pub unsafe fn add(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        if !self.is_open() {
            self.open()?;
        }
        // SAFETY: the caller's promise.
        unsafe { self.convert(slot) }?;
        if self.complete_row() { self.send() } else { Ok(()) }
    }

    /// The same for a row that is no table's.
    ///
    /// # Safety
    /// As for [`Self::convert_values`].
    pub unsafe fn add_values(&mut self, value: impl Fn(i16) -> Option<Datum>) -> Result<()> {
        if !self.is_open() {
            self.open()?;
        }
        // SAFETY: the caller's promise.
        unsafe { self.convert_values(value) }?;
        if self.complete_row() { self.send() } else { Ok(()) }
    }

    /// Ends such an input; returns a query that has its rows, under the names of the targets.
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

    /// Ends such an input; returns its number, or none if it has no row.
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

    /// Announces the input to the engine.
    pub fn open(&mut self) -> Result<()> {
        let mut writer = StreamWriter::try_new(Vec::new(), &self.schema).map_err(|e| unwritable(&e))?;
        let schema = std::mem::take(writer.get_mut());
        self.writer = Some(writer);
        session::with(|s| {
            // Whatever runs before the statement that reads the input must not begin the session anew.
            s.txn.used = true;
            s.connection()?.send_input(Kind::InputOpen, self.input, &[&schema])
        })?;
        if let Some(sent) = &mut self.sent {
            *sent = Messages::new(schema);
        }
        Ok(())
    }

    /// Sends the present batch.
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

    fn send_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        if let Some(writer) = &mut self.writer {
            writer.write(batch).map_err(|e| unwritable(&e))?;
            let message = std::mem::take(writer.get_mut());
            session::with(|s| s.connection()?.send_input(Kind::InputData, self.input, &[&message]))?;
            if let Some(sent) = &mut self.sent {
                sent.push(message);
            }
        }
        Ok(())
    }

    /// Says that this was all.
    pub fn end(&mut self) -> Result<()> {
        session::with(|s| s.connection()?.send_input(Kind::InputEnd, self.input, &[]))
    }

    /// Discards rows that were converted only to validate them. They have no identities, so they do not form a batch.
    pub fn discard(&mut self) {
        self.columns.iter_mut().for_each(|column| drop(column.finish()));
        (self.rows, self.bytes) = (0, 0);
    }

    /// Takes the present batch, which then begins anew.
    fn take(&mut self) -> Result<RecordBatch> {
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.columns.len() + 2);
        if let Some(ids) = &mut self.ids {
            let (names, positions): (Vec<String>, Vec<i64>) =
                ids.drain(..).map(|id| rowid::resolve(id, |name, position| (name.to_owned(), position))).unzip();
            self.files.extend(names.iter().filter(|name| !self.files.contains(*name)).cloned().collect::<Vec<_>>());
            arrays.push(Arc::new(StringArray::from(names)));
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
        message: format!("coldfront: rows could not be encoded: {error}"),
        detail: None,
        hint: None,
    }
}
