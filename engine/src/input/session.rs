//! The inputs that one session has opened.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coldfront_core::frame::Failure;
use coldfront_lake::metadata::NewFile;

use super::{Input, Reader};

/// The inputs of one session by number.
#[derive(Default)]
pub struct SessionInputs(Mutex<HashMap<u64, Arc<Input>>>);

impl SessionInputs {
    /// Starts reading an input that the client has ended. Waiting for more rows here would block the session.
    pub fn complete(&self, number: u64) -> Result<Reader, Failure> {
        let input = self.get(number).filter(|input| !input.is_arriving());
        Ok(input.ok_or_else(|| crate::error::protocol(format!("input {number} is not complete")))?.reader()?)
    }

    /// Returns the data files to which some inputs were written.
    pub fn files(&self, numbers: &[u64]) -> Result<Vec<NewFile>, Failure> {
        let mut all = Vec::new();
        for number in numbers {
            let files = self.get(*number).and_then(|input| input.files.get().cloned());
            all.extend(files.ok_or_else(|| crate::error::protocol(format!("input {number} has no files")))?);
        }
        Ok(all)
    }

    pub fn get(&self, number: u64) -> Option<Arc<Input>> {
        self.map().get(&number).cloned()
    }

    /// Returns the input with this number, creating it if necessary.
    pub fn get_or_add(&self, number: u64, make: impl FnOnce() -> Arc<Input>) -> Arc<Input> {
        self.map().entry(number).or_insert_with(make).clone()
    }

    /// Drops an input. An incomplete one stays in the failed state, so that its remaining frames are recognised and
    /// discarded.
    pub fn remove(&self, number: u64) {
        let mut map = self.map();
        if map.get(&number).is_some_and(|input| input.discard()) {
            map.remove(&number);
        }
    }

    /// Drops all inputs, as [`Self::remove`] does.
    pub fn clear(&self) {
        self.map().retain(|_, input| !input.discard());
    }

    /// Drops the inputs numbered `first` or higher, as [`Self::remove`] does. Those that a query can read stay until the
    /// transaction ends, because they may belong to a cursor from before the savepoint.
    pub fn undo_from(&self, first: u64) {
        self.map().retain(|number, input| *number < first || input.is_stored() || !input.discard());
    }

    /// Removes a discarded input after its last frame. An input that merely failed stays, so that the statement that
    /// reads it can report the error.
    pub fn forget_discarded(&self, number: u64) {
        let mut map = self.map();
        if map.get(&number).is_some_and(|input| input.is_discarded()) {
            map.remove(&number);
        }
    }

    /// Fails every input that is not complete.
    pub fn abort_all(&self, text: &str) {
        for input in self.map().values() {
            input.abort(text);
        }
    }

    fn map(&self) -> MutexGuard<'_, HashMap<u64, Arc<Input>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
