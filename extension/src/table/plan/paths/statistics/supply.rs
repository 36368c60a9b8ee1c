//! The statistics hooks, which choose the row of `pg_statistic` that describes the rows in question.
//!
//! They only write to their `VariableStatData`, because `brincostestimate()` passes it without initializing any field.

use std::ffi::CStr;

use pgrx::{
    pg_guard,
    pg_sys::{self, HeapTuple, Oid, PlannerInfo, RangeTblEntry, RelOptInfo, VariableStatData},
};

use super::{
    growth,
    scope::{Rows, Scope},
};
use crate::{
    catalog::{real_tables, table::Table},
    deparse::table_rows,
    fdw::estimate,
    pg::{catalog, privilege, tree::Tree},
    rollup,
    tier::{self, Tiered},
};

/// A private copy of a row of `pg_statistic`.
struct Row(HeapTuple);

impl Row {
    fn fixed_columns(&mut self) -> &mut pg_sys::FormData_pg_statistic {
        // SAFETY: the row begins with this struct, and nothing else refers to it.
        unsafe { &mut *crate::pg::syscache::fixed_part(self.0).cast() }
    }

    /// PostgreSQL uses a correlation to choose an index for the heap part, about whose order the cold rows say nothing.
    fn without_correlation(mut self) -> Self {
        let row = self.fixed_columns();
        for kind in [&mut row.stakind1, &mut row.stakind2, &mut row.stakind3, &mut row.stakind4, &mut row.stakind5] {
            if *kind as u32 == pg_sys::STATISTIC_KIND_CORRELATION {
                // This marks the slot as unused.
                *kind = 0;
            }
        }
        self
    }
}

/// The place where a hook leaves its result. It is valid for writes, but not for reads.
#[derive(Clone, Copy)]
struct Answer(*mut VariableStatData);

impl Answer {
    /// Unless the user `may_read` the values, only leakproof operators get to see them. Returns true.
    fn hand_over(self, row: Row, may_read: bool) -> bool {
        unsafe extern "C-unwind" {
            fn heap_freetuple(row: HeapTuple);
        }
        // SAFETY: the place is valid for writes, and the row is a copy that the planner frees once.
        unsafe {
            ((*self.0).statsTuple, (*self.0).acl_ok) = (row.0, may_read);
            (*self.0).freefunc = Some(heap_freetuple);
        }
        true
    }

    fn set_unique(self) {
        // SAFETY: the place is valid for writes.
        unsafe { (*self.0).isunique = true };
    }
}

#[derive(Clone, Copy)]
struct Column {
    relation: Oid,
    number: i16,
}

impl Column {
    /// Returns the column with the same name and type in another relation.
    fn counterpart(self, relation: Oid) -> Option<Self> {
        // SAFETY: the lookup returns a C string, or raises an error.
        let name = unsafe { CStr::from_ptr(pg_sys::get_attname(self.relation, self.number, false)) };
        let number = catalog::column_number(relation, name)?;
        let has_same_type = catalog::column_type(relation, number) == catalog::column_type(self.relation, self.number);
        has_same_type.then_some(Self { relation, number })
    }

    /// Returns a copy of the column's row in `pg_statistic`.
    fn statistics(self, is_inherited: bool) -> Option<Row> {
        let (cache, unused) = (pg_sys::SysCacheIdentifier::STATRELATTINH as i32, pg_sys::Datum::null());
        // SAFETY: the cache has these three keys.
        let row = unsafe {
            pg_sys::SearchSysCacheCopy(cache, self.relation.into(), self.number.into(), is_inherited.into(), unused)
        };
        (!row.is_null()).then_some(Row(row))
    }

    /// Returns the statistics of a column of a foreign table that has so many rows by now.
    fn cold_statistics(self, rows: impl FnOnce() -> f64) -> Option<Row> {
        let (row, analyzed) = (self.statistics(false)?, catalog::analyzed_rows(self.relation));
        // SAFETY: the row is a copy from `pg_statistic`.
        let extended = (analyzed > 0.0).then(|| unsafe { growth::extend(row.0, rows() / analyzed - 1.0) });
        Some(extended.flatten().map_or(row, Row))
    }
}

/// A cheap test of whether [`for_column`] might have statistics for an entry.
pub fn may_apply(entry: Tree<RangeTblEntry>) -> bool {
    match entry.relkind() {
        b'r' => real_tables::may_be_open(),
        b'v' => entry.inh(),
        kind => kind == b'f',
    }
}

