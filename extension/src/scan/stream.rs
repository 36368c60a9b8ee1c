//! Receives the batches that the engine returns for a scan, and hands out their rows.

use std::{cell::Cell, rc::Rc};

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::frame::{End, Frame, Kind, ScanCounts, SharedFetch, StreamId};
use pgrx::pg_sys;

use super::{
    batch::{self, Batch},
    output::Output,
};
use crate::{
    delta::Tombstones,
    engine::{
        client::{Connection, Interrupts, decode},
        session,
    },
    error::{Error, Result},
    gucs,
    pg::{
        handles::Slot,
        memory::Memory,
        statistics::{self, Counter},
    },
};

/// Totals over all queries of a scan node, for EXPLAIN ANALYZE.
#[derive(Default, Clone, Copy)]
pub struct ScanStats {
    pub rows: u64,
    pub bytes: u64,
    pub scans: Option<ScanCounts>,
    /// The clusters that approximate searches have probed.
    pub clusters: Option<u32>,
}

impl ScanStats {
    pub fn plus(mut self, other: Self) -> Self {
        if let Some(scans) = other.scans {
            *self.scans.get_or_insert_default() += scans;
        }
        if let Some(clusters) = other.clusters {
            self.clusters = Some(self.clusters.unwrap_or(0).saturating_add(clusters));
        }
        Self { rows: self.rows + other.rows, bytes: self.bytes + other.bytes, ..self }
    }

    fn add(&mut self, end: End) {
        *self = self.plus(Self { scans: end.scans, clusters: end.clusters, ..Self::default() });
    }

    /// Only the engine knows how much all processes have fetched.
    fn add_shared(&mut self, end: End) {
        self.add(end);
        self.rows += end.rows;
        self.bytes += end.bytes;
    }
}

/// The totals of all requests that are made for one scan of a real table, whichever of its parts makes them.
#[derive(Default, Clone)]
pub struct Work(Rc<Cell<ScanStats>>);

impl Work {
    pub fn add(&self, stats: ScanStats) {
        self.0.set(self.0.get().plus(stats));
    }

    pub fn total(&self) -> ScanStats {
        self.0.get()
    }
}

fn ask(kind: Kind, expected: Kind, stream: u32) -> Result<Frame> {
    session::with(|s| s.connection()?.call(kind, expected, &StreamId { stream }, Interrupts::Serve))
}

/// The result of a scan's current query.
pub struct Stream {
    /// The engine's number for the stream, while it is open.
    id: Option<u32>,
    /// The number of a stream that this session has opened for a parallel query. Closing the scan does not close it,
    /// because a rescan reaches the leader's scan after the workers have started.
    lent: Option<u32>,
    /// The connection to a shared stream and its key, while this process reads one.
    guest: Option<(Connection, u64)>,
    decoder: StreamDecoder,
    outputs: Vec<Output>,
    with_row_ids: bool,
    batch: Option<Batch>,
    /// Holds the by-reference datums of the current batch, or of all batches after [`Self::collect`].
    context: Memory<'static>,
    pub stats: ScanStats,
    /// The real table whose statistics count the rows, if they are rows of one table.
    pub counts_for: Option<pg_sys::Oid>,
}

impl Stream {
    /// # Safety
    /// `parent` is a memory context that lives as long as the stream is read.
    pub unsafe fn new(parent: pg_sys::MemoryContext) -> Self {
        // SAFETY: `parent` outlives the use of the stream, and the name is a static string.
        let context = unsafe {
            Memory::new(pg_sys::AllocSetContextCreateInternal(
                parent,
                c"coldfront batch".as_ptr(),
                pg_sys::ALLOCSET_DEFAULT_MINSIZE as usize,
                pg_sys::ALLOCSET_DEFAULT_INITSIZE as usize,
                pg_sys::ALLOCSET_DEFAULT_MAXSIZE as usize,
            ))
        };
        Self {
            id: None,
            lent: None,
            guest: None,
            decoder: StreamDecoder::new(),
            outputs: Vec::new(),
            with_row_ids: false,
            batch: None,
            context,
            stats: ScanStats::default(),
            counts_for: None,
        }
    }

