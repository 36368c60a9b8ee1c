//! Random samples of rows: how to draw one from a heap, and how to combine those of several parts of a table.

use std::ffi::CStr;

use pgrx::pg_sys::{self, HeapTuple, Relation};

use super::{catalog, compat, interrupts};

/// Rows that all had the same chance to be chosen, in their physical order. They belong to the current memory context.
#[derive(Clone, Default)]
pub struct Sample {
    pub rows: Vec<HeapTuple>,
    /// The number of rows that the sample stands for.
    pub total: f64,
}

/// Returns a number between zero and one.
fn random_fraction() -> f64 {
    // SAFETY: every process seeds this generator when it starts.
    unsafe { pg_sys::pg_prng_double(&raw mut pg_sys::pg_global_prng_state) }
}

impl Sample {
    /// Chooses up to `wanted` rows from as many random pages, as ANALYZE does.
    ///
    /// # Safety
    /// The table is open and stored like a heap. An active snapshot keeps VACUUM from removing TOAST values.
    pub unsafe fn of_heap(table: Relation, wanted: usize) -> Self {
        let (mut reservoir, mut seen) = (Vec::<(usize, HeapTuple)>::new(), 0);
        // SAFETY: each row is copied while its page is pinned, and a copy is freed only when it leaves the reservoir.
        unsafe {
            let pages = pg_sys::RelationGetNumberOfBlocksInFork(table, pg_sys::ForkNumber::MAIN_FORKNUM);
            let strategy = pg_sys::GetAccessStrategy(pg_sys::BufferAccessStrategyType::BAS_BULKREAD);
            let mut sampler = pg_sys::BlockSamplerData::default();
            let seed = pg_sys::pg_prng_uint32(&raw mut pg_sys::pg_global_prng_state);
            let chosen_pages = pg_sys::BlockSampler_Init(&raw mut sampler, pages, wanted as i32, seed);
            while pg_sys::BlockSampler_HasMore(&raw mut sampler) {
                interrupts::serve();
                for_each_row(table, pg_sys::BlockSampler_Next(&raw mut sampler), strategy, |row| {
                    seen += 1;
                    if reservoir.len() < wanted {
                        reservoir.push((seen, pg_sys::heap_copytuple(row)));
                    } else if let Some(place) = reservoir.get_mut((random_fraction() * seen as f64) as usize) {
                        pg_sys::heap_freetuple(place.1);
                        *place = (seen, pg_sys::heap_copytuple(row));
                    }
                });
            }
            pg_sys::FreeAccessStrategy(strategy);
            reservoir.sort_unstable();
            let total = (seen as f64 * f64::from(pages) / f64::from(chosen_pages.max(1))).round();
            Self { rows: reservoir.into_iter().map(|(_, row)| row).collect(), total }
        }
    }

    /// Joins the samples of several parts into one of at most `wanted` rows, in which each part has its true share.
    pub fn merge(parts: Vec<Self>, wanted: usize) -> Self {
        let total: f64 = parts.iter().map(|part| part.total).sum();
        let rates = parts.iter().filter(|part| !part.rows.is_empty()).map(|part| part.rows.len() as f64 / part.total);
        let rate = rates.fold(wanted as f64 / total.max(1.0), f64::min);
        let (mut rows, mut due) = (Vec::new(), 0.0);
        for part in parts {
            due += part.total * rate;
            for (at, row) in part.rows.iter().enumerate() {
                // A fixed stride could coincide with a period in the data.
                let (missing, remaining) = (due.round() - rows.len() as f64, (part.rows.len() - at) as f64);
                if random_fraction() * remaining < missing {
                    rows.push(*row);
                }
            }
        }
        rows.truncate(wanted);
        Self { rows, total }
    }

    /// Returns the same rows in the row type of another relation. Columns match by name and type, and others are NULL.
    ///
    /// # Safety
    /// Both relations are open, and the rows have the type of `from`.
    pub unsafe fn converted(&self, from: Relation, to: Relation) -> Self {
        // SAFETY: each array has an entry for every attribute of its relation, and a new tuple copies the values.
        unsafe {
            let source_of = |at| {
                let column = &*compat::attribute((*to).rd_att, at);
                let number = catalog::column_number((*from).rd_id, CStr::from_ptr(column.attname.data.as_ptr()))?;
                (pg_sys::get_atttype((*from).rd_id, number) == column.atttypid).then_some(number as usize - 1)
            };
            let sources: Vec<Option<usize>> = (0..(*(*to).rd_att).natts).map(source_of).collect();
            let width = (*(*from).rd_att).natts as usize;
            let (mut values, mut nulls) = (vec![pg_sys::Datum::null(); width], vec![true; width]);
            let convert = |row: &HeapTuple| {
                pg_sys::heap_deform_tuple(*row, (*from).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
                let field = |at: &Option<usize>| at.map_or((pg_sys::Datum::null(), true), |at| (values[at], nulls[at]));
                let (mut values, mut nulls): (Vec<_>, Vec<_>) = sources.iter().map(field).unzip();
                pg_sys::heap_form_tuple((*to).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr())
            };
            Self { rows: self.rows.iter().map(convert).collect(), total: self.total }
        }
    }
}

/// Passes the live rows of a page to `visit`. Unlike a scan, this takes no predicate lock and changes no counter of scans.
unsafe fn for_each_row(
    table: Relation,
    block: pg_sys::BlockNumber,
    strategy: pg_sys::BufferAccessStrategy,
    mut visit: impl FnMut(HeapTuple),
) {
    // SAFETY: the page is locked while it is read, and a normal line pointer leads to a tuple.
    unsafe {
        let (fork, mode) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
        let buffer = pg_sys::ReadBufferExtended(table, fork, block, mode, strategy);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        let mut row = pg_sys::HeapTupleData { t_tableOid: (*table).rd_id, ..Default::default() };
        for offset in 1..=pg_sys::PageGetMaxOffsetNumber(page) {
            let item = pg_sys::PageGetItemId(page, offset);
            if (*item).lp_flags() == pg_sys::LP_NORMAL {
                (row.t_data, row.t_len) = (pg_sys::PageGetItem(page, item).cast(), (*item).lp_len());
                pgrx::itemptr::item_pointer_set_all(&mut row.t_self, block, offset);
                if pg_sys::HeapTupleSatisfiesVisibility(&raw mut row, &raw mut pg_sys::SnapshotSelfData, buffer) {
                    visit(&raw mut row);
                }
            }
        }
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}
