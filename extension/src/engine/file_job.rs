//! The backend's side of a job that reads or writes files in the engine. The engine ends the job at a rollback.

use coldfront_core::{
    files::{Chunk, Request, Step},
    frame::{BATCH_TARGET_BYTES, Frame, Kind, Scope},
    types::ColumnType,
};
use pgrx::pg_sys;
use serde::de::DeserializeOwned;

use super::{
    client::{Interrupts, decode},
    row_batches::RowBatches,
    session,
};
use crate::{
    convert::target::Target,
    error::{Error, Result},
    pg::handles::Slot,
};

pub struct FileJob {
    /// The rows or bytes that the job writes to a file.
    input: RowBatches,
    /// The bytes that are not in the input yet.
    buffer: Vec<u8>,
}

/// Runs a step of the job with the number of an input.
pub fn run<T: DeserializeOwned>(job: u64, step: Step) -> Result<T> {
    decode(&call(job, step, Kind::Done, Kind::Done)?)
}

fn call(job: u64, step: Step, expected: Kind, other: Kind) -> Result<Frame> {
    session::with(|s| {
        s.refuse_doomed()?;
        s.txn.used = true;
        // A rollback to a savepoint must reach the engine.
        s.txn.last_staged_input = s.txn.last_staged_input.max(job);
        if let Step::Load(load) = &step {
            s.send_write_context(Scope::Write, &load.table.to_string())?;
        }
        let connection = s.connection()?;
        let seq = connection.send(Kind::Files, &Request { job, step })?;
        connection.wait_either(seq, expected, other, Interrupts::Serve)
    })
}

impl FileJob {
    /// Starts a job whose input is the bytes of a file.
    pub fn for_bytes(step: Step) -> Result<Self> {
        Self::for_rows(vec![Target::new(1, ColumnType::Bytea, "bytes".into())], step)
    }

    pub fn for_rows(columns: Vec<Target>, step: Step) -> Result<Self> {
        session::ensure_connected()?;
        let job = Self { input: RowBatches::new(columns, false), buffer: Vec::new() };
        job.run(step).map(|()| job)
    }

    pub fn run<T: DeserializeOwned>(&self, step: Step) -> Result<T> {
        run(self.input.input, step)
    }

    /// Returns `None` at the end.
    pub fn next(&self) -> Result<Option<Chunk>> {
        let frame = call(self.input.input, Step::Next, Kind::Batch, Kind::End)?;
        let undecodable = || Error::EngineLost { cause: "Could not decode a part of a file.".into() };
        (frame.kind == Kind::Batch).then(|| Chunk::decode(frame.payload).ok_or_else(undecodable)).transpose()
    }

    /// # Safety
    /// The row has the columns that the job was started with.
    pub unsafe fn add_row(&mut self, row: Slot<'_>) -> Result<()> {
        row.deform_all();
        // SAFETY: the caller guarantees the row type.
        unsafe { self.input.add_values(|number| row.column(number)) }?;
        self.check_after_batch()
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        for part in bytes.chunks(BATCH_TARGET_BYTES) {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() >= BATCH_TARGET_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let value = pgrx::rust_byte_slice_to_bytea(&self.buffer).into_pg();
        self.buffer.clear();
        // SAFETY: the only column is a bytea, and the input copies the value.
        unsafe {
            self.input.add_values(|_| Some(value.into()))?;
            pg_sys::pfree(value.cast());
        }
        self.check_after_batch()
    }

    /// Reports a failure to write before all rows have been computed in vain.
    fn check_after_batch(&self) -> Result<()> {
        if self.input.is_empty() { self.run(Step::Await) } else { Ok(()) }
    }

    /// Ends the input, and waits until the file is complete.
    pub fn finish(&mut self) -> Result<()> {
        if !self.buffer.is_empty() {
            self.flush()?;
        }
        if !self.input.is_open() {
            self.input.open()?;
        }
        self.input.finish()?;
        self.run(Step::Await)
    }
}