    /// Starts to read a stream that the engine has opened.
    pub(super) fn start(&mut self, id: u32, schema: Vec<u8>, outputs: Vec<Output>, with_row_ids: bool) -> Result<()> {
        self.id = Some(id);
        self.outputs = outputs;
        self.with_row_ids = with_row_ids;
        self.decoder = StreamDecoder::new();
        self.decode(schema).map(drop)
    }

    /// Hands the open stream, if there is one, to the processes of a parallel query. Returns its key.
    pub fn share(&mut self) -> Result<Option<u64>> {
        self.end_sharing()?;
        self.lent = self.id.take();
        self.lent.map(|stream| decode(&ask(Kind::Share, Kind::Done, stream)?)).transpose()
    }

    /// Adds what all processes have read of the stream that was shared to the totals, and closes it.
    pub fn end_sharing(&mut self) -> Result<()> {
        if let Some(stream) = self.lent.take() {
            self.stats.add_shared(decode(&ask(Kind::Progress, Kind::End, stream)?)?);
            session::with(|s| s.close_stream(stream));
        }
        Ok(())
    }

    /// Starts to take batches from a shared stream.
    pub fn join(&mut self, key: u64, outputs: Vec<Output>) -> Result<()> {
        let mut connection = Connection::without_session(&gucs::engine_socket(), gucs::engine_wait_ms())?;
        let request = SharedFetch { key, wants_schema: true };
        let schema = connection.call(Kind::FetchShared, Kind::Schema, &request, Interrupts::Serve)?;
        (self.guest, self.outputs, self.decoder) = (Some((connection, key)), outputs, StreamDecoder::new());
        self.decode(schema.payload).map(drop)
    }

    /// Returns the totals, including those of a stream that a LIMIT has left open.
    pub fn current_stats(&self) -> Result<ScanStats> {
        let mut stats = self.stats;
        if let Some(stream) = self.id {
            stats.add(decode(&ask(Kind::Progress, Kind::End, stream)?)?);
        }
        if let Some(stream) = self.lent {
            stats.add_shared(decode(&ask(Kind::Progress, Kind::End, stream)?)?);
        }
        Ok(stats)
    }

    /// Like [`Self::close`], but first adds the files that the unfinished query has read to the totals. That takes a request.
    pub fn count_and_close(&mut self) {
        // A statement does not fail for the sake of its statistics.
        if let Some(Ok(end)) = self.id.map(|stream| decode(&ask(Kind::Progress, Kind::End, stream)?)) {
            self.stats.add(end);
        }
        self.close();
    }

    pub fn is_open(&self) -> bool {
        self.id.is_some()
    }

    pub fn is_lent(&self) -> bool {
        self.lent.is_some()
    }

    /// Discards the remaining rows. Cannot fail.
    pub fn close(&mut self) {
        if let Some(id) = self.id.take() {
            session::try_with(|s| s.close_stream(id));
        }
        self.guest = None;
        self.batch = None;
    }

    /// Makes a closed stream return rows that did not come from the engine.
    pub fn substitute(&mut self, batch: Batch) {
        self.batch = Some(batch);
    }

    /// Replaces the current batch with the next one. Returns false at the end.
    ///
    /// # Safety
    /// No row of the current batch is used afterward.
    unsafe fn fetch(&mut self) -> Result<bool> {
        self.batch = None;
        let Some(record) = self.receive()? else { return Ok(false) };
        // SAFETY: the context has only the rows of the previous batch.
        unsafe { self.context.reset() };
        self.batch = Some(self.convert(&record)?);
        Ok(true)
    }

    /// Fetches a batch unless there is a current one.
    pub fn begin(&mut self) -> Result<()> {
        if self.batch.is_none() {
            // SAFETY: there is no current batch.
            unsafe { self.fetch() }?;
        }
        Ok(())
    }

