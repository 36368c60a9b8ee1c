//! Describes a tiered table as the union of its tiers.

use std::{ffi::CString, num::NonZeroU8};

use pgrx::pg_sys;

use crate::{
    catalog::{
        real_tables,
        row_cutoff::RowCutoff,
        table::{Kind, Table},
        table_changes,
        tier_tree::{self, Cutoff},
    },
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, Rel, Stored as _},
        node, partition,
        tree::{Builder, List, Tree},
        xact,
    },
    txn::joint,
};

/// One tier of a tiered table.
#[derive(Clone, PartialEq, Eq)]
pub struct Side {
    pub relation: pg_sys::Oid,
    /// The attribute number for each attribute of the table, or zero for a dropped or virtual one.
    pub attributes: Vec<i16>,
    /// The attribute number of the time column, or zero if there is none.
    pub key: i16,
    is_cold: bool,
    cutoff: Option<Cutoff>,
}

impl Side {
    /// Builds `key >= C` or `key < C`, with the range table index that the tier's own query uses, if there is a time column.
    pub fn condition<'a>(&self, build: Builder<'a>) -> Option<Tree<'a, pg_sys::OpExpr>> {
        // SAFETY: the column is the key.
        Some(unsafe { self.cutoff?.condition(build.column(1, self.relation, self.key).node(), self.is_cold) })
    }

    /// Returns the cutoff constant, unless it is NULL.
    pub fn cutoff<'a>(&self, build: Builder<'a>) -> Option<Tree<'a, pg_sys::Const>> {
        let value = self.condition(build)?.args().get(1)?;
        value.downcast::<pg_sys::Const>().filter(|value| !value.constisnull())
    }

    /// Returns the same tier with the attributes for the columns of another table, if it has all of them.
    pub(super) fn seen_from(self, table: pg_sys::Oid) -> Option<Self> {
        Some(Self { attributes: attributes_for(table, self.relation)?, ..self })
    }
}

/// Returns the attribute number in `relation` for each attribute of a locked table, or zero for a dropped one.
fn attributes_for(table: pg_sys::Oid, relation: pg_sys::Oid) -> Option<Vec<i16>> {
    let columns: Vec<_> = catalog::with_relation(table, pg_sys::NoLock, |opened| {
        let column = |attribute: &pg_sys::FormData_pg_attribute| {
            let bytes = attribute.attname.data.iter().map_while(|byte| NonZeroU8::new(byte.to_ne_bytes()[0]));
            let name = CString::from(Vec::from_iter(bytes));
            attribute.is_stored().then_some((name, attribute.atttypid))
        };
        opened.descriptor().attributes().map(column).collect()
    });
    let attribute = |column: &Option<(CString, pg_sys::Oid)>| match column {
        Some((name, ty)) => {
            catalog::column_number(relation, name).filter(|number| catalog::column_type(relation, *number) == *ty)
        }
        None => Some(0),
    };
    columns.iter().map(attribute).collect()
}

/// A tiered table. Its cold side is the foreign table of its cold partition.
#[derive(Clone, PartialEq, Eq)]
pub struct Tiered {
    pub table: pg_sys::Oid,
    /// The attribute number of the time column, or zero if there is none.
    pub key: i16,
    pub hot: Side,
    pub cold: Side,
    /// The cold tiers of the partitions, if those are tiered by rows. `cold` is then the first, with the highest cutoff of all.
    partitions: Vec<Side>,
    cold_partition: pg_sys::Oid,
    cutoff: Option<Cutoff>,
    is_all_hot: bool,
}

impl Tiered {
    /// Returns `None` for any other relation, and while a statement is changing the table. The caller must hold a lock on it.
    pub fn of(table: pg_sys::Oid) -> Option<Self> {
        let (cold, hot) = tier_tree::tiers(table).unwrap_or((table, table));
        let described = real_tables::is_real_table(cold).then(|| Table::of(cold))??;
        let bound = || match described.kind {
            Kind::TieredByPartitions => Some((Some(Cutoff::of(cold)?), partition::key_column(table)?)),
            Kind::TieredByRows => {
                RowCutoff::of(table).map(RowCutoff::time).map(|time| (time, time.map_or(0, |time| time.key)))
            }
            Kind::Decoupled | Kind::ReadOnly => None,
        };
        let known = described.derived(|| Self::look_up(table, hot, cold, bound()?));
        let tiered = known.as_deref().filter(|known| known.table == table)?;
        (!table_changes::is_changing(tiered.cold_partition)).then(|| tiered.clone())
    }

    fn look_up(
        table: pg_sys::Oid,
        hot: pg_sys::Oid,
        real: pg_sys::Oid,
        (cutoff, key): (Option<Cutoff>, i16),
    ) -> Option<Self> {
        let side = |relation, is_cold| {
            let attributes = attributes_for(table, relation)?;
            let key = usize::try_from(key - 1).map_or(0, |at| attributes[at]);
            Some(Side { relation, key, attributes, is_cold, cutoff })
        };
        let (hot, cold) = (side(hot, false)?, side(Table::foreign_table_of(real)?, true)?);
        let is_all_hot = cutoff.is_some_and(|cutoff| cutoff.is_minimum()) || Table::of(real)?.hides_lake();
        Some(Self { table, key, hot, cold, partitions: Vec::new(), cold_partition: real, cutoff, is_all_hot })
    }

