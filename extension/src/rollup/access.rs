//! Hides the stored rows of a rollup from each role that could not compute them from the source.
//!
//! Privileges and policies on the stored table cannot do this, because its owner could change them. The rule follows the
//! registry, so it also holds after the view has been replaced.

use std::ptr::null_mut;

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, Oid},
};

use super::registry::{self, Entry};
use crate::{
    catalog::table::Table,
    delta::heap_part,
    error::Error,
    pg::{catalog, functions, inval, node, partition, privilege, syscache, tree::Tree, tuples},
};

/// `pg_statistic_ext_data`, for which pgrx has no binding.
const EXTENDED_STATISTICS: u32 = 3429;

/// Returns the rollups whose rows are in a relation: a stored table, a partition or a part of that, an index, or a table
/// from which a stored table inherits. PostgreSQL checks no privileges on the children of a table.
fn rollups_in(relation: Oid) -> Vec<Entry> {
    thread_local! {
        static KNOWN: inval::Cache<u32, Vec<Entry>> = const { inval::Cache::new() };
    }
    let whole = |part: &Oid| match catalog::relation_kind(*part) {
        b'i' | b'I' => Some(catalog::table_of_index(*part).unwrap_or(Oid::INVALID)),
        // PostgreSQL names a TOAST table after the OID of its table.
        b't' => catalog::schema_and_name(*part).1.strip_prefix("pg_toast_")?.parse::<u32>().ok().map(Oid::from),
        b'f' if catalog::is_cold_schema(*part) => Table::real_table_of(*part),
        b'r' if catalog::schema_and_name(*part).0 == "coldfront_delta" => heap_part::of_delta(*part),
        _ => partition::parent(*part),
    };
    if relation.to_u32() < pg_sys::FirstNormalObjectId || registry::entry(|_| true).is_none() {
        return Vec::new();
    }
    let find = || {
        let own = std::iter::successors(Some(relation), whole).find_map(|at| registry::entry(|it| it.stored == at));
        let is_parent = syscache::class(relation).is_some_and(|class| class.relhassubclass);
        let others = if is_parent { registry::entries() } else { Vec::new() };
        Some(own.into_iter().chain(others.into_iter().filter(|it| inherits(it.stored, relation))).collect())
    };
    KNOWN.with(|known| known.get(relation.to_u32(), find)).unwrap_or_default()
}

fn inherits(table: Oid, ancestor: Oid) -> bool {
    // The first two columns are the child and its parent.
    let parents = tuples::matching(catalog::PARENTS, (1, table), None, |row| row.oid(2));
    parents.into_iter().any(|parent| parent == ancestor || inherits(parent, ancestor))
}

fn below(rollup: &Entry) -> Option<Entry> {
    registry::entry(|finer| finer.view == rollup.source)
}

/// Whether row security applies to a view's query or to its stored rows, which then are not its result.
pub(super) fn is_restricted(view: Oid) -> bool {
    std::iter::successors(registry::entry(|it| it.view == view), below).any(|rollup| {
        let user = privilege::role_of_view(rollup.view);
        [rollup.source, rollup.stored].into_iter().any(|table| privilege::has_row_security(table, user))
    })
}

fn may_select_source(rollup: &Entry, user: Oid) -> bool {
    let (select, allowed) = (pg_sys::ACL_SELECT.into(), pg_sys::AclResult::ACLCHECK_OK);
    // SAFETY: the source is checked to exist, and the view depends on the columns.
    unsafe {
        let has_column = |column: &i16| pg_sys::pg_attribute_aclcheck(rollup.source, *column, user, select) == allowed;
        // A replaced view can outlive the source, whose rules end with it.
        catalog::relation_kind(rollup.source) == 0
            || pg_sys::pg_class_aclcheck(rollup.source, user, select) == allowed
            || registry::find(rollup.view).is_some_and(|it| it.definition.columns.iter().all(has_column))
    }
}

fn may_compute(rollup: &Entry, user: Oid) -> bool {
    match below(rollup) {
        None => may_select_source(rollup, user) && !privilege::has_row_security(rollup.source, user),
        Some(finer) => {
            may_compute(&finer, user)
                || (may_select_source(rollup, user) && may_compute(&finer, privilege::role_of_view(finer.view)))
        }
    }
}