    /// Stores the next row that has no tombstone. Returns false at the end.
    ///
    /// # Safety
    /// `slot` is a cleared slot that has all attributes of the outputs.
    pub unsafe fn next(&mut self, slot: Slot<'_>, tombstones: Option<&Tombstones>) -> Result<bool> {
        loop {
            while let Some(batch) = self.batch.as_mut().filter(|batch| batch.next < batch.rows) {
                let row = batch.next;
                batch.next += 1;
                let is_deleted = match (tombstones, batch.id(row)) {
                    (Some(tombstones), Some(id)) => self.context.run(|| tombstones.has(id)),
                    _ => false,
                };
                if !is_deleted {
                    // SAFETY: the slot has all attributes that the batch fills.
                    unsafe { batch::store(batch, row, slot) };
                    return Ok(true);
                }
            }
            // SAFETY: the slot has been cleared of the batch's last row.
            if !unsafe { self.fetch() }? {
                return Ok(false);
            }
        }
    }

    /// Returns the current batch and all remaining ones, which stay valid until the stream is opened again. If they
    /// exceed the memory limit of a hash table, with `row_overhead` bytes added for each row, they are discarded.
    pub fn collect(&mut self, row_overhead: usize) -> Result<Option<Vec<Batch>>> {
        let (mut batches, mut bytes, mut rows) = (Vec::new(), 0, 0);
        self.begin()?;
        while let Some(batch) = self.batch.take() {
            bytes += batch.bytes() + batch.rows * row_overhead;
            rows += batch.rows;
            batches.push(batch);
            // SAFETY: the context is live, and the limit is computed from two settings.
            let fits = unsafe {
                bytes + pg_sys::MemoryContextMemAllocated(self.context.as_ptr(), true)
                    <= pg_sys::get_hash_memory_limit()
            };
            if !fits || u32::try_from(rows).is_err() {
                self.close();
                // SAFETY: no row of these batches was handed out.
                unsafe { self.context.reset() };
                return Ok(None);
            }
            self.batch = self.receive()?.map(|record| self.convert(&record)).transpose()?;
        }
        Ok(Some(batches))
    }

    /// Returns the next batch without converting it, or `None` at the end.
    pub fn receive(&mut self) -> Result<Option<RecordBatch>> {
        if let Some((connection, key)) = &mut self.guest {
            let seq = connection.send(Kind::FetchShared, &SharedFetch { key: *key, wants_schema: false })?;
            let frame = connection.wait_either(seq, Kind::Batch, Kind::End, Interrupts::Serve)?;
            return if frame.kind == Kind::End { Ok(None) } else { self.decode_batch(frame.payload).map(Some) };
        }
        let Some(id) = self.id else { return Ok(None) };
        let frame = session::with(|s| s.fetch(id))?;
        if frame.kind == Kind::End {
            self.id = None;
            self.stats.add(decode(&frame)?);
            return Ok(None);
        }
        self.stats.bytes += frame.payload.len() as u64;
        let record = self.decode_batch(frame.payload)?;
        self.stats.rows += record.num_rows() as u64;
        Ok(Some(record))
    }

    fn decode_batch(&mut self, message: Vec<u8>) -> Result<RecordBatch> {
        let lost = || Error::EngineLost { cause: "The engine sent a batch without rows.".into() };
        let record = self.decode(message)?.ok_or_else(lost)?;
        self.counts_for.inspect(|table| statistics::count_for(*table, Counter::RowsScanned, record.num_rows() as i64));
        Ok(record)
    }

    fn decode(&mut self, message: Vec<u8>) -> Result<Option<RecordBatch>> {
        self.decoder
            .decode(&mut Buffer::from_vec(message))
            .map_err(|error| Error::EngineLost { cause: format!("The engine's rows could not be read: {error}.") })
    }

    fn convert(&mut self, record: &RecordBatch) -> Result<Batch> {
        self.context.run(|| batch::convert(&self.outputs, self.with_row_ids, record))
    }
}
