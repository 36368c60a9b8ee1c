//! Supplies statistics for cold rows, because those of a real table describe only its heap part.

use std::cell::Cell;

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, NodeTag as Tag, PlannerInfo, RelOptInfo},
};

use crate::{
    catalog::{real_tables, table::Table},
    pg::{catalog, io, node},
    table::{comparisons, indexes::search::Test},
};

/// PostgreSQL makes the same guess.
const UNKNOWN_ARRAY_LENGTH: f64 = 10.0;

thread_local! {
    /// The current estimate concerns only the cold tier.
    static IS_FOR_COLD_ROWS: Cell<bool> = const { Cell::new(false) };
}

fn for_cold_rows<T>(estimate: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_FOR_COLD_ROWS.set(self.0);
        }
    }
    let _restore = Restore(IS_FOR_COLD_ROWS.replace(true));
    estimate()
}

/// Estimates the share of the rows that satisfy conditions, from the statistics that PostgreSQL would use.
///
/// # Safety
/// The conditions are bare expressions on the relation.
pub unsafe fn share(root: *mut PlannerInfo, relid: pg_sys::Index, conditions: &[*mut Node]) -> f64 {
    let (all, join) = (node::list(conditions.iter().copied()), pg_sys::JoinType::JOIN_INNER);
    // SAFETY: with a relation given, the columns of others count as parameters.
    unsafe { pg_sys::clauselist_selectivity(root, all, relid as i32, join, std::ptr::null_mut()) }
}

/// Estimates the share of the cold rows that satisfy conditions.
///
/// # Safety
/// As for [`share`].
pub unsafe fn cold_share(root: *mut PlannerInfo, relid: pg_sys::Index, conditions: &[*mut Node]) -> f64 {
    // SAFETY: the arguments are passed on unchanged.
    for_cold_rows(|| unsafe { share(root, relid, conditions) })
}

/// Whether a column that a condition uses has statistics.
///
/// # Safety
/// As for [`cold_share`].
pub unsafe fn are_known(root: *mut PlannerInfo, relid: pg_sys::Index, condition: *mut Node) -> bool {
    // SAFETY: a tuple comes with the function that releases it.
    let visit = &mut |column, _| unsafe {
        let mut found = pg_sys::VariableStatData::default();
        if comparisons::own_column(column, relid).is_some() {
            pg_sys::examine_variable(root, column, relid as i32, &raw mut found);
        }
        let released = found.freefunc.filter(|_| !found.statsTuple.is_null()).map(|free| free(found.statsTuple));
        released.map_or(node::Step::Into, |()| node::Step::Found)
    };
    // SAFETY: the condition is an expression.
    for_cold_rows(|| unsafe { node::walk(condition, visit) })
}

/// Estimates the number of values that a test lists.
///
/// # Safety
/// The test's operand is valid.
pub unsafe fn values_of(test: &Test) -> f64 {
    let Test::IsAmong(array) = test else { return 1.0 };
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        match ((*array.value).type_, array.value.cast::<pg_sys::Const>()) {
            (Tag::T_Const, list) if !(*list).constisnull => io::array_elements((*list).constvalue).len() as f64,
            (Tag::T_ArrayExpr, list) => {
                node::members::<Node>((*list.cast::<pg_sys::ArrayExpr>()).elements).len() as f64
            }
            _ => UNKNOWN_ARRAY_LENGTH,
        }
    }
}

/// Returns the planner's relation for a range table entry, if it has built one.
unsafe fn relation_of<'a>(root: *mut PlannerInfo, entry: *mut pg_sys::RangeTblEntry) -> Option<&'a RelOptInfo> {
    // SAFETY: both arrays have the size that the planner records.
    unsafe {
        let at = (1..(*root).simple_rel_array_size as usize).find(|at| *(*root).simple_rte_array.add(*at) == entry)?;
        (*(*root).simple_rel_array.add(at)).as_ref()
    }
}

unsafe fn largest_hot_partition(root: *mut PlannerInfo, cold: &RelOptInfo) -> Option<pg_sys::Oid> {
    // SAFETY: both arrays have the size that the planner records, and each relation has an entry.
    unsafe {
        let entry = |rel: &RelOptInfo| &**(*root).simple_rte_array.add(rel.relid as usize);
        let is_hot = |other: &&RelOptInfo| {
            other.top_parent == cold.top_parent && other.relid != cold.relid && entry(other).relkind as u8 == b'r'
        };
        let all = std::slice::from_raw_parts((*root).simple_rel_array, (*root).simple_rel_array_size as usize);
        Some(entry(all.iter().filter_map(|rel| rel.as_ref()).filter(is_hot).max_by_key(|rel| rel.pages)?).relid)
    }
}

/// Gives a column of a real table the statistics of its foreign table, and returns whether it did. A hot tier keeps its own,
/// and a cold partition without any borrows those of the largest hot partition.
///
/// `found` is only written, because `brincostestimate()` passes it without initializing any field.
#[pg_guard]
pub unsafe extern "C-unwind" fn supply(
    root: *mut PlannerInfo,
    entry: *mut pg_sys::RangeTblEntry,
    attribute: i16,
    found: *mut pg_sys::VariableStatData,
) -> bool {
    unsafe extern "C-unwind" {
        fn ReleaseSysCache(tuple: pg_sys::HeapTuple);
    }
    // SAFETY: the entry is a relation in the range table of `root`.
    let table = unsafe { (*entry).relid };
    let described = real_tables::is_real_table(table).then(|| Table::of(table)).flatten();
    let Some(described) = described.filter(|it| IS_FOR_COLD_ROWS.get() || !it.keeps_hot_rows()) else { return false };
    // SAFETY: the planner has locked the table, and releases the tuple. `found` is valid for writes.
    unsafe {
        let name = std::ffi::CStr::from_ptr(pg_sys::get_attname(table, attribute, false));
        let column = |other| {
            let has_same_type = |it: &i16| pg_sys::get_atttype(other, *it) == pg_sys::get_atttype(table, attribute);
            catalog::column_number(other, name).filter(has_same_type).map(|number| (other, number))
        };
        let cold = described.has_hot_table().then(|| relation_of(root, entry)).flatten();
        let cold = cold.filter(|rel| !rel.parent.is_null());
        let hot = cold.and_then(|cold| column(largest_hot_partition(root, cold)?));
        if described.has_hot_table() && !IS_FOR_COLD_ROWS.get() {
            let fraction = hot.and_then(|(hot, number)| catalog::distinct_fraction(hot, number));
            if fraction.is_some_and(|fraction| fraction > 0.0) {
                (*found).isunique = true;
            }
            return false;
        }
        described.foreign_table.and_then(column).into_iter().chain(hot).any(|(other, number)| {
            let cache = pg_sys::SysCacheIdentifier::STATRELATTINH as i32;
            (*found).statsTuple = pg_sys::SearchSysCache3(cache, other.into(), number.into(), false.into());
            // Only leakproof operators get to see the values, whatever the user's privileges are.
            (*found).acl_ok = false;
            (*found).freefunc = Some(ReleaseSysCache);
            !(*found).statsTuple.is_null()
        })
    }
}