/// Supplies the statistics of a column of a real table, of its foreign table, or of the union of two tiers. Returns
/// false to leave the choice to PostgreSQL.
///
/// # Safety
/// `found` is valid for writes.
#[pg_guard]
pub unsafe extern "C-unwind" fn for_column(
    root: Tree<PlannerInfo>,
    entry: Tree<RangeTblEntry>,
    number: i16,
    found: *mut VariableStatData,
) -> bool {
    let found = Answer(found);
    let column = Column { relation: entry.relid(), number };
    let is_foreign = match entry.relkind() {
        // A table is replaced by a union only if the user may read its columns. Its policies have moved to the tiers.
        b'v' => {
            let row = column_of_union(entry, number).and_then(|number| Column { number, ..column }.statistics(true));
            let has_policies = |union| tier::sides(union)[0].entry(1).security_quals().node().is_some();
            let is_hidden = || entry.subquery().is_none_or(has_policies) || is_hidden_rollup(column.relation);
            return row.is_some_and(|row| found.hand_over(row, !is_hidden()));
        }
        b'f' if catalog::is_cold_schema(column.relation) => true,
        b'r' if real_tables::is_real_table(column.relation) => false,
        _ => return false,
    };
    let Some(rel) = root.relations().find(|rel| root.entry(rel.relid()) == entry) else { return false };
    let row = match is_foreign {
        true => column.cold_statistics(|| rel.tuples()),
        false => of_real_table(root, rel, column, found),
    };
    row.is_some_and(|row| found.hand_over(row, may_read(root, rel, Some(column))))
}

/// Supplies the statistics that an expression of an index has among cold rows.
///
/// # Safety
/// `found` is valid for writes.
#[pg_guard]
pub unsafe extern "C-unwind" fn for_index(
    root: Tree<PlannerInfo>,
    index: Oid,
    number: i16,
    found: *mut VariableStatData,
) -> bool {
    let found = Answer(found);
    let Some(row) = (Column { relation: index, number }).statistics(true) else { return false };
    let has_index = |rel: &Tree<RelOptInfo>| rel.indexlist().iter().any(|it| it.indexoid() == index);
    let is_about_cold_rows = |rel: Tree<RelOptInfo>| {
        Table::of(root.entry(rel.relid()).relid()).is_some_and(|table| match scope_of(root, rel, &table).rows {
            Rows::Hot => false,
            Rows::Cold => true,
            Rows::All => is_mostly_cold(&table, rel),
        })
    };
    // The hook is not told which use of the table is meant, so the privileges of each must suffice.
    let uses = || root.relations().filter(has_index);
    uses().any(is_about_cold_rows) && found.hand_over(row, uses().all(|rel| may_read(root, rel, None)))
}

pub fn has_cold_statistics(index: Oid, number: i16) -> bool {
    Column { relation: index, number }.statistics(true).is_some()
}

/// Whether the statistics of cold rows describe a table better than those of its heap part.
pub fn is_mostly_cold(table: &Table, rel: Tree<RelOptInfo>) -> bool {
    !table.keeps_hot_rows() || 2.0 * table.foreign_table.map_or(0.0, catalog::analyzed_rows) >= rel.tuples()
}

/// PostgreSQL first builds the paths of a hot tier. What it estimates afterward, joins and groups, concerns all rows.
fn scope_of(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>, table: &Table) -> Scope {
    let entry = root.entry(rel.relid());
    match Scope::current() {
        _ if !table.keeps_hot_rows() || entry.relkind() == b'f' => Scope::only(Rows::Cold),
        Some(scope) => scope,
        None if table_rows::has_only_hot_rows(entry) => Scope { rows: Rows::Hot, is_summand: rel.parent().is_some() },
        None if rel.cheapest_total_path().is_none() => Scope::only(Rows::Hot),
        None => Scope::only(Rows::All),
    }
}

