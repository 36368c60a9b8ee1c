//! Decides which hot rows of a table that is tiered by rows are due.
//!
//! Archive passes and writers must agree on this. A writer takes the lock that excludes drains only if it meets a row that may
//! be due. If a pass moved any other row, a concurrent `UPDATE` would find that row deleted and would silently skip it.

use coldfront_core::write_order::{self, Position};
use pgrx::{itemptr, pg_sys};

use super::{table::Table, tier_tree::Cutoff};
use crate::pg::{
    handles::{Slot, Tuple},
    xact,
};

/// The time column of a table that is tiered by the time of writing. No user's column can have this name.
const XMIN: &str = "xmin";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowCutoff {
    /// The rows with an earlier time are due.
    Time(Cutoff),
    /// The rows that were written earlier are due. This says nothing about the values of the cold rows.
    Written(Position),
}

impl RowCutoff {
    /// Returns the cutoff of a table that is tiered by rows, unless a statement is changing its time column.
    pub fn of(table: pg_sys::Oid) -> Option<Self> {
        match Table::of(table).filter(|described| described.real_table == Some(table))?.row_cutoff()? {
            (column, literal) if column == XMIN => Self::of_column(table, &column, &literal),
            _ => Cutoff::of_rows(table).map(Self::Time),
        }
    }

    /// Returns a cutoff that any table could get.
    pub fn of_column(table: pg_sys::Oid, column: &str, literal: &str) -> Option<Self> {
        match column {
            XMIN => literal.parse().ok().map(Self::Written),
            _ => Cutoff::of_column(table, column, literal).map(Self::Time),
        }
    }

    /// Returns another cutoff of the same kind.
    pub fn at(&self, literal: &str) -> Self {
        match self {
            Self::Time(cutoff) => Self::Time(cutoff.at(literal)),
            Self::Written(_) => Self::Written(literal.parse().expect("a cutoff by xmin is a position")),
        }
    }

    pub fn time(self) -> Option<Cutoff> {
        match self {
            Self::Time(cutoff) => Some(cutoff),
            Self::Written(_) => None,
        }
    }

    /// Whether the hot period is zero, so that each row is due as soon as it is written.
    pub fn is_above_all(self) -> bool {
        self == Self::Written(Position::AfterAll)
    }

    /// Whether a row that was read from the table's heap is due now.
    pub fn is_above(&self, row: Slot<'_>) -> bool {
        match self {
            Self::Time(cutoff) => cutoff.is_above(row),
            Self::Written(cutoff) => position_of(row).is_some_and(|position| position < *cutoff),
        }
    }

    /// Whether a row is due, or was so at any moment since the transaction `since` got its ID.
    ///
    /// A frozen row from an earlier epoch looks new once the counter of transactions passes its `xmin` again. A pass may have
    /// taken it just before that.
    pub fn may_have_been_above(&self, row: Slot<'_>, since: pg_sys::TransactionId) -> bool {
        match self {
            Self::Time(cutoff) => cutoff.is_above(row),
            Self::Written(cutoff) => Version::of(row).is_none_or(|version| {
                let latest = if version.is_frozen { xact::widened(since) as u64 } else { xact::next_id() };
                version.position(latest) < *cutoff
            }),
        }
    }

    /// Like [`Self::may_have_been_above`], for any moment in the past.
    pub fn may_ever_have_been_above(&self, row: Slot<'_>) -> bool {
        self.is_above(row) || (self.time().is_none() && Version::of(row).is_none_or(|it| it.is_frozen))
    }
}

/// Returns the position of a row in the order of writing, if the slot has read it from a heap.
pub fn position_of(row: Slot<'_>) -> Option<Position> {
    Version::of(row).map(|version| version.position(xact::next_id()))
}

/// What the header of a stored row says about its writing.
struct Version {
    /// Freezing leaves this as it is.
    xmin: u32,
    is_frozen: bool,
    tid: (u32, u16),
}

impl Version {
    fn of(row: Slot<'_>) -> Option<Self> {
        // SAFETY: the tuple has the slot's row type, and the slot pins its buffer.
        let tuple = unsafe { Tuple::new(row.in_buffer()?.0, row.descriptor()) };
        let (header, tid) = (tuple.header(), itemptr::item_pointer_get_both(tuple.tid()));
        Some(Self { xmin: header.xmin.into_inner(), is_frozen: header.is_frozen(), tid })
    }

    fn position(&self, latest: u64) -> Position {
        let (block, offset) = self.tid;
        Position::At { transaction: write_order::with_epoch(self.xmin, latest), block, offset }
    }
}
