//! Inputs: rows that a client sends for a statement to read.
//!
//! An input that a `Stage` names before it is opened is *streamed*: only a few batches are queued, and a slow statement
//! applies backpressure to the client. Any other input is *spooled*, first in memory and then to a spill file, and can
//! be read repeatedly. Only `InputEnd` completes an input; a closed connection never does.

pub mod block_ranges;
mod session;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_schema::SchemaRef;
use coldfront_core::frame::Failure;
use coldfront_lake::metadata::NewFile;
use metrics::counter;

use crate::error;
use crate::ipc;
use crate::metrics as names;
use crate::spill::{Block, Spill, SpillFile};
use block_ranges::{Held, Wanted};
pub use session::SessionInputs;

/// The queue size at which a streamed input applies backpressure.
const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// The writer of Parquet takes no rows while it encodes a row group. With this size, the client goes on meanwhile.
const DEEP_QUEUE_BYTES: usize = 24 * 1024 * 1024;
/// The hard limit of the queue, which is reached only if the statement makes no progress.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long a full queue blocks before it accepts one more batch, so that a `Cancel` behind the batches in the socket
/// is eventually read.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_millis(250);
/// How much of a spooled input stays in memory before the rest is spilled.
const SPOOL_MEMORY_BYTES: usize = 16 * 1024 * 1024;
/// How often a waiting thread checks its conditions again.
const CANCEL_POLL: Duration = Duration::from_millis(50);

/// Why an input cannot be written or read. The text is for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.message)]
pub struct InputError(Failure);

impl From<InputError> for Failure {
    fn from(error: InputError) -> Self {
        error.0
    }
}

impl InputError {
    fn new(text: impl Into<String>) -> Self {
        Self(error::protocol(text))
    }
}

/// One input.
pub struct Input {
    number: u64,
    spill: Arc<Spill>,
    state: Mutex<State>,
    changed: Condvar,
    /// The data files of a staged input, once they are complete.
    pub files: OnceLock<Vec<NewFile>>,
}

struct State {
    schema: Option<SchemaRef>,
    rows: u64,
    progress: Progress,
    content: Content,
    /// The client has sent its last frame.
    ended: bool,
    /// No statement will read the input any more.
    discarded: bool,
    /// The next batches are these block ranges.
    wanted: VecDeque<Wanted>,
    held: Held,
}

impl State {
    /// Adds batches that come from the cache. Returns false if the input is not spooled.
    fn add_cached(&mut self, batches: Vec<RecordBatch>) -> bool {
        let Content::Spooled { parts, .. } = &mut self.content else { return false };
        self.rows += batches.iter().map(|batch| batch.num_rows() as u64).sum::<u64>();
        parts.extend(batches.into_iter().map(Part::Memory));
        true
    }
}

enum Progress {
    Arriving,
    Complete,
    Failed(InputError),
}

enum Content {
    Streamed { queue: VecDeque<(Found, usize)>, bytes: usize, room: usize, taken: bool },
    Spooled { parts: Vec<Part>, bytes: usize, file: Option<Arc<Mutex<SpillFile>>> },
}

#[derive(Clone)]
enum Part {
    Memory(RecordBatch),
    Disk(Block),
}

impl Input {
    /// Creates an input that is read once, while it arrives.
    pub fn streamed(number: u64, spill: Arc<Spill>) -> Arc<Self> {
        Self::queued(number, spill, QUEUE_BYTES)
    }

    /// Like [`Self::streamed`], with more memory. Only jobs of which few run at a time may use it.
    pub fn deeply_queued(number: u64, spill: Arc<Spill>) -> Arc<Self> {
        Self::queued(number, spill, DEEP_QUEUE_BYTES)
    }

    fn queued(number: u64, spill: Arc<Spill>, room: usize) -> Arc<Self> {
        Self::new(number, spill, Content::Streamed { queue: VecDeque::new(), bytes: 0, room, taken: false })
    }

    /// Creates an input that is stored until a statement reads it.
    pub fn spooled(number: u64, spill: Arc<Spill>) -> Arc<Self> {
        Self::new(number, spill, Content::Spooled { parts: Vec::new(), bytes: 0, file: None })
    }

    /// Creates a complete input that stands for data files which the engine has written by itself.
    pub fn without_rows(number: u64, spill: Arc<Spill>) -> Arc<Self> {
        let input = Self::spooled(number, spill);
        let mut state = input.lock();
        (state.progress, state.ended) = (Progress::Complete, true);
        drop(state);
        input
    }

    fn new(number: u64, spill: Arc<Spill>, content: Content) -> Arc<Self> {
        let (progress, wanted, held) = (Progress::Arriving, VecDeque::new(), Held::default());
        let state = State { schema: None, rows: 0, progress, content, ended: false, discarded: false, wanted, held };
        Arc::new(Self { number, spill, state: Mutex::new(state), changed: Condvar::new(), files: OnceLock::new() })
    }

