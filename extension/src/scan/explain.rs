//! Adds the properties of scans to the output of EXPLAIN.

use std::ffi::{CStr, CString};

use pgrx::pg_sys;

use super::stream::Stream;
use crate::error::OrRaise;

/// The output of an EXPLAIN in progress.
pub struct Explain(*mut pg_sys::ExplainState);

impl Explain {
    /// # Safety
    /// `state` is the argument of an EXPLAIN callback, which the result does not outlive.
    pub unsafe fn new(state: *mut pg_sys::ExplainState) -> Self {
        Self(state)
    }

    pub fn text(&self, label: &CStr, value: &str) {
        if let Ok(value) = CString::new(value) {
            // SAFETY: both strings are NUL-terminated, and the state is valid during the callback.
            unsafe { pg_sys::ExplainPropertyText(label.as_ptr(), value.as_ptr(), self.0) }
        }
    }

    pub fn number(&self, label: &CStr, value: u64) {
        // SAFETY: the label is NUL-terminated, and the state is valid during the callback.
        unsafe { pg_sys::ExplainPropertyInteger(label.as_ptr(), std::ptr::null(), value as i64, self.0) }
    }

    /// Adds the counters that EXPLAIN ANALYZE shows for a scan.
    pub fn stats(&self, stream: &Stream) {
        let stats = stream.current_stats().or_raise();
        self.number(c"Engine Rows", stats.rows);
        self.number(c"Engine Bytes", stats.bytes);
        if let Some(clusters) = stats.clusters {
            self.number(c"Engine Clusters Probed", clusters.into());
        }
        if let Some(scans) = stats.scans {
            self.number(c"Engine Files", scans.files);
            self.number(c"Engine Files Pruned", scans.files_pruned);
            self.number(c"Engine Store Requests", scans.requests);
            self.number(c"Engine Cache Hits", scans.cache_hits);
        }
    }
}
