//! The private data of the plan node.

use pgrx::{IntoDatum, pg_sys};
use serde::{Deserialize, Serialize};

use super::table_scan::TableScan;
use crate::{
    pg::{
        io, node,
        tree::{List, Tree},
    },
    table::{
        indexes::bitmap::BitmapPlan,
        scan::sort_keys::{Comparator, SortKey},
    },
};

/// The node's expressions are the operands of `operators`, and then the engine's conditions.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub attributes: Vec<i16>,
    /// The statement may change or lock the rows.
    pub is_for_write: bool,
    /// It will change or lock each row that satisfies the engine's conditions, and wait for any writer of that row.
    pub awaits_all_writers: bool,
    /// The executor may fetch the rows by TID.
    pub is_fetched_again: bool,
    pub has_only_hot_rows: bool,
    pub uses_xmax: bool,
    /// The unique index that finds the row in the heap part.
    pub index: Option<u32>,
    pub operators: Vec<u32>,
    /// Other relations supply values of the conditions.
    pub is_joined: bool,
    /// The statement is a top-N query on this table that begins with hot rows, and reads nothing else.
    pub is_only_top_n: bool,
    /// A LIMIT, a cursor or EXISTS may stop this query or one that contains it.
    pub may_stop_early: bool,
    pub order: Vec<SortKey>,
    /// No child has that order.
    pub sorts_heap_part: bool,
    /// The number of rows of each part that a sorted scan asks for at first.
    pub first_batch: i64,
    /// The scan belongs to a sorted cursor, which only reads.
    pub is_sorted_cursor: bool,
    pub seek: Option<SeekPlan>,
    /// The position of the condition that is [skipped](super::costly_condition) if an index proves it.
    pub costly_condition: Option<usize>,
}

/// The indexes that find the cold rows.
#[derive(Clone, Serialize, Deserialize)]
pub struct SeekPlan {
    pub index: u32,
    pub variant: u8,
    pub first_rows: u32,
    /// After this many rows, a query is probably faster.
    pub rows_max: u32,
    /// The scan tries this first, and uses it unless it finds more than the given number of rows.
    pub bitmap: Option<(BitmapPlan, u32)>,
    /// Otherwise the scan reads ranges of `index`. If this is false, `index` is merely one of those of the bitmap.
    pub reads_ranges: bool,
    /// Other conditions will probably discard most of the rows.
    pub discards_rows: bool,
    /// They discard so many that the scan first fetches only [their columns](super::previews).
    pub previews_rows: bool,
    /// The plan needs only the number of the rows in the ranges.
    pub counts_rows: bool,
}

impl Plan {
    /// Returns the node's private list. Each execution decodes it, so it is binary.
    pub fn pack(&self) -> *mut pg_sys::List {
        let bytes = postcard::to_vec(self).ok().into_datum().expect("a plan has only plain values");
        // SAFETY: the datum is a bytea in the memory of the plan.
        node::list([unsafe { pg_sys::makeConst(pg_sys::BYTEAOID, -1, pg_sys::InvalidOid, -1, bytes, false, false) }])
    }

    /// Decodes a result of [`Self::pack`].
    pub fn unpack(list: List) -> Self {
        let constant = list.at(0).expect_kind::<pg_sys::Const>();
        let bytes = constant.datum().filter(|_| constant.consttype() == pg_sys::BYTEAOID).expect("a plan is a bytea");
        // SAFETY: the type of the value has just been checked.
        unsafe { io::with_varlena(bytes, |bytes| postcard::from_bytes(bytes).expect("the bytes are those of a plan")) }
    }

    pub(super) fn comparator(&self, scan: TableScan) -> Comparator {
        // SAFETY: the keys were chosen for the table, and the scan has no other rows.
        unsafe { Comparator::new(&self.order, scan.estate()) }
    }

    /// Returns the values of the key and the conditions.
    pub(super) fn expressions(&self, scan: TableScan) -> (Vec<Tree<'static>>, Vec<Tree<'static>>) {
        let mut values = scan.planned().custom_exprs().to_vec();
        let conditions = values.split_off(self.operators.len());
        (values, conditions)
    }
}