    /// Accepts the schema message.
    pub fn open(&self, message: &[u8]) -> Result<(), InputError> {
        let mut state = self.lock();
        if matches!(state.progress, Progress::Failed(_)) {
            return Ok(());
        }
        if state.schema.is_some() {
            return Err(self.fail(&mut state, format!("input {} was opened twice", self.number)));
        }
        match ipc::decode_schema(message) {
            Ok(schema) => {
                state.schema = Some(schema);
                self.changed.notify_all();
                Ok(())
            }
            Err(error) => {
                Err(self
                    .fail(&mut state, format!("input {} does not begin with an Arrow schema: {error}", self.number)))
            }
        }
    }

    /// Accepts a record batch message. If a streamed input is full, waits until it has room or `abandoned` returns
    /// true.
    pub fn push(&self, message: Vec<u8>, at: usize, abandoned: &dyn Fn() -> bool) -> Result<(), InputError> {
        let length = message.len() - at;
        let bytes = Buffer::from_vec(message).slice(at);
        // Several connections may fill one input, so a batch is decoded without the lock.
        let schema = self.lock().schema.clone();
        let decoded = schema.map(|schema| ipc::decode_batch(&schema, &bytes));
        let mut state = self.lock();
        if matches!(state.progress, Progress::Failed(_)) {
            return Ok(());
        }
        let Some(decoded) = decoded else {
            return Err(self.fail(&mut state, format!("input {} received rows before it was opened", self.number)));
        };
        let batch = match decoded {
            Ok(batch) => batch,
            Err(error) => {
                return Err(self.fail(&mut state, format!("input {} received an invalid batch: {error}", self.number)));
            }
        };
        counter!(names::ROWS_RECEIVED_TOTAL).increment(batch.num_rows() as u64);
        counter!(names::RECEIVED_BYTES_TOTAL).increment(length as u64);
        if let Some(batches) = state.wanted.pop_front().and_then(|range| range.keep(&batch, &mut state.held)) {
            state.add_cached(batches);
            return Ok(());
        }
        state.rows += batch.num_rows() as u64;
        match &mut state.content {
            Content::Streamed { .. } => self.push_queue(state, batch, &bytes, abandoned),
            Content::Spooled { .. } => self.spool(&mut state, batch, &bytes),
        }
    }

    /// Adds cached rows, and notes which ranges the client will send for the cache.
    fn attach(&self, batches: Vec<RecordBatch>, wanted: Vec<Wanted>, held: Held) -> Result<(), InputError> {
        let mut state = self.lock();
        if !(matches!(state.progress, Progress::Arriving) && state.add_cached(batches)) {
            return Err(InputError::new(format!("input {} cannot take cached rows", self.number)));
        }
        (state.wanted, state.held) = (wanted.into(), held);
        Ok(())
    }

    /// Notes that the block ranges that have not arrived do not suit the cache.
    pub fn refuse_wanted(&self) {
        self.lock().wanted.drain(..).for_each(Wanted::refuse);
    }

