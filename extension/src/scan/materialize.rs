//! Rows of an answer that is asked for again and again, as for each row of an outer query, and is the same each time.

use pgrx::pg_sys;

use super::{
    batch::{self, Batch},
    rescan_cache::memory_limit,
};

/// What a scan does when it begins anew.
pub enum Materialize {
    /// It has begun once, and its answer depends on no other node.
    First,
    /// Its rows are to be kept, if they are not too many.
    Due,
    Has {
        batches: Vec<Batch>,
        at: usize,
    },
    /// The engine is asked again.
    Never,
}

impl Materialize {
    pub fn begin_anew(&mut self) {
        match self {
            Self::First => *self = Self::Due,
            Self::Has { batches, at } => {
                batches.iter_mut().for_each(|batch| batch.next = 0);
                *at = 0;
            }
            Self::Due | Self::Never => {}
        }
    }

    /// Stores the next row; false at the end, none where no rows are kept.
    ///
    /// # Safety
    /// The node's slot.
    pub unsafe fn next(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Option<bool> {
        let Self::Has { batches, at } = self else { return None };
        while let Some(batch) = batches.get_mut(*at) {
            if batch.next < batch.rows {
                // SAFETY: the caller's promise.
                unsafe { batch::store(batch, batch.next, slot) };
                batch.next += 1;
                return Some(true);
            }
            *at += 1;
        }
        Some(false)
    }
}

/// Whether so many rows may be kept.
pub fn fits(batches: &[Batch], made: usize) -> bool {
    batches.iter().map(Batch::bytes).sum::<usize>() + made <= memory_limit()
}