/// Returns the error for a relation with stored rows that are hidden from a role.
pub fn denial(relation: Oid, user: Oid) -> Option<Error> {
    let rollup = rollups_in(relation).into_iter().find(|rollup| !may_compute(rollup, user))?;
    let [name, view, source] = [relation, rollup.view, rollup.source].map(catalog::qualified_name);
    Some(Error::refused(
        sqlstate::INSUFFICIENT_PRIVILEGE,
        format!("coldfront: permission denied for relation {name}, which stores rollup {view}"),
        format!("The role needs SELECT on {source}, and row security must not restrict it there."),
    ))
}

/// Whether a relation has stored rows that are hidden from its owner, and that work on these tables has no reason to read.
/// The owner can give that relation the name of one of their partitions.
pub fn is_withheld_from_work(relation: Oid, tables: &[Oid]) -> bool {
    let is_concerned = |rollup: &Entry, table: Oid| {
        let reads = |coarser| std::iter::successors(Some(coarser), below).any(|it: Entry| it.view == rollup.view);
        table == rollup.source || rollups_in(table).into_iter().chain(registry::entry(|it| it.view == table)).any(reads)
    };
    registry::may_have_any()
        && rollups_in(relation).iter().any(|rollup| {
            !may_compute(rollup, catalog::owner(relation)) && !tables.iter().any(|table| is_concerned(rollup, *table))
        })
}

/// Like [`denial`], for a relation of a statement. A restore inserts before it has granted any privilege.
pub fn denial_of(access: Tree<pg_sys::RTEPermissionInfo>) -> Option<Error> {
    (registry::may_have_any() && access.required_perms() & !pg_sys::AclMode::from(pg_sys::ACL_INSERT) != 0)
        .then_some(())?;
    // Not every change of a role invalidates the plans that were made for it.
    denial(access.relid(), privilege::checked_user(access)).inspect(|_| inval::discard_plans())
}

/// Whether the current user may see a row of `pg_statistic` or `pg_statistic_ext_data` that begins with `object`.
pub fn shows_statistics(object: Oid, is_extended: bool) -> bool {
    // SAFETY: the lookup accepts any OID.
    let relation = if is_extended { unsafe { pg_sys::StatisticsGetRelation(object, true) } } else { object };
    denial(relation, privilege::current_user()).is_none()
}

pub fn has_statistics(relation: Oid) -> bool {
    relation == pg_sys::StatisticRelationId || relation.to_u32() == EXTENDED_STATISTICS
}

/// Adds [`shows_statistics`] to a scan of either catalog, even without rollups, because the plan may outlast that state.
#[pg_guard]
pub extern "C-unwind" fn filter_statistics(
    root: Tree<pg_sys::PlannerInfo>,
    relation: Oid,
    rel: Tree<pg_sys::RelOptInfo>,
) {
    let (root, rel) = (root.as_ptr(), rel.as_ptr());
    let (name, arguments) = (c"_shows_statistics", [pg_sys::OIDOID, pg_sys::BOOLOID]);
    // A role that may not call the function gets an error, unless there is no rollup to hide.
    let find = |_| match registry::entry(|_| true) {
        Some(_) => catalog::installed_function(name, &arguments),
        None => functions::of_extension(name, &arguments),
    };
    let Some(function) = registry::table().and_then(find) else { return };
    // SAFETY: the planner is building this base relation, whose first column is an OID.
    unsafe {
        let object = node::column((*rel).relid as i32, relation, 1);
        let is_extended = pg_sys::makeBoolConst(relation != pg_sys::StatisticRelationId, false);
        let (test, none) = (node::call(function.to_u32(), pg_sys::BOOLOID, &[object.cast(), is_extended]), null_mut());
        let filter = pg_sys::make_restrictinfo(root, test.cast(), true, false, false, false, 0, none, none, none);
        (*rel).baserestrictinfo = pg_sys::lappend((*rel).baserestrictinfo, filter.cast());
        (*rel).baserestrict_min_security = 0;
    }
}

/// Refuses a hidden relation before the planner passes its statistics to a user's operators.
#[pg_guard]
pub extern "C-unwind" fn check_entry(query: Tree<pg_sys::Query>, entry: Tree<pg_sys::RangeTblEntry>) {
    if let Some(error) = query.permissions_of(entry).and_then(denial_of) {
        error.raise();
    }
}
