//! Keeps local data files open between lookups, because resolving and opening a path takes longer than reading a page.
//!
//! A file is closed a second after it was opened, however busy it is. A removed or erased file therefore gives back its
//! space at once for all practical purposes, and a replaced one is noticed.

use std::collections::HashMap;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::cache::Key;

const OPEN_TIME: Duration = Duration::from_secs(1);
const FILES_MAX: usize = 128;

#[derive(Clone, Default)]
pub struct OpenFiles(Arc<Mutex<HashMap<Key, Arc<File>>>>);

impl OpenFiles {
    pub fn get(&self, key: Key) -> Option<Arc<File>> {
        self.lock().get(&key).cloned()
    }

    pub fn keep(&self, key: Key, file: &Arc<File>, runtime: &Handle) {
        let mut files = self.lock();
        if files.len() < FILES_MAX && files.insert(key, file.clone()).is_none() {
            let files = self.clone();
            runtime.spawn(async move {
                tokio::time::sleep(OPEN_TIME).await;
                files.close(key);
            });
        }
    }

    pub fn close(&self, key: Key) {
        // Closing a removed file can take long, so it happens after the lock is released.
        let file = self.lock().remove(&key);
        drop(file);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Arc<File>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