fn of_real_table(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>, column: Column, found: Answer) -> Option<Row> {
    let table = Table::of(column.relation)?;
    let has_children = root.entry(rel.relid()).inh() && root.relations().any(|other| other.parent() == Some(rel));
    if has_children {
        return None;
    }
    let cold_rows = || match table.keeps_hot_rows() {
        true => estimate::table_rows(&table.iceberg()).unwrap_or(0.0),
        false => rel.tuples(),
    };
    let cold = || column.counterpart(table.foreign_table?)?.cold_statistics(cold_rows);
    let scope = scope_of(root, rel, &table);
    let row = match scope.rows {
        Rows::Hot if !scope.is_summand => return None,
        Rows::Hot => None,
        Rows::Cold if table.has_hot_table() => cold().or_else(|| borrowed(root, rel, column, found)),
        Rows::Cold => cold(),
        Rows::All => column.statistics(true).or_else(|| is_mostly_cold(&table, rel).then(cold)?),
    };
    let mut row = row.map(Row::without_correlation).or_else(|| column.statistics(false))?;
    // With the number of its own values, each tier would be expected to have any given value, even a unique one.
    if let Some(mut all) = scope.is_summand.then(|| column.statistics(true)).flatten() {
        let distinct = all.fixed_columns().stadistinct;
        let uncounted = table.foreign_table.filter(|_| table_rows::has_only_hot_rows(root.entry(rel.relid())));
        let rows = rel.tuples() + uncounted.map_or(0.0, catalog::analyzed_rows);
        row.fixed_columns().stadistinct = distinct.max(-distinct * rows as f32);
    }
    Some(row)
}

/// Until a cold partition has been analyzed, the largest hot partition shows how selective its indexes are. That says
/// nothing about ranges of old values, so PostgreSQL's own estimates learn only which columns are like keys.
fn borrowed(root: Tree<PlannerInfo>, cold: Tree<RelOptInfo>, column: Column, found: Answer) -> Option<Row> {
    let siblings = root.relations().filter(|it| it.parent().is_some() && it.top_parent() == cold.top_parent());
    let heaps = siblings.filter(|it| it.relid() != cold.relid() && root.entry(it.relid()).relkind() == b'r');
    // The table may be one branch of a union, whose other branches have their own privileges.
    let partitions = heaps.filter(|it| named_table(root, *it) == named_table(root, cold));
    let hot = column.counterpart(root.entry(partitions.max_by_key(|it| it.pages())?.relid()).relid())?;
    if Scope::current().is_some() {
        return hot.statistics(false);
    }
    if catalog::distinct_fraction(hot.relation, hot.number).is_some_and(|fraction| fraction > 0.0) {
        found.set_unique();
    }
    None
}

/// Returns the column of a tiered table that an output of its union shows. Work that has been pushed into the tiers
/// changes the outputs.
pub fn column_of_union(entry: Tree<RangeTblEntry>, output: i16) -> Option<i16> {
    let (tiered, union) = (Tiered::of_entry(entry)?, entry.subquery()?);
    let hot = *tier::sides(union).first()?;
    let target = hot.target_list().iter().find(|target| target.resno() == output)?;
    let var = target.expr().downcast::<pg_sys::Var>()?;
    (var.varlevelsup() == 0 && var.varattno() > 0 && !tier::is_split(union)).then_some(())?;
    let source = hot.entry(var.varno());
    (source.rtekind() == pg_sys::RTEKind::RTE_RELATION && source.relid() == tiered.hot.relation).then_some(())?;
    Some(Column { relation: source.relid(), number: var.varattno() }.counterpart(tiered.table)?.number)
}

/// Whether the user may read a column, or else the whole table, in all rows. This is PostgreSQL's rule for statistics.
fn may_read(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>, column: Option<Column>) -> bool {
    let named = root.entry(named_table(root, rel).relid());
    let user = if rel.userid() == Oid::INVALID { privilege::current_user() } else { rel.userid() };
    let may_read_column = |it: Column| privilege::user_has_on_column(it.relation, it.number, user, pg_sys::ACL_SELECT);
    named.security_quals().is_empty()
        && !is_hidden_rollup(named.relid())
        && (privilege::user_has(named.relid(), user, pg_sys::ACL_SELECT)
            || column.and_then(|it| it.counterpart(named.relid())).is_some_and(may_read_column))
}

/// The stored rows of a rollup also require privileges on its source.
pub fn is_hidden_rollup(relation: Oid) -> bool {
    rollup::registry::may_have_any() && rollup::access::denial(relation, privilege::current_user()).is_some()
}

/// Returns the table that the statement names, of which `rel` may be a partition.
fn named_table<'a>(root: Tree<'a, PlannerInfo>, rel: Tree<'a, RelOptInfo>) -> Tree<'a, RelOptInfo> {
    let is_table = |parent: &Tree<RelOptInfo>| root.entry(parent.relid()).rtekind() == pg_sys::RTEKind::RTE_RELATION;
    std::iter::successors(Some(rel), |child| child.parent().filter(is_table)).last().unwrap_or(rel)
}
