//! The inputs that the processes of a parallel query fill together.
//!
//! The leader's session opens and ends such an input as usual, and its limits apply. In between, each process adds
//! batches through a connection of its own, and waits until the engine has confirmed them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use coldfront_core::frame::Failure;
use coldfront_core::sqlstate;

use crate::error;
use crate::input::Input;

/// The keys are random, so that one from before a restart finds nothing.
#[derive(Default)]
pub struct SharedInputs(Mutex<HashMap<u64, Weak<Input>>>);

impl SharedInputs {
    /// Returns the key of the input, which is valid until its session drops it.
    pub fn add(&self, input: &Arc<Input>) -> u64 {
        let key = uuid::Uuid::new_v4().as_u64_pair().1;
        let mut inputs = self.lock();
        inputs.retain(|_, input| input.strong_count() > 0);
        inputs.insert(key, Arc::downgrade(input));
        key
    }

    pub fn get(&self, key: u64) -> Result<Arc<Input>, Failure> {
        self.lock().get(&key).and_then(Weak::upgrade).ok_or_else(closed)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Weak<Input>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn closed() -> Failure {
    error::failure(sqlstate::SYSTEM_ERROR, "the input of the parallel query is no longer open")
}
