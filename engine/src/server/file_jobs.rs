//! The state of the COPY statements and the refreshes that read or write files. Dropping a job stops its thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use coldfront_core::files::Chunk;
use coldfront_core::frame::Failure;
use coldfront_core::publishing::Written;
use coldfront_core::sqlstate;
use tempfile::NamedTempFile;

use crate::error::{self, failure};
use crate::files::store::{File, FileStore};
use crate::input::Input;
use crate::request::{IsCanceled, Request};

const CANCEL_POLL: Duration = Duration::from_millis(10);
/// A thread produces at most this many items ahead of their consumer.
const QUEUED_MAX: usize = 4;

pub struct FileJob {
    pub store: FileStore,
    /// The path that the statement names.
    pub path: String,
    /// The files that are read.
    pub files: Arc<[File]>,
    /// The file that the client sends or receives.
    pub temporary: Option<NamedTempFile>,
    /// The input from which `writer` writes a file.
    pub input: Option<Arc<Input>>,
    pub writer: Option<Producer<()>>,
    pub chunks: Option<Producer<Chunk>>,
    /// Takes the place of `writer` for the data files of a published table.
    pub published: Option<Producer<Vec<Written>>>,
}

impl FileJob {
    pub fn new(store: FileStore, path: String) -> Self {
        Self {
            store,
            path,
            files: [].into(),
            temporary: None,
            input: None,
            writer: None,
            chunks: None,
            published: None,
        }
    }
}

/// After a failure, the client must not wait for room in the input's queue.
pub struct AbortOnDrop(pub Arc<Input>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort("the file could not be written");
    }
}

/// A thread that produces items until it ends or fails.
pub struct Producer<T> {
    items: Receiver<Result<Option<T>, Failure>>,
    is_dropped: Arc<AtomicBool>,
}

pub type Sender<'a, T> = &'a mut dyn FnMut(T) -> Result<(), Failure>;

impl<T: Send + 'static> Producer<T> {
    pub fn start(
        work: impl FnOnce(Sender<'_, T>, IsCanceled<'_>) -> Result<(), Failure> + Send + 'static,
    ) -> Result<Self, Failure> {
        let ((sender, items), is_dropped) = (mpsc::sync_channel(QUEUED_MAX), Arc::new(AtomicBool::new(false)));
        let flag = is_dropped.clone();
        let run = move || {
            let mut send = |item| sender.send(Ok(Some(item))).map_err(|_| error::canceled());
            if let Ok(outcome) = catch_unwind(AssertUnwindSafe(|| work(&mut send, &|| flag.load(Ordering::Relaxed)))) {
                // There is no receiver after a rollback.
                let _ = sender.send(outcome.map(|()| None));
            }
        };
        let thread = std::thread::Builder::new().name("files".into()).spawn(run);
        thread.map_err(|cause| failure("53000", format!("could not start a thread: {cause}")))?;
        Ok(Self { items, is_dropped })
    }

    /// Returns the next item, or `None` after the last one.
    pub fn next(&self, request: &Request) -> Result<Option<T>, Failure> {
        loop {
            match self.items.recv_timeout(CANCEL_POLL) {
                Ok(item) => return item,
                Err(RecvTimeoutError::Timeout) if request.is_cancelled() => return Err(error::canceled()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(failure(sqlstate::INTERNAL, "the thread for the file ended unexpectedly"));
                }
            }
        }
    }
}

impl<T> Drop for Producer<T> {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
    }
}
