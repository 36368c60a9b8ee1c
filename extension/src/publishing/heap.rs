//! Compares the pages of a heap with the rows that were exported from them, and exports the new ones.
//!
//! Each candidate page with an exported row is compared in the same step, however long that takes. The next step could no
//! longer tell its old tuples from new ones. Only the export of rows is postponed.

use std::time::Instant;

use coldfront_core::publishing::window::Window;
use roaring::RoaringTreemap;

use super::{
    output::{Output, Projection},
    state::Heap,
};
use crate::{
    error::Result,
    pg::{
        handles::{OwnedSlot, Rel, SlotKind, Snapshot},
        heap_pages::{OFFSETS, PageReader},
        interrupts, xact,
    },
};

/// What the comparison of a source has found.
#[derive(Default)]
pub struct Compared {
    /// The exported rows that the snapshot does not see.
    pub gone: RoaringTreemap,
    /// An estimate of the rows that are left to export. It is zero only if there are none.
    pub remaining_rows: u64,
}

/// Has the next comparison export these rows again, whose file has left the table.
pub fn forget(state: &mut Heap, ids: &RoaringTreemap) {
    let mut ids = ids.iter();
    while let Some(block) = ids.next().map(|id| id / OFFSETS) {
        state.pending.0.insert(block);
        ids.advance_to((block + 1) * OFFSETS);
    }
}

/// `position` is the end of the WAL before the snapshot was taken.
///
/// # Safety
/// The table's storage has heap's format, and the projection was made for it.
pub unsafe fn compare(
    (table, projection): (Rel<'_>, &Projection),
    (snapshot, position): (Snapshot<'_>, u64),
    state: &mut Heap,
    (mut pages, exported): (RoaringTreemap, &RoaringTreemap),
    output: &mut Output,
) -> Result<Compared> {
    let blocks = table.blocks();
    pages |= std::mem::take(&mut state.pending.0);
    if state.is_new() {
        pages.insert_range(0..u64::from(blocks));
    }
    let [xmin, xmax] = [snapshot.xmin(), snapshot.xmax()].map(|id| xact::widened(id).cast_unsigned());
    let mut window = Window::new(std::mem::take(&mut state.horizon), xmin, xmax);
    // SAFETY: the caller vouches for the table, and the reader does not leave this function.
    let mut reader = unsafe { PageReader::new(table, snapshot) };
    let slot = OwnedSlot::new(table.descriptor(), SlotKind::HeapTuple);
    let (mut found, mut known) = (Compared::default(), exported.iter());
    let (mut former, mut new, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    let (mut is_full, mut unread_pages, mut read) = (false, 0, (0, 0));
    for block in &pages {
        let first = block * OFFSETS;
        known.advance_to(first);
        former.clear();
        former.extend(known.clone().take_while(|id| *id < first + OFFSETS));
        is_full = is_full || output.is_full();
        if is_full && known.clone().next().is_none() {
            // Each step of a first export would otherwise visit all remaining pages.
            let mut rest = pages.clone();
            rest.remove_range(..block);
            rest.remove_range(u64::from(blocks)..);
            unread_pages += rest.len();
            state.pending.0 |= rest;
            break;
        } else if block >= u64::from(blocks) {
            found.gone.extend(&former);
            continue;
        } else if is_full && former.is_empty() {
            state.pending.0.insert(block);
            unread_pages += 1;
            continue;
        }
        interrupts::serve_or_give_way();
        let (start, was_exported) = (Instant::now(), !former.is_empty());
        let is_settled = reader.read(block as u32);
        let (mut former, mut last_xmin) = (former.iter().copied().peekable(), None);
        new.clear();
        for (at, tuple) in reader.visible().iter().enumerate() {
            let id = first + u64::from(tuple.offset);
            found.gone.extend(std::iter::from_fn(|| former.next_if(|former| *former < id)));
            if !window.is_old(tuple.raw_xmin) || former.next_if_eq(&id).is_none() {
                new.push((at, id));
            }
            if !tuple.is_frozen && last_xmin.replace(tuple.raw_xmin) != Some(tuple.raw_xmin) {
                window.note_visible(tuple.raw_xmin);
            }
        }
        found.gone.extend(former);
        // A page without a row to export can come again in each step.
        if was_exported || new.is_empty() {
            output.clock.excuse(start);
        }
        read = (read.0 + 1, read.1 + reader.visible().len() as u64);
        if !is_settled || (is_full && !new.is_empty()) {
            state.pending.0.insert(block);
        }
        if is_full {
            found.remaining_rows += new.len() as u64;
            continue;
        }
        ids.clear();
        for (at, id) in &new {
            // SAFETY: the slot was made for the table, and its row is converted before the next page is read.
            unsafe {
                reader.store(*at, slot.get());
                output.add(projection, slot.get())?;
            }
            ids.push(*id);
        }
        output.note_sources(&state.source, &ids);
    }
    let class = table.class();
    let rows_per_page = match read {
        (0, _) => (class.reltuples / class.relpages.max(1) as f32) as u64,
        (pages, rows) => rows / pages,
    };
    found.remaining_rows += unread_pages * rows_per_page.max(1);
    (state.position, state.blocks, state.horizon) = (position, blocks, window.finish());
    Ok(found)
}
