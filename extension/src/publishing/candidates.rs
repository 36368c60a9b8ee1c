//! Chooses the pages of heaps that may have changed since their last comparison. It must run after the snapshot is taken.
//!
//! The WAL names exactly those pages, but nothing keeps it, and reading it takes time for all tables of the cluster. The
//! visibility map is always there, but one of its pages covers 255 MB.

use std::collections::BTreeMap;

use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::state::Heap;
use crate::pg::{handles::Rel, heap_pages, interrupts, wal_reader, xact};

/// This much WAL is read without asking the map. Beyond it, a byte of WAL costs about as much as a byte of a page.
const CHEAP_WAL_BYTES: u64 = 16 << 20;

/// Reads the WAL in pieces, between which the step can give way. Returns `None` if some of it has gone.
fn by_wal(tables: &[Rel<'_>], mut position: u64, end: u64) -> Option<Vec<RoaringTreemap>> {
    let mut found = vec![RoaringTreemap::new(); tables.len()];
    while position < end {
        interrupts::serve_or_give_way();
        let changes = wal_reader::changed_blocks(tables, position, end.min(position + CHEAP_WAL_BYTES), usize::MAX)?;
        changes.blocks.into_iter().for_each(|(at, block)| _ = found[at].insert(block.into()));
        position = changes.read_to;
    }
    Some(found)
}

/// Returns the pages of each heap, in the same order. They can lie beyond its end.
pub fn find(heaps: &[(Rel<'_>, &Heap)]) -> Vec<RoaringTreemap> {
    let (end, mut groups) = (xact::flush_wal(), BTreeMap::<u64, Vec<usize>>::new());
    let mut found = vec![RoaringTreemap::new(); heaps.len()];
    for (at, (table, state)) in heaps.iter().enumerate() {
        match table.class().relpersistence as u8 {
            pg_sys::RELPERSISTENCE_PERMANENT => groups.entry(state.position).or_default().push(at),
            _ => _ = found[at].insert_range(0..u64::from(table.blocks())),
        }
    }
    for (position, members) in groups {
        let by_map = |at: &usize| heap_pages::not_all_visible_since(heaps[*at].0, heaps[*at].0.blocks(), position);
        let wal_bytes = end - position;
        let mapped: Option<Vec<_>> = (wal_bytes > CHEAP_WAL_BYTES).then(|| members.iter().map(by_map).collect());
        let is_wal_cheaper = mapped.as_ref().is_none_or(|mapped| {
            let extra = mapped.iter().zip(&members).map(|(pages, at)| pages.difference_len(&heaps[*at].1.pending.0));
            wal_bytes <= extra.sum::<u64>() * u64::from(pg_sys::BLCKSZ)
        });
        let tables: Vec<_> = members.iter().map(|at| heaps[*at].0).collect();
        let logged = is_wal_cheaper.then(|| by_wal(&tables, position, end)).flatten();
        let chosen = logged.or(mapped).unwrap_or_else(|| members.iter().map(by_map).collect());
        members.iter().zip(chosen).for_each(|(at, pages)| found[*at] = pages);
    }
    for (pages, (table, state)) in found.iter_mut().zip(heaps) {
        pages.insert_range(u64::from(table.blocks())..u64::from(state.blocks));
    }
    found
}
