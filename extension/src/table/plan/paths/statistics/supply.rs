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
    pg::{catalog, node, privilege},
    rollup,
    tier::{self, Tiered},
};

#[derive(Clone, Copy)]
struct Column {
    relation: Oid,
    number: i16,
}

impl Column {
    /// Returns the column with the same name and type in another relation.
    fn counterpart(self, relation: Oid) -> Option<Self> {
        // SAFETY: the planner has locked the table, so the column exists.
        unsafe {
            let name = CStr::from_ptr(pg_sys::get_attname(self.relation, self.number, false));
            let number = catalog::column_number(relation, name)?;
            let has_same_type =
                pg_sys::get_atttype(relation, number) == pg_sys::get_atttype(self.relation, self.number);
            has_same_type.then_some(Self { relation, number })
        }
    }

    /// Returns a copy of the column's row in `pg_statistic`.
    fn statistics(self, is_inherited: bool) -> Option<HeapTuple> {
        let (cache, unused) = (pg_sys::SysCacheIdentifier::STATRELATTINH as i32, pg_sys::Datum::null());
        // SAFETY: the cache has these three keys.
        let row = unsafe {
            pg_sys::SearchSysCacheCopy(cache, self.relation.into(), self.number.into(), is_inherited.into(), unused)
        };
        (!row.is_null()).then_some(row)
    }

    /// Returns the statistics of a column of a foreign table that has so many rows by now.
    fn cold_statistics(self, rows: impl FnOnce() -> f64) -> Option<HeapTuple> {
        let (row, analyzed) = (self.statistics(false)?, catalog::analyzed_rows(self.relation));
        // SAFETY: the row is a copy from `pg_statistic`.
        (analyzed > 0.0).then(|| unsafe { growth::extend(row, rows() / analyzed - 1.0) }).flatten().or(Some(row))
    }
}

/// A cheap test of whether [`for_column`] might have statistics for an entry.
pub fn may_apply(entry: &RangeTblEntry) -> bool {
    match entry.relkind as u8 {
        b'r' => real_tables::may_be_open(),
        b'v' => entry.inh,
        kind => kind == b'f',
    }
}

/// Supplies the statistics of a column of a real table, of its foreign table, or of the union of two tiers. Returns
/// false to leave the choice to PostgreSQL.
#[pg_guard]
pub unsafe extern "C-unwind" fn for_column(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    number: i16,
    found: *mut VariableStatData,
) -> bool {
    // SAFETY: the entry is in the range table of `root`, and `found` is valid for writes.
    unsafe {
        let column = Column { relation: (*entry).relid, number };
        let is_foreign = match (*entry).relkind as u8 {
            // A table is replaced by a union only if the user may read all its rows.
            b'v' => {
                let row =
                    column_of_union(&*entry, number).and_then(|number| Column { number, ..column }.statistics(true));
                return row.is_some_and(|row| hand_over(row, !is_hidden_rollup(column.relation), found));
            }
            b'f' if catalog::is_cold_schema(column.relation) => true,
            b'r' if real_tables::is_real_table(column.relation) => false,
            _ => return false,
        };
        let Some(rel) = relation_of(root, entry) else { return false };
        let row = match is_foreign {
            true => column.cold_statistics(|| rel.tuples),
            false => of_real_table(root, rel, column, found),
        };
        row.is_some_and(|row| hand_over(row, may_read(root, rel, Some(column)), found))
    }
}

/// Supplies the statistics that an expression of an index has among cold rows.
#[pg_guard]
pub unsafe extern "C-unwind" fn for_index(
    root: *mut PlannerInfo,
    index: Oid,
    number: i16,
    found: *mut VariableStatData,
) -> bool {
    let Some(row) = (Column { relation: index, number }).statistics(true) else { return false };
    // SAFETY: the index list of a relation holds IndexOptInfo nodes, and `found` is valid for writes.
    unsafe {
        let has_index = |rel: &&RelOptInfo| {
            node::members::<pg_sys::IndexOptInfo>(rel.indexlist).into_iter().any(|it| (*it).indexoid == index)
        };
        let is_about_cold_rows = |rel: &RelOptInfo| {
            Table::of(entry_of(root, rel).relid).is_some_and(|table| match scope_of(root, rel, &table).rows {
                Rows::Hot => false,
                Rows::Cold => true,
                Rows::All => is_mostly_cold(&table, rel),
            })
        };
        // The hook is not told which use of the table is meant, so the privileges of each must suffice.
        let uses = || relations(root).filter(has_index);
        uses().any(is_about_cold_rows) && hand_over(row, uses().all(|rel| may_read(root, rel, None)), found)
    }
}

