//! Describes a tiered table as the union of its tiers.

use std::ffi::CString;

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
    pg::{catalog, compat, node, partition, xact},
    txn::joint,
};

/// One tier of a tiered table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Side {
    pub relation: pg_sys::Oid,
    /// The attribute number for each attribute of the table, or zero for a dropped one.
    pub attributes: Vec<i16>,
    /// The attribute number of the time column, or zero if there is none.
    pub key: i16,
    /// `key >= C` or `key < C`, with the range table index that the tier's own query uses. It is null without a time column.
    pub condition: *mut pg_sys::OpExpr,
}

impl Side {
    /// Returns the cutoff constant, unless it is NULL.
    pub fn cutoff(&self) -> Option<*mut pg_sys::Const> {
        // SAFETY: the condition has two operands, and the tag is checked before the cast.
        unsafe {
            let value = node::members::<pg_sys::Node>(self.condition.as_ref()?.args).get(1).copied()?;
            node::cast::<pg_sys::Const>(value).filter(|value| !(**value).constisnull)
        }
    }
}

/// A tiered table. Its cold side is the foreign table of its cold partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tiered {
    pub table: pg_sys::Oid,
    /// The attribute number of the time column, or zero if there is none.
    pub key: i16,
    pub hot: Side,
    pub cold: Side,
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
            Kind::Decoupled | Kind::ReadOnly | Kind::Legacy => None,
        };
        let known = described.derived(|| Self::look_up(table, hot, cold, bound()?));
        let mut tiered = Self::clone(known.as_deref().filter(|known| known.table == table)?);
        (!table_changes::is_changing(tiered.cold_partition)).then_some(())?;
        let Some(cutoff) = tiered.cutoff else { return Some(tiered) };
        for (side, is_cold) in [(&mut tiered.hot, false), (&mut tiered.cold, true)] {
            // SAFETY: the column is the key.
            side.condition = unsafe { cutoff.condition(node::column(1, side.relation, side.key).cast(), is_cold) };
        }
        Some(tiered)
    }

    /// Leaves the conditions null, because the result outlives the memory context.
    fn look_up(
        table: pg_sys::Oid,
        hot: pg_sys::Oid,
        real: pg_sys::Oid,
        (cutoff, key): (Option<Cutoff>, i16),
    ) -> Option<Self> {
        // SAFETY: the descriptor is valid while the table is open.
        let columns: Vec<_> = catalog::with_relation(table, pg_sys::NoLock, |opened| unsafe {
            let column = |at| {
                let attribute = &*compat::attribute((*opened).rd_att, at);
                let name = CString::from(std::ffi::CStr::from_ptr(attribute.attname.data.as_ptr()));
                (!attribute.attisdropped).then_some((name, attribute.atttypid))
            };
            (0..(*(*opened).rd_att).natts).map(column).collect()
        });
        let side = |relation| {
            let attribute = |column: &Option<(CString, pg_sys::Oid)>| match column {
                // SAFETY: the column exists.
                Some((name, ty)) => catalog::column_number(relation, name)
                    .filter(|number| unsafe { pg_sys::get_atttype(relation, *number) } == *ty),
                None => Some(0),
            };
            let attributes: Vec<_> = columns.iter().map(attribute).collect::<Option<_>>()?;
            let key = usize::try_from(key - 1).map_or(0, |at| attributes[at]);
            Some(Side { relation, key, attributes, condition: std::ptr::null_mut() })
        };
        let (hot, cold) = (side(hot)?, side(Table::foreign_table_of(real)?)?);
        let is_all_hot = cutoff.is_some_and(|cutoff| cutoff.is_minimum()) || Table::of(real)?.hides_lake();
        Some(Self { table, key, hot, cold, cold_partition: real, cutoff, is_all_hot })
    }

    /// Returns the cutoff condition of a tier on the table itself, which has the range table index `varno`. It is null
    /// without a time column.
    pub fn condition(&self, side: &Side, varno: i32) -> *mut pg_sys::Node {
        match self.cutoff {
            Some(_) => condition_on(side, node::column(varno, self.table, self.key).cast()),
            None => std::ptr::null_mut(),
        }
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
        // SAFETY: the relation is open while its rule is read.
        unsafe {
            let is_view = catalog::relation_kind(relation) == b'v';
            let Some(opened) = is_view.then(|| pg_sys::RelationIdGetRelation(relation).as_mut()).flatten() else {
                continue;
            };
            let entries = select_rule(opened).map(|query| node::members::<pg_sys::RangeTblEntry>((*query).rtable));
            for below in entries.into_iter().flatten().map(|entry| (*entry).relid) {
                found.extend(Some(below).filter(|below| !found.contains(below)));
            }
            pg_sys::RelationClose(opened);
        }
    }
    found.retain(|relation| catalog::relation_kind(*relation) == b'p');
    found
}

/// A cheap test of whether a query is a set operation.
///
/// # Safety
/// `query` is a Query.
pub unsafe fn is_union(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree.
    unsafe { !(*query).setOperations.is_null() && (*query).commandType == pg_sys::CmdType::CMD_SELECT }
}

/// The query of a view's ON SELECT rule.
unsafe fn select_rule(relation: pg_sys::Relation) -> Option<*mut pg_sys::Query> {
    // SAFETY: rd_rules is null or holds numLocks rules, whose actions are Query nodes.
    unsafe {
        let rules = (*relation).rd_rules.as_ref()?;
        (0..rules.numLocks as usize)
            .map(|i| *rules.rules.add(i))
            .find(|rule| (**rule).event == pg_sys::CmdType::CMD_SELECT)
            .and_then(|rule| node::members((*rule).actions).first().copied())
    }
}

/// Returns the tier's cutoff condition applied to `key`, which is any expression of the key's type.
pub fn condition_on(side: &Side, key: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: the condition has two operands.
    unsafe {
        let out: *mut pg_sys::OpExpr = node::copy(side.condition);
        let cutoff = node::members::<pg_sys::Node>((*out).args)[1];
        (*out).args = node::list([node::with_base_type(key), cutoff]);
        out.cast()
    }
}

/// Returns the query of each tier that a union still reads, hot first.
///
/// # Safety
/// `union` is the query that has replaced a tiered table.
pub unsafe fn sides(union: *mut pg_sys::Query) -> Vec<*mut pg_sys::Query> {
    // SAFETY: the range table of a valid query holds entries.
    unsafe {
        if (*union).setOperations.is_null() {
            return vec![union];
        }
        node::members::<pg_sys::RangeTblEntry>((*union).rtable)
            .into_iter()
            .filter(|entry| (**entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY)
            .map(|entry| (*entry).subquery)
            .collect()
    }
}

/// Whether aggregation, DISTINCT or LIMIT has been pushed into the tiers.
///
/// # Safety
/// `union` is the query that has replaced a tiered table.
pub unsafe fn is_split(union: *mut pg_sys::Query) -> bool {
    // SAFETY: only fields of valid queries are read.
    unsafe {
        sides(union).into_iter().any(|side| {
            (*side).hasAggs
                || !((*side).groupClause.is_null() && (*side).distinctClause.is_null() && (*side).limitCount.is_null())
        })
    }
}
