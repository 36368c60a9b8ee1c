//! Keeps the result of a scan that is restarted repeatedly and returns the same rows each time.

use super::batch::{self, Batch};
use crate::pg::handles::Slot;

/// How a scan handles a rescan.
pub enum Materialize {
    /// The result depends on no other plan node, and there has been no rescan yet.
    First,
    /// The next scan keeps its rows if they fit in memory.
    Due,
    Filled {
        batches: Vec<Batch>,
        at: usize,
    },
    /// Each scan queries the engine.
    Disabled,
}

impl Materialize {
    pub fn rewind(&mut self) {
        match self {
            Self::First => *self = Self::Due,
            Self::Filled { batches, at } => {
                batches.iter_mut().for_each(|batch| batch.next = 0);
                *at = 0;
            }
            Self::Due | Self::Disabled => {}
        }
    }

    /// Stores the next row. Returns false at the end, and `None` if the result is not materialized.
    ///
    /// # Safety
    /// `slot` is the node's scan slot, and has been cleared.
    pub unsafe fn next(&mut self, slot: Slot<'_>) -> Option<bool> {
        let Self::Filled { batches, at } = self else { return None };
        while let Some(batch) = batches.get_mut(*at) {
            if batch.next < batch.rows {
                // SAFETY: the scan slot has all attributes that the batch fills.
                unsafe { batch::store(batch, batch.next, slot) };
                batch.next += 1;
                return Some(true);
            }
            *at += 1;
        }
        Some(false)
    }
}