pub fn has_cold_statistics(index: Oid, number: i16) -> bool {
    Column { relation: index, number }.statistics(true).is_some()
}

/// Whether the statistics of cold rows describe a table better than those of its heap part.
pub fn is_mostly_cold(table: &Table, rel: &RelOptInfo) -> bool {
    !table.keeps_hot_rows() || 2.0 * table.foreign_table.map_or(0.0, catalog::analyzed_rows) >= rel.tuples
}

/// Unless the user `may_read` the values, only leakproof operators get to see them. Returns true.
unsafe fn hand_over(row: HeapTuple, may_read: bool, found: *mut VariableStatData) -> bool {
    unsafe extern "C-unwind" {
        fn heap_freetuple(row: HeapTuple);
    }
    // SAFETY: `found` is valid for writes, and the row is a copy that the planner frees once.
    unsafe {
        ((*found).statsTuple, (*found).acl_ok) = (row, may_read);
        (*found).freefunc = Some(heap_freetuple);
    }
    true
}

/// PostgreSQL first builds the paths of a hot tier. What it estimates afterward, joins and groups, concerns all rows.
unsafe fn scope_of(root: *mut PlannerInfo, rel: &RelOptInfo, table: &Table) -> Scope {
    // SAFETY: the relation belongs to `root`.
    let entry = unsafe { entry_of(root, rel) };
    match Scope::current() {
        _ if !table.keeps_hot_rows() || entry.relkind as u8 == b'f' => Scope::only(Rows::Cold),
        Some(scope) => scope,
        None if table_rows::has_only_hot_rows(entry) => Scope { rows: Rows::Hot, is_summand: !rel.parent.is_null() },
        None if rel.cheapest_total_path.is_null() => Scope::only(Rows::Hot),
        None => Scope::only(Rows::All),
    }
}

