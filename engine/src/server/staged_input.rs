//! A thread that writes an input to data files while the client is still sending it.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use coldfront_core::frame::Failure;
use coldfront_core::sqlstate;
use coldfront_lake::metadata::NewFile;
use iceberg::spec::TableMetadata;

use crate::error::{self, failure};
use crate::input::Input;
use crate::request::Request;
use crate::txn::DataWriter;

const CANCEL_POLL: Duration = Duration::from_millis(10);
const INSUFFICIENT_RESOURCES: &str = "53000";

type Outcome = Result<Vec<NewFile>, Failure>;

/// Dropping it stops the thread.
pub struct StagedInput {
    /// The state of the table for which the files are written.
    pub metadata: Arc<TableMetadata>,
    input: Arc<Input>,
    thread: Option<JoinHandle<()>>,
    receiver: Receiver<Outcome>,
    outcome: Option<Outcome>,
}

impl StagedInput {
    pub fn start(input: Arc<Input>, writer: DataWriter) -> Result<Self, Failure> {
        let ((sender, receiver), source) = (mpsc::channel(), input.clone());
        let (metadata, mut reader) = (writer.metadata.clone(), input.clone().reader()?);
        let thread = std::thread::Builder::new().name("writer".into()).spawn(move || {
            let write = || writer.write_all(|| Ok(reader.next_batch()?), &|| source.is_discarded());
            if let Ok(outcome) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write)) {
                if let Ok(files) = &outcome {
                    source.files.get_or_init(|| files.clone());
                }
                // There is no receiver after a rollback.
                let _ = sender.send(outcome);
            }
            // After a failure, the client must not wait for room in the queue.
            source.abort("the rows could not be written");
        });
        let thread =
            thread.map_err(|cause| failure(INSUFFICIENT_RESOURCES, format!("could not start a thread: {cause}")))?;
        Ok(Self { metadata, input, thread: Some(thread), receiver, outcome: None })
    }

    pub fn written(input: Arc<Input>, metadata: Arc<TableMetadata>, files: Vec<NewFile>) -> Self {
        input.files.get_or_init(|| files.clone());
        Self { metadata, input, thread: None, receiver: mpsc::channel().1, outcome: Some(Ok(files)) }
    }

    /// Waits for the files. Returns `None` at once while the input is still arriving.
    pub fn files(&mut self, request: &Request) -> Result<Option<Vec<NewFile>>, Failure> {
        while self.outcome.is_none() && !self.input.is_arriving() {
            match self.receiver.recv_timeout(CANCEL_POLL) {
                Ok(outcome) => self.outcome = Some(outcome),
                Err(RecvTimeoutError::Timeout) if request.is_cancelled() => return Err(error::canceled()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(failure(sqlstate::INTERNAL, "the writer ended unexpectedly"));
                }
            }
        }
        self.outcome.clone().transpose()
    }
}

impl Drop for StagedInput {
    fn drop(&mut self) {
        self.input.discard();
        // The thread catches its own panics.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
