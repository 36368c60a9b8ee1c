//! What the planner hands to the executor: a serialisable value in a String node, so that plans can be copied and cached.

use std::ffi::CString;

use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::{PgList, pg_sys};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{keys::PlannedKey, rescan_cache::RescanPlan};
use crate::deparse::template::Template;

/// How one slot attribute is made from the engine's result columns, which come in the order of the outputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// One result column.
    Column { attribute: i16, ty: ColumnType, typmod: i32, name: String },
    /// Two result columns, sum and count, that make PostgreSQL's `avg`.
    Average { attribute: i16, scale: i8, name: String },
}

/// A statement with fewer conditions, for when the data fulfils the others: `unless` has no row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortcut {
    pub unless: Template,
    pub sql: Template,
}

/// A scan as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPlan {
    pub table: TableRef,
    /// OID of the foreign table.
    pub foreign_table: u32,
    /// The user's relation, for messages.
    pub relation: String,
    pub sql: Template,
    pub shortcut: Option<Shortcut>,
    /// Conditions by which the engine may choose files.
    pub keys: Vec<PlannedKey>,
    pub outputs: Vec<Output>,
    /// What is read instead where the scan begins often, which only one of an inner query does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rescan: Option<RescanPlan>,
    /// Two more result columns follow the outputs: file name and row number.
    pub with_row_ids: bool,
    /// Rows that a delta says are gone are left out here, and not in the engine.
    pub checks_tombstones: bool,
    /// The relation is the target of the statement, so the scan sees what the write will see.
    pub is_target: bool,
    /// The scan takes the table's write lock (FOR UPDATE and its kin).
    pub locks: bool,
    /// What the statement does to its target depends on no other relation, nor on other rows of it.
    pub reads_nothing_else: bool,
    /// The executor's value that tells whether the scan can have a row at all; without it the engine is always asked.
    pub condition: Option<usize>,
    /// The statement concerns a tiered relation, of which it may turn out to change or lock hot rows only.
    pub is_part: bool,
    /// The scan has one row also where the condition does not hold: zero in these attributes, which are counts, and NULL in
    /// the others. Aggregates without groups are so.
    pub empty_aggregate: Option<Vec<i16>>,
    /// It is the cold half of an aggregate over a tiered relation, which the engine computes while PostgreSQL does the other.
    #[serde(default)]
    pub is_partial: bool,
    /// Why the engine does not answer the query that the scan belongs to, as EXPLAIN tells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_pushed_down: Option<String>,
}

/// Puts a value into a plan's private list.
pub fn pack<T: Serialize>(value: &T) -> *mut pg_sys::List {
    let json = serde_json::to_string(value).expect("plan values always serialise");
    let text = CString::new(json).expect("JSON has no NUL");
    let mut list = PgList::<pg_sys::Node>::new();
    // SAFETY: the string is copied into the current memory context, which owns the plan.
    list.push(unsafe { pg_sys::makeString(pg_sys::pstrdup(text.as_ptr())) }.cast());
    list.into_pg()
}

/// Takes a value out of a plan's private list.
///
/// # Safety
/// `list` was made by [`pack`] from the same type.
pub unsafe fn unpack<T: DeserializeOwned>(list: *mut pg_sys::List) -> T {
    // SAFETY: the caller's promise; the first member is a String node.
    let text = unsafe {
        let node = PgList::<pg_sys::String>::from_pg(list).get_ptr(0).expect("private list has one member");
        std::ffi::CStr::from_ptr((*node).sval).to_bytes()
    };
    serde_json::from_slice(text).expect("private list was made by pack")
}