    /// Describes a partitioned table by the cold tiers of some partitions. Returns `None` if there are none.
    pub(super) fn of_partitions(table: pg_sys::Oid, partitions: Vec<Side>) -> Option<Self> {
        let first = partitions.first()?.clone();
        let key_of = |side: &Side| side.cutoff.and(side.attributes.iter().position(|number| *number == side.key));
        // A partition that was attached later may be tiered by another column.
        let at = key_of(&first).filter(|at| partitions.iter().all(|side| key_of(side) == Some(*at)));
        // SAFETY: the cutoffs are those of the same column of the table, so they have its type.
        let higher = |one: Cutoff, other: Cutoff| if unsafe { one.exceeds(other.datum()) } { one } else { other };
        let cutoff = at.and_then(|_| partitions.iter().filter_map(|side| side.cutoff).reduce(higher));
        let key = at.map_or(0, |at| at as i16 + 1);
        let attributes = first.attributes.iter().zip(1..).map(|(cold, own)| if *cold == 0 { 0 } else { own }).collect();
        let hot = Side { relation: table, attributes, key, is_cold: false, cutoff };
        let cold = Side { cutoff, ..first };
        Some(Self { table, key, hot, cold, partitions, cold_partition: table, cutoff, is_all_hot: false })
    }

    /// Returns the tier of each foreign table.
    pub fn cold_sides(&self) -> &[Side] {
        if self.partitions.is_empty() { std::slice::from_ref(&self.cold) } else { &self.partitions }
    }

    /// Returns the cutoff condition of a tier on the table itself, which has the range table index `varno`. There is none
    /// without a time column.
    pub fn condition<'a>(&self, build: Builder<'a>, side: &Side, varno: i32) -> Option<Tree<'a>> {
        self.cutoff?;
        let key = build.column(varno, self.table, self.key);
        // SAFETY: the key has the same type in the table and in its tiers.
        Some(unsafe { condition_on(side, key.node()) })
    }

    /// Whether the table is tiered by rows. It is then its own hot tier, which can have rows below the cutoff too.
    pub fn is_by_rows(&self) -> bool {
        self.hot.relation == self.table
    }

    /// Whether nothing has been archived yet.
    pub fn is_all_hot(&self) -> bool {
        self.is_all_hot
    }

    /// At REPEATABLE READ or SERIALIZABLE, rejects a statement whose snapshot predates a restore of rows to the hot
    /// tier.
    ///
    /// # Errors
    /// Returns 40001 (`serialization_failure`).
    pub fn refuse_missed_restore(&self) -> Result<()> {
        match xact::uses_transaction_snapshot() {
            true => joint::refuse_missed_restore(&catalog::cold_table(self.cold.relation).table),
            false => Ok(()),
        }
    }
}

/// Returns a partitioned table itself, or those that a view reads, directly or through other views.
pub fn tables_beneath(view: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    let (mut found, mut next) = (vec![view], 0);
    while let Some(relation) = found.get(next).copied() {
        next += 1;
        let is_view = catalog::relation_kind(relation) == b'v';
        let Some(opened) = is_view.then(|| OpenRel::without_lock(relation)).flatten() else {
            continue;
        };
        for below in relations_of_view(opened.get()) {
            found.extend(Some(below).filter(|below| !found.contains(below)));
        }
    }
    found.retain(|relation| catalog::relation_kind(*relation) == b'p');
    found
}

/// A cheap test of whether a query is a set operation.
pub fn is_union(query: Tree<pg_sys::Query>) -> bool {
    query.set_operations().is_some() && query.command_type() == pg_sys::CmdType::CMD_SELECT
}

/// Returns the OID of each range table entry of a view's ON SELECT rule.
fn relations_of_view(view: Rel<'_>) -> Vec<pg_sys::Oid> {
    // SAFETY: rd_rules is null or holds numLocks rules, whose actions are Query nodes. No lookup rebuilds them meanwhile.
    let query = unsafe {
        view.read(|entry| entry.rd_rules).as_ref().and_then(|rules| {
            let mut all = (0..rules.numLocks as usize).map(|at| &**rules.rules.add(at));
            List::<pg_sys::Query>::new(all.find(|rule| rule.event == pg_sys::CmdType::CMD_SELECT)?.actions).first()
        })
    };
    query.into_iter().flat_map(|query| query.rtable()).map(|entry| entry.relid()).collect()
}

/// Returns the tier's cutoff condition applied to an expression. Panics if the table has no time column.
///
/// # Safety
/// The expression has the type of the key, or the result is never evaluated.
pub unsafe fn condition_on<'a>(side: &Side, key: Tree<'a>) -> Tree<'a> {
    let out = side.condition(key.builder()).expect("the table has a time column");
    // SAFETY: the condition is new, and its first operand keeps its type if it is evaluated.
    unsafe { (*out.as_ptr()).args = node::list([node::with_base_type(key.as_ptr()), out.args().at(1).as_ptr()]) };
    out.node()
}

/// Returns the query of each tier that a union still reads, hot first.
pub fn sides(union: Tree<pg_sys::Query>) -> Vec<Tree<pg_sys::Query>> {
    if union.set_operations().is_none() {
        return vec![union];
    }
    union
        .rtable()
        .iter()
        .filter(|entry| entry.rtekind() == pg_sys::RTEKind::RTE_SUBQUERY)
        .map(|entry| entry.expect_subquery())
        .collect()
}

/// Replaces the union in an entry with its hot (0) or cold (1) tier, and returns the query of that tier.
pub fn keep_side(entry: Tree<pg_sys::RangeTblEntry>, tier: usize) -> Tree<pg_sys::Query> {
    let side = sides(entry.expect_subquery())[tier];
    // SAFETY: each tier has the outputs of the union.
    unsafe { (*entry.as_ptr()).subquery = side.as_ptr() };
    side
}

/// Whether aggregation, DISTINCT or LIMIT has been pushed into the tiers.
pub fn is_split(union: Tree<pg_sys::Query>) -> bool {
    sides(union).into_iter().any(|side| {
        side.has_aggs()
            || !(side.group_clause().is_empty() && side.distinct_clause().is_empty() && side.limit_count().is_none())
    })
}
