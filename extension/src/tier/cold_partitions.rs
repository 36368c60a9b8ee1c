//! Lets a partitioned table whose partitions are tiered by rows be read like any other tiered table.
//!
//! Its hot tier is the table itself, and its cold tier is a UNION ALL of the foreign tables of some partitions. Which ones
//! depends on the statement, so the description comes from the entry of the union, and not from the table.

use pgrx::pg_sys::{self, Oid, RangeTblEntry};

use super::tiered_table::{self, Side, Tiered};
use crate::{
    catalog::{real_tables, table::Table},
    pg::{
        catalog,
        gate::Unprivileged,
        inval, partition,
        tree::{Tree, Walk},
    },
};

thread_local! {
    static HAS_ROW_TIERS: inval::Cache<u32, bool> = const { inval::Cache::new() };
    /// The cold tier of a partition, by the OIDs of the partitioned table and of the foreign table.
    static SIDES: inval::Cache<(u32, u32), Side> = const { inval::Cache::new() };
}

/// Whether some partition of a locked table is tiered by rows. This locks no partition, so the answer is only a hint.
pub fn has_any(table: Oid) -> bool {
    let look_up = || {
        // SAFETY: the descriptor has `nparts` entries, which are copied while the table is open.
        let children: Vec<_> = catalog::with_relation(table, pg_sys::NoLock, |opened| unsafe {
            let all = Unprivileged::enter_for(opened, |token| token.partitions(opened, false));
            (0..all.nparts as usize).map(|at| (*all.oids.add(at), *all.is_leaf.add(at))).collect()
        });
        let leaves =
            |(child, is_leaf)| if is_leaf { vec![child] } else { catalog::with_descendants(child, pg_sys::NoLock) };
        let is_by_rows =
            |leaf| real_tables::is_real_table(leaf) && Table::of(leaf).is_some_and(|it| it.keeps_hot_rows());
        Some(children.into_iter().flat_map(leaves).any(is_by_rows))
    };
    HAS_ROW_TIERS.with(|known| known.get(table.to_u32(), look_up)) == Some(true)
}

/// Describes a partitioned table with the cold tiers of these partitions, which the caller has locked. Also returns the
/// partitions that it includes.
pub fn describe(table: Oid, partitions: impl IntoIterator<Item = Oid>) -> Option<(Tiered, Vec<Oid>)> {
    let side = |partition| {
        let own = Tiered::of(partition).filter(|own| own.is_by_rows() && !own.is_all_hot())?;
        Some((partition, side_of(table, own.cold.relation)?))
    };
    let (included, sides): (Vec<_>, Vec<_>) = partitions.into_iter().filter_map(side).unzip();
    Some((Tiered::of_partitions(table, sides)?, included))
}

impl Tiered {
    /// Describes the table of an entry that has been replaced with the union of its tiers, or with one of them.
    pub fn of_entry(entry: Tree<RangeTblEntry>) -> Option<Self> {
        (entry.relkind() == b'v').then(|| Self::of(entry.relid()).or_else(|| of_union(entry)))?
    }
}

/// Describes the partitioned table of a union by the cold tiers that the union still reads.
fn of_union(entry: Tree<RangeTblEntry>) -> Option<Tiered> {
    let union = entry.subquery().filter(|_| catalog::relation_kind(entry.relid()) == b'p')?;
    let mut sides = Vec::new();
    union.for_each_query(|query| {
        let foreign_tables = query.rtable().iter().filter(|inner| inner.relkind() == b'f');
        sides.extend(foreign_tables.filter_map(|inner| side_of(entry.relid(), inner.relid())));
    });
    Tiered::of_partitions(entry.relid(), sides)
}

/// Whether an entry is a union with the cold tiers of several partitions, which have no work of their own.
pub fn are_read_by(entry: Tree<RangeTblEntry>) -> bool {
    entry.relkind() == b'v'
        && of_union(entry).is_some_and(|tiered| tiered.cold_sides().len() > 1)
        && !tiered_table::is_split(entry.expect_subquery())
}

/// Returns the query of each table that the query of a tier reads.
pub fn queries(tier: Tree<pg_sys::Query>) -> Vec<Tree<pg_sys::Query>> {
    match tier.entry(1).subquery() {
        Some(_) => tier.rtable().iter().flat_map(|entry| queries(entry.expect_subquery())).collect(),
        None => vec![tier],
    }
}

/// Whether a table is a partition of another, at any depth.
pub(super) fn is_below(partition: Oid, table: Oid) -> bool {
    partition::with_ancestors(partition).skip(1).any(|it| it == table)
}

/// Maps the columns of a partitioned table to those of the foreign table of one of its partitions.
fn side_of(table: Oid, foreign_table: Oid) -> Option<Side> {
    let look_up = || {
        let partition = Table::real_table_of(foreign_table).filter(|partition| is_below(*partition, table))?;
        Tiered::of(partition).filter(Tiered::is_by_rows)?.cold.seen_from(table)
    };
    SIDES.with(|known| known.get((table.to_u32(), foreign_table.to_u32()), look_up))
}
