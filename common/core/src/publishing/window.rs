//! Tells whether the visible tuple at an exported TID is still the one that was exported.
//!
//! The previous snapshot cannot answer that. It omits subtransactions once they have overflowed, and `pg_subtrans` does not
//! last. The *window* reaches from that snapshot's `xmin` to the new one's `xmax`, and a tuple from outside it is old. So is one
//! whose transaction is *young*: in the window, but known to have committed before, because a comparison saw one of its tuples.
//! Any other tuple counts as new. That is harmless if it is wrong, since the row is only deleted and exported again.

use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

use super::rows::Bitmap;

/// What the comparison of a heap leaves for the next one.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// The `xmin` of its snapshot, with the epoch.
    xmin: u64,
    young: Bitmap,
}

impl Horizon {
    /// Whether the transaction IDs since then can be told apart without their epochs.
    pub fn reaches(&self, xmax: u64) -> bool {
        xmax.checked_sub(self.xmin).is_some_and(|age| age < 1 << 31)
    }
}

pub struct Window {
    previous: Horizon,
    xmin: u64,
    xmax: u32,
    young: RoaringTreemap,
}

impl Window {
    /// `xmin` and `xmax` are those of the new snapshot, with their epochs.
    pub fn new(previous: Horizon, xmin: u64, xmax: u64) -> Self {
        Self { previous, xmin, xmax: xmax as u32, young: RoaringTreemap::new() }
    }

    fn contains(&self, start: u64, id: u32) -> bool {
        id.wrapping_sub(start as u32) < self.xmax.wrapping_sub(start as u32)
    }

    /// `xmin` is the raw one, because even a frozen tuple can be new.
    pub fn is_old(&self, xmin: u32) -> bool {
        !self.contains(self.previous.xmin, xmin) || self.previous.young.0.contains(xmin.into())
    }

    /// Notes a visible tuple that is not frozen. A frozen one may have the number of a running transaction.
    pub fn note_visible(&mut self, xmin: u32) {
        if self.contains(self.xmin, xmin) {
            self.young.insert(xmin.into());
        }
    }

    /// Without the young transactions of earlier comparisons, one long transaction would make each refresh repeat rows.
    pub fn finish(mut self) -> Horizon {
        let earlier = std::mem::take(&mut self.previous.young.0);
        earlier.into_iter().for_each(|id| self.note_visible(id as u32));
        Horizon { xmin: self.xmin, young: Bitmap(self.young) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unseen_transactions_of_the_window_are_new() {
        for start in [100, (1 << 32) - 12, 7 << 32 | 1 << 31] {
            let id = |offset: u64| (start + offset) as u32;
            let mut first = Window::new(Horizon::default(), start + 10, start + 20);
            [id(5), id(15)].into_iter().for_each(|xmin| first.note_visible(xmin));
            let second = Window::new(first.finish(), start + 10, start + 30);
            assert_eq!(
                [9, 10, 14, 15, 29, 30].map(|at| second.is_old(id(at))),
                [true, false, false, true, false, true]
            );
            let third = Window::new(second.finish(), start + 16, start + 40);
            assert!(third.is_old(id(15)) && !third.is_old(id(16)));
            let last = third.finish();
            assert!(last.young.0.is_empty());
            assert!(last.reaches(start + 40) && !last.reaches(start + 16 + (1 << 31)) && !last.reaches(start));
        }
    }
}
