//! Fetches the cold rows that the next checks of a foreign key will lock, with one request.
//!
//! The rows are [remembered](old_rows::remember_key) as if their lookups had run already, under the same lock that keeps them
//! at their positions. No row is locked here. Each check still searches the heap part, tests whether its own snapshot sees
//! the row, and locks it, so waits and errors belong to the same rows as on a heap.

use std::collections::HashMap;

use coldfront_core::{
    index::seek::{Range, Seek},
    sqlstate,
};
use pgrx::pg_sys::Datum;

use super::{plan::Plan, table_scan::TableScan};
use crate::{
    error::{Error, Result},
    pg::{
        memory::in_temporary_context,
        statistics::{self, Counter},
    },
    table::{
        access::old_rows,
        indexes::{
            ranges,
            reader::Reader,
            referring_rows,
            search::{Operand, Search, Test},
        },
    },
};

/// A key with several rows, of which all but one have tombstones or only the same hash, is left to its own lookup.
const ENTRIES_PER_KEY_MAX: u32 = 2;

/// Runs before a lookup whose row may be remembered asks the engine. It overwrites the node's scan slot.
pub fn fetch_ahead(
    (node, plan): (TableScan, &Plan),
    (reader, search): (&mut Reader, &Search<'static>),
    own_changes: u32,
) -> Result<()> {
    let index = reader.index.clone();
    let operands = || search.operands();
    let columns = || {
        let is_key = plan.index == Some(index.oid.to_u32())
            && [index.parts.len(), search.listed.len()] == [plan.operators.len(); 2]
            && search.listed.iter().all(|test| matches!(test, Test::Equals(_)));
        is_key.then(|| index.parts.iter().zip(operands()).map(|(part, it)| (part.attribute, it.ty)).collect())
    };
    let mut wanted = HashMap::<Vec<u8>, Range>::new();
    // SAFETY: each value has the type of its operand, and the search was matched to the index.
    let visit = |values: &[Datum]| unsafe {
        let typed = operands().zip(values).map(|(operand, value)| (operand.ty, Some(*value)));
        let key = old_rows::key_of(index.oid, typed, own_changes);
        if old_rows::by_key(&key).is_none() && !wanted.contains_key(&key) {
            let value = |wanted: &Operand| Some(values[operands().position(|own| std::ptr::eq(own, wanted))?]);
            wanted.extend(ranges::of(search, &index.parts, &value).and_then(|mut all| all.pop()).map(|it| (key, it)));
        }
    };
    let find = || referring_rows::visit_next_keys((node.table(), index.oid), node.snapshot(), columns, visit);
    // SAFETY: the keys and their ranges are copies in Rust's memory.
    unsafe { in_temporary_context(find) };
    let mut wanted = Vec::from_iter(wanted);
    wanted.sort_unstable_by(|a, b| a.1.low.cmp(&b.1.low));
    old_rows::make_room_for_keys(wanted.len());
    let mut rest = &wanted[..];
    while !rest.is_empty() {
        // SAFETY: a remembered row is a copy in Rust's memory, and the slot owns its tuple.
        match unsafe { in_temporary_context(|| fetch(node, reader, rest)) }? {
            0 => break,
            answered => rest = &rest[answered..],
        }
    }
    Ok(())
}

/// Remembers the rows of the first keys, and returns the number of those keys.
fn fetch(node: TableScan, reader: &mut Reader, wanted: &[(Vec<u8>, Range)]) -> Result<usize> {
    let mut request = Seek {
        ranges: wanted.iter().map(|(_, range)| range.clone()).collect(),
        rows_max: wanted.len() as u32 * ENTRIES_PER_KEY_MAX,
        rows_per_range_max: ENTRIES_PER_KEY_MAX,
        ..Seek::default()
    };
    let (rows, found) = match reader.seek_with_deleted(&mut request) {
        // The row on a damaged or unavailable page reports that when it has its turn.
        Err(Error::Engine(failure)) if failure.sqlstate != sqlstate::QUERY_CANCELED => return Ok(0),
        reply => reply?.unwrap_or_default(),
    };
    let slot = node.slot();
    for ((key, _), found) in wanted.iter().zip(&found) {
        // If a row has only the hash of the key, no other has the key, and the scan's own test discards the row.
        if let ([row], None) = (&found.rows[..], &found.resume) {
            // SAFETY: the slot has the table's row type, and gets a tuple of its own, because a writer needs its TID.
            let id = unsafe { reader.store(&rows, *row, slot) };
            old_rows::remember(id, slot, true)?;
            old_rows::remember_key(key.clone(), id);
            statistics::count(node.table(), Counter::RowsFetched, 1);
        }
    }
    slot.clear();
    Ok(found.len())
}