    fn push_queue(
        &self,
        mut state: MutexGuard<'_, State>,
        batch: RecordBatch,
        message: &[u8],
        abandoned: &dyn Fn() -> bool,
    ) -> Result<(), InputError> {
        let (length, mut began) = (message.len(), Instant::now());
        loop {
            if matches!(state.progress, Progress::Failed(_)) {
                return Ok(());
            }
            let Content::Streamed { queue, bytes, room, .. } = &mut state.content else { return Ok(()) };
            let limit = if began.elapsed() < BACKPRESSURE_TIMEOUT { *room } else { QUEUE_BYTES_MAX };
            if queue.is_empty() || *bytes + length <= limit {
                // Large rows take long to encode, so they would fill the queue to its hard limit.
                let stored = (!queue.is_empty() && length > QUEUE_BYTES).then(|| self.set_aside(message)).flatten();
                queue.push_back((stored.unwrap_or(Found::Batch(batch)), length));
                *bytes += length;
                self.changed.notify_all();
                return Ok(());
            }
            if began.elapsed() >= BACKPRESSURE_TIMEOUT {
                began = Instant::now();
                if abandoned() {
                    return Err(self.fail(&mut state, format!("the client disconnected during input {}", self.number)));
                }
            }
            state = self.changed.wait_timeout(state, CANCEL_POLL).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Moves a batch to a spill file of its own, unless there is little room for that.
    fn set_aside(&self, message: &[u8]) -> Option<Found> {
        let mut file = self.spill.has_ample_room().then(|| self.spill.file())?.ok()?;
        Some(Found::Disk(file.append(message).ok()?, Arc::new(Mutex::new(file))))
    }

    fn spool(&self, state: &mut State, batch: RecordBatch, message: &[u8]) -> Result<(), InputError> {
        let Content::Spooled { parts, bytes, file } = &mut state.content else { return Ok(()) };
        if *bytes + message.len() <= SPOOL_MEMORY_BYTES {
            *bytes += message.len();
            parts.push(Part::Memory(batch));
        } else {
            let spilled = match file {
                Some(file) => Ok(file.clone()),
                None => self.spill.file().map(|new| file.insert(Arc::new(Mutex::new(new))).clone()),
            }
            .and_then(|file| file.lock().unwrap_or_else(PoisonError::into_inner).append(message));
            match spilled {
                Ok(block) => parts.push(Part::Disk(block)),
                Err(cause) => {
                    let error = InputError(error::from_spill(&cause));
                    state.progress = Progress::Failed(error.clone());
                    state.wanted.clear();
                    return Err(error);
                }
            }
        }
        self.changed.notify_all();
        Ok(())
    }

    /// Marks the input as complete.
    pub fn complete(&self) -> Result<(), InputError> {
        let mut state = self.lock();
        state.ended = true;
        if matches!(state.progress, Progress::Failed(_)) {
            return Ok(());
        }
        if state.schema.is_none() {
            return Err(self.fail(&mut state, format!("input {} ended before it was opened", self.number)));
        }
        state.progress = Progress::Complete;
        self.changed.notify_all();
        Ok(())
    }

    /// Fails the input unless it is complete. Later batches are discarded.
    pub fn abort(&self, text: impl Into<String>) {
        let mut state = self.lock();
        if matches!(state.progress, Progress::Arriving) {
            self.fail(&mut state, text);
        }
    }

    /// Discards the content. Returns true if the client has sent its last frame.
    pub fn discard(&self) -> bool {
        let mut state = self.lock();
        state.discarded = true;
        self.fail(&mut state, format!("input {} was already used", self.number));
        state.content = Content::Spooled { parts: Vec::new(), bytes: 0, file: None };
        state.ended
    }

    pub fn is_discarded(&self) -> bool {
        self.lock().discarded
    }

    fn fail(&self, state: &mut State, text: impl Into<String>) -> InputError {
        let error = InputError::new(text);
        state.progress = Progress::Failed(error.clone());
        state.wanted.clear();
        self.changed.notify_all();
        error
    }

    pub fn is_arriving(&self) -> bool {
        matches!(self.lock().progress, Progress::Arriving)
    }

    /// Whether the input is complete and can be read repeatedly.
    pub fn is_stored(&self) -> bool {
        matches!(*self.lock(), State { progress: Progress::Complete, content: Content::Spooled { .. }, .. })
    }

    /// Returns the schema, waiting until the input is opened.
    pub fn schema(&self) -> Result<SchemaRef, InputError> {
        let mut state = self.lock();
        loop {
            if let Some(schema) = &state.schema {
                return Ok(schema.clone());
            }
            state = self.wait(state)?;
        }
    }

    /// Returns the row count once the input is complete.
    pub fn rows(&self) -> Option<u64> {
        let state = self.lock();
        matches!(state.progress, Progress::Complete).then_some(state.rows)
    }

    /// Waits for a change, unless the input has failed.
    fn wait<'a>(&'a self, state: MutexGuard<'a, State>) -> Result<MutexGuard<'a, State>, InputError> {
        if let Progress::Failed(error) = &state.progress {
            return Err(error.clone());
        }
        Ok(self.changed.wait_timeout(state, CANCEL_POLL).unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Starts reading at the first row.
    pub fn reader(self: Arc<Self>) -> Result<Reader, InputError> {
        let mut state = self.lock();
        if let Content::Streamed { taken, .. } = &mut state.content
            && std::mem::replace(taken, true)
        {
            return Err(InputError::new(format!("input {} can be read only once, while it arrives", self.number)));
        }
        drop(state);
        Ok(Reader { input: self, at: Arc::default() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads an input once from its beginning. Clones share their position, so each batch goes to one of them.
#[derive(Clone)]
pub struct Reader {
    input: Arc<Input>,
    /// The next part of a spooled input. It changes only under the input's lock.
    at: Arc<AtomicUsize>,
}

enum Found {
    Batch(RecordBatch),
    Disk(Block, Arc<Mutex<SpillFile>>),
}

impl Reader {
    /// Returns the next batch, waiting for it if necessary. Returns `None` only at the end of a complete input.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, InputError> {
        match self.find()? {
            None => Ok(None),
            Some(Found::Batch(batch)) => Ok(Some(batch)),
            Some(Found::Disk(block, file)) => self.read(block, &file).map(Some),
        }
    }

    fn find(&mut self) -> Result<Option<Found>, InputError> {
        let mut state = self.input.lock();
        loop {
            let state_now = &mut *state;
            match &mut state_now.content {
                Content::Streamed { queue, bytes, .. } => {
                    if let Some((found, length)) = queue.pop_front() {
                        *bytes -= length;
                        self.input.changed.notify_all();
                        return Ok(Some(found));
                    }
                }
                Content::Spooled { parts, file, .. } => {
                    if let Some(part) = parts.get(self.at.load(Ordering::Relaxed)) {
                        self.at.fetch_add(1, Ordering::Relaxed);
                        return Ok(Some(match (part.clone(), file) {
                            (Part::Memory(batch), _) => Found::Batch(batch),
                            (Part::Disk(block), Some(file)) => Found::Disk(block, file.clone()),
                            (Part::Disk(_), None) => {
                                return Err(InputError::new("the spill file of a batch is missing"));
                            }
                        }));
                    }
                }
            }
            if matches!(state.progress, Progress::Complete) {
                return Ok(None);
            }
            state = self.input.wait(state)?;
        }
    }

    fn read(&self, block: Block, file: &Mutex<SpillFile>) -> Result<RecordBatch, InputError> {
        let schema = self.input.schema()?;
        let bytes = file.lock().unwrap_or_else(PoisonError::into_inner).read(block);
        let bytes = Buffer::from_vec(bytes.map_err(|e| InputError(error::from_spill(&e)))?);
        ipc::decode_batch(&schema, &bytes)
            .map_err(|e| InputError::new(format!("could not decode a spilled batch: {e}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipc::Encoder;
    use arrow_array::{Int64Array, cast::AsArray, types::Int64Type};
    use arrow_schema::{DataType, Field, Schema};

    fn messages(batches: usize, rows: usize) -> (Vec<u8>, Vec<Vec<u8>>) {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        let mut encoder = Encoder::new(schema.clone());
        let head = encoder.schema().unwrap();
        let body = (0..batches)
            .map(|b| {
                let column = Int64Array::from_iter_values((0..rows).map(|r| (b * rows + r) as i64));
                encoder.batch(&RecordBatch::try_new(schema.clone(), vec![Arc::new(column)]).unwrap()).unwrap()
            })
            .collect();
        (head, body)
    }

    fn sum(mut reader: Reader) -> Result<i64, InputError> {
        let mut total = 0;
        while let Some(batch) = reader.next_batch()? {
            total += batch.column(0).as_primitive::<Int64Type>().values().iter().sum::<i64>();
        }
        Ok(total)
    }

    fn spill() -> (tempfile::TempDir, Arc<Spill>) {
        let directory = tempfile::tempdir().unwrap();
        let spill = Spill::new(directory.path().to_owned(), 1024);
        (directory, spill)
    }

    #[test]
    fn a_spooled_input_spills_and_reads_twice() {
        let (_directory, spill) = spill();
        let (head, body) = messages(30, 100_000);
        let input = Input::spooled(7, spill);
        input.open(&head).unwrap();
        for message in body {
            input.push(message, 0, &|| false).unwrap();
        }
        assert_eq!(input.rows(), None);
        input.complete().unwrap();
        assert_eq!(input.rows(), Some(3_000_000));
        let expected = (0..3_000_000).sum::<i64>();
        assert_eq!(sum(input.clone().reader().unwrap()), Ok(expected));
        assert_eq!(sum(input.reader().unwrap()), Ok(expected));
    }

    #[test]
    fn a_streamed_input_slows_the_client_down_and_reads_once() {
        let (_directory, spill) = spill();
        let (head, body) = messages(30, 100_000);
        let input = Input::streamed(7, spill);
        let writer = {
            let input = input.clone();
            std::thread::spawn(move || {
                input.open(&head).unwrap();
                for message in body {
                    input.push(message, 0, &|| false).unwrap();
                }
                input.complete().unwrap();
            })
        };
        std::thread::sleep(Duration::from_millis(100));
        assert!(!writer.is_finished(), "24 MB fit into a queue of 4 MB");
        assert_eq!(sum(input.clone().reader().unwrap()), Ok((0..3_000_000).sum::<i64>()));
        writer.join().unwrap();
        assert!(input.reader().is_err());
    }

    #[test]
    fn an_unfinished_input_is_an_error_not_an_end() {
        let (_directory, spill) = spill();
        let (head, body) = messages(1, 10);
        let input = Input::streamed(3, spill);
        input.open(&head).unwrap();
        input.push(body[0].clone(), 0, &|| false).unwrap();
        input.abort("the client disconnected");
        let mut reader = input.reader().unwrap();
        reader.next_batch().unwrap();
        assert_eq!(reader.next_batch(), Err(InputError::new("the client disconnected")));
    }

    #[test]
    fn invalid_messages_are_rejected() {
        let (_directory, spill) = spill();
        let input = Input::spooled(3, spill);
        assert!(input.open(b"rubbish!").is_err());
        assert!(input.schema().is_err());
    }
}
