//! Analyzes a partitioned table from a sample of all its rows. PostgreSQL's own sample has only those in heaps.

use pgrx::pg_sys::{self, Oid};

use super::lake_sample;
use crate::{
    catalog::{real_tables, table::Table, tier_tree::Cutoff},
    error::Result,
    pg::{analysis::Analysis, catalog, compat, handles::Rel, memory, privilege, sample::Sample, xact},
};

/// Replaces the statistics of the named columns, or of all, but not those of any partition.
pub fn analyze(table: Oid, columns: &[String]) -> Result<()> {
    let analyze = |opened: Rel<'_>| {
        // SAFETY: the current memory context outlives this closure.
        let analysis = unsafe { Analysis::new(opened, columns) };
        let sample = draw(opened, analysis.wanted_rows())?;
        analysis.store_columns(&sample);
        if columns.is_empty() {
            analysis.store_extended(&sample);
        }
        opened.invalidate();
        xact::see_last_command();
        Ok(())
    };
    catalog::with_relation(table, pg_sys::ShareUpdateExclusiveLock, |opened| {
        privilege::as_restricted_owner(catalog::owner(table), || {
            // SAFETY: the statistics are stored in the catalog before their memory is freed.
            compat::with_search_path_of_index_builds(|| unsafe { memory::in_temporary_context(|| analyze(opened)) })
        })
    })
}

/// Returns the foreign table of a real table, unless the lake has only copies of rows that are still being archived.
pub fn visible_lake(table: Oid) -> Option<Oid> {
    let has_copies = || {
        Cutoff::of(table).is_some_and(|cutoff| cutoff.is_minimum())
            || Table::of(table).is_some_and(|it| it.hides_lake())
    };
    (real_tables::is_real_table(table) && !has_copies()).then(|| Table::foreign_table_of(table))?
}

/// Returns the size of a partition, unless it is not stored like a heap.
fn heap_pages(partition: Oid) -> Option<f64> {
    catalog::with_relation(partition, pg_sys::NoLock, |opened| {
        // SAFETY: the function returns the address of a constant.
        let is_heap = opened.read(|entry| entry.rd_tableam) == unsafe { pg_sys::GetHeapamTableAmRoutine() };
        (real_tables::is_real(opened) || is_heap).then(|| opened.blocks().into())
    })
}

/// The heaps together contribute up to `wanted` rows, and so do the Iceberg tables. The sample is empty if a partition
/// belongs to another extension, so that PostgreSQL's statistics remain.
fn draw(table: Rel<'_>, wanted: usize) -> Result<Sample> {
    let mut leaves = catalog::with_descendants(table.oid(), pg_sys::AccessShareLock);
    leaves.retain(|relation| catalog::relation_kind(*relation) != b'p');
    let Some(pages) = leaves.iter().copied().map(heap_pages).collect::<Option<Vec<_>>>() else {
        return Ok(Sample::default());
    };
    let lakes: Vec<_> = leaves.iter().copied().filter_map(visible_lake).collect();
    let sizes = lakes.iter().copied().map(lake_sample::size).collect::<Result<Vec<_>>>()?;
    let (all_pages, cold_rows) = (pages.iter().sum(), sizes.iter().map(|size| size.rows as f64).sum());
    let quota = |part: f64, all: f64| (wanted as f64 * part / all.max(1.0)).ceil() as usize;
    let mut parts = Vec::new();
    for (foreign_table, size) in lakes.into_iter().zip(sizes) {
        parts.push(catalog::with_relation(foreign_table, pg_sys::AccessShareLock, |opened| {
            let sample = lake_sample::draw(opened, &size, quota(size.rows as f64, cold_rows));
            sample.map(|sample| sample.converted(opened, table))
        })?);
    }
    for (leaf, pages) in leaves.into_iter().zip(pages) {
        parts.push(catalog::with_relation(leaf, pg_sys::NoLock, |opened| {
            // SAFETY: `heap_pages` has checked the storage, and the analysis keeps its snapshot and its memory until it ends.
            unsafe { Sample::of_heap(opened, quota(pages, all_pages)) }.converted(opened, table)
        }));
    }
    Ok(Sample::merge(parts, wanted))
}