unsafe fn of_real_table(
    root: *mut PlannerInfo,
    rel: &RelOptInfo,
    column: Column,
    found: *mut VariableStatData,
) -> Option<HeapTuple> {
    let table = Table::of(column.relation)?;
    // SAFETY: the relation belongs to `root`, and the rows are copies from `pg_statistic`.
    unsafe {
        let has_children = entry_of(root, rel).inh && relations(root).any(|other| std::ptr::eq(other.parent, rel));
        if has_children {
            return None;
        }
        let cold_rows = || match table.keeps_hot_rows() {
            true => estimate::table_rows(&table.iceberg()).unwrap_or(0.0),
            false => rel.tuples,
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
        let row = row.inspect(|row| remove_correlation(*row)).or_else(|| column.statistics(false))?;
        // With the number of its own values, each tier would be expected to have any given value, even a unique one.
        if let Some(all) = scope.is_summand.then(|| column.statistics(true)).flatten() {
            let distinct = |row| &raw mut (*pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_statistic>()).stadistinct;
            let uncounted = table.foreign_table.filter(|_| table_rows::has_only_hot_rows(entry_of(root, rel)));
            let rows = rel.tuples + uncounted.map_or(0.0, catalog::analyzed_rows);
            *distinct(row) = (*distinct(all)).max(-*distinct(all) * rows as f32);
        }
        Some(row)
    }
}

/// PostgreSQL uses a correlation to choose an index for the heap part, about whose order the cold rows say nothing.
unsafe fn remove_correlation(row: HeapTuple) {
    // SAFETY: the row is a copy from `pg_statistic`, in which the kind zero marks a slot as unused.
    let row = unsafe { &mut *pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_statistic>() };
    for kind in [&mut row.stakind1, &mut row.stakind2, &mut row.stakind3, &mut row.stakind4, &mut row.stakind5] {
        if *kind as u32 == pg_sys::STATISTIC_KIND_CORRELATION {
            *kind = 0;
        }
    }
}

/// Until a cold partition has been analyzed, the largest hot partition shows how selective its indexes are. That says
/// nothing about ranges of old values, so PostgreSQL's own estimates learn only which columns are like keys.
unsafe fn borrowed(
    root: *mut PlannerInfo,
    cold: &RelOptInfo,
    column: Column,
    found: *mut VariableStatData,
) -> Option<HeapTuple> {
    // SAFETY: the relations belong to `root`, and `found` is valid for writes.
    unsafe {
        let siblings = relations(root).filter(|it| !it.parent.is_null() && it.top_parent == cold.top_parent);
        let heaps = siblings.filter(|it| it.relid != cold.relid && entry_of(root, it).relkind as u8 == b'r');
        // The table may be one branch of a union, whose other branches have their own privileges.
        let partitions = heaps.filter(|it| named_table(root, it).relid == named_table(root, cold).relid);
        let hot = column.counterpart(entry_of(root, partitions.max_by_key(|it| it.pages)?).relid)?;
        if Scope::current().is_some() {
            return hot.statistics(false);
        }
        if catalog::distinct_fraction(hot.relation, hot.number).is_some_and(|fraction| fraction > 0.0) {
            (*found).isunique = true;
        }
        None
    }
}

/// Returns the column of a tiered table that an output of its union shows. Work that has been pushed into the tiers
/// changes the outputs.
///
/// # Safety
/// The entry is a subquery.
pub unsafe fn column_of_union(entry: &RangeTblEntry, output: i16) -> Option<i16> {
    let tiered = Tiered::of(entry.relid).filter(|_| !entry.subquery.is_null())?;
    // SAFETY: the entry has the union of the tiers, and a Var of a query's own level refers to its range table.
    unsafe {
        let hot = *tier::sides(entry.subquery).first()?;
        let target = pg_sys::get_tle_by_resno((*hot).targetList, output).as_ref()?;
        let var = &*node::cast::<pg_sys::Var>(target.expr)?;
        (var.varlevelsup == 0 && var.varattno > 0 && !tier::is_split(entry.subquery)).then_some(())?;
        let source = &*node::members::<RangeTblEntry>((*hot).rtable)[var.varno as usize - 1];
        (source.rtekind == pg_sys::RTEKind::RTE_RELATION && source.relid == tiered.hot.relation).then_some(())?;
        Some(Column { relation: source.relid, number: var.varattno }.counterpart(tiered.table)?.number)
    }
}

/// Whether the user may read a column, or else the whole table, in all rows. This is PostgreSQL's rule for statistics.
unsafe fn may_read(root: *mut PlannerInfo, rel: &RelOptInfo, column: Option<Column>) -> bool {
    // SAFETY: the relation belongs to `root`, which has locked the table.
    unsafe {
        let named = entry_of(root, named_table(root, rel));
        let user = if rel.userid == Oid::INVALID { privilege::current_user() } else { rel.userid };
        let (select, granted) = (pg_sys::AclMode::from(pg_sys::ACL_SELECT), pg_sys::AclResult::ACLCHECK_OK);
        let may_read_column =
            |it: Column| pg_sys::pg_attribute_aclcheck(it.relation, it.number, user, select) == granted;
        named.securityQuals.is_null()
            && !is_hidden_rollup(named.relid)
            && (pg_sys::pg_class_aclcheck(named.relid, user, select) == granted
                || column.and_then(|it| it.counterpart(named.relid)).is_some_and(may_read_column))
    }
}

/// The stored rows of a rollup also require privileges on its source.
pub fn is_hidden_rollup(relation: Oid) -> bool {
    rollup::registry::may_have_any() && rollup::access::denial(relation, privilege::current_user()).is_some()
}

/// Returns the table that the statement names, of which `rel` may be a partition.
unsafe fn named_table(root: *mut PlannerInfo, rel: &RelOptInfo) -> &RelOptInfo {
    // SAFETY: a parent is a relation of the same planner run.
    unsafe {
        let is_table = |parent: &&RelOptInfo| entry_of(root, parent).rtekind == pg_sys::RTEKind::RTE_RELATION;
        std::iter::successors(Some(rel), |child| child.parent.as_ref().filter(is_table)).last().unwrap_or(rel)
    }
}

unsafe fn relations<'a>(root: *mut PlannerInfo) -> impl Iterator<Item = &'a RelOptInfo> {
    // SAFETY: the array has the size that the planner records, and each element is null or valid.
    unsafe {
        (1..(*root).simple_rel_array_size as usize).filter_map(move |at| (*(*root).simple_rel_array.add(at)).as_ref())
    }
}

unsafe fn entry_of<'a>(root: *mut PlannerInfo, rel: &RelOptInfo) -> &'a RangeTblEntry {
    // SAFETY: each base relation has an entry.
    unsafe { &**(*root).simple_rte_array.add(rel.relid as usize) }
}

/// Returns the planner's relation for a range table entry, if it has built one.
unsafe fn relation_of<'a>(root: *mut PlannerInfo, entry: *mut RangeTblEntry) -> Option<&'a RelOptInfo> {
    // SAFETY: both arrays have the size that the planner records.
    unsafe {
        let at = (1..(*root).simple_rel_array_size as usize).find(|at| *(*root).simple_rte_array.add(*at) == entry)?;
        (*(*root).simple_rel_array.add(at)).as_ref()
    }
}
