//! Plans the scan of a real table. PostgreSQL's own paths would read the heap part only, so all of them are replaced.

mod blocks;
pub mod union_recheck;

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo},
};

use super::{custom_scan, hot_paths, lake::Lake, lookups, xmin};
use crate::{catalog::real_tables, deparse::table_rows, fdw::estimate, pg::node};

/// The cost of one query in the engine, of each row that it reads, and of each row that it returns.
const QUERY_COST: f64 = 25.0;
const READ_COST: f64 = 0.001;
const ROW_COST: f64 = 0.025;
const ROWS_PER_PAGE: f64 = 100.0;

/// Runs `f` if a relation is a real table. The planner has locked it.
unsafe fn with_real_table(relation: pg_sys::Oid, f: impl FnOnce(pg_sys::Relation)) {
    // SAFETY: the relation is locked, and stays open while `f` runs.
    unsafe {
        let table = pg_sys::table_open(relation, pg_sys::NoLock as i32);
        if real_tables::is_real(table) {
            f(table);
        }
        pg_sys::table_close(table, pg_sys::NoLock as i32);
    }
}

/// Adds the cold rows to the size of a real table.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_cold_rows(root: *mut PlannerInfo, relation: pg_sys::Oid, rel: *mut RelOptInfo) {
    // SAFETY: the planner has just filled `rel`, whose index list holds IndexOptInfo nodes.
    unsafe {
        let statement = &*(*root).parse;
        // The target of an INSERT is not scanned, and must not need the engine.
        if statement.commandType == pg_sys::CmdType::CMD_INSERT
            && statement.resultRelation as pg_sys::Index == (*rel).relid
        {
            return;
        }
        if table_rows::has_only_hot_rows(&**(*root).simple_rte_array.add((*rel).relid as usize)) {
            return;
        }
        with_real_table(relation, |table| {
            // An index build asks too, and needs no cold rows. A scan reports the error itself.
            let lake = Lake::of(table).ok().flatten().filter(|lake| !lake.is_empty_tier());
            let rows = lake.and_then(|lake| estimate::table_rows(&lake.cold.table)).unwrap_or(0.0);
            (*rel).tuples += rows;
            (*rel).pages = (*rel).pages.saturating_add((rows / ROWS_PER_PAGE) as u32);
            for index in node::members::<pg_sys::IndexOptInfo>((*rel).indexlist) {
                (*index).tuples += rows;
            }
        });
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn replace(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    entry: *mut pg_sys::RangeTblEntry,
) {
    // SAFETY: the planner passes valid nodes of a relation whose own paths are complete.
    unsafe {
        if pg_sys::is_dummy_rel(rel) {
            return;
        }
        with_real_table((*entry).relid, |table| {
            let lake = Lake::of(table).ok().flatten();
            if lake.as_ref().is_some_and(|lake| lake.is_empty_tier()) {
                return pg_sys::mark_dummy_rel(rel);
            }
            ((*rel).partial_pathlist, (*rel).consider_parallel) = (std::ptr::null_mut(), false);
            let restrictions = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
            let paths = node::members::<pg_sys::Path>(std::mem::take(&mut (*rel).pathlist));
            if restrictions.iter().any(|info| pgrx::is_a((**info).clause.cast(), Tag::T_CurrentOfExpr)) {
                (*rel).pathlist = node::list(paths.into_iter().filter(|path| (**path).pathtype == Tag::T_TidScan));
                return;
            }
            if table_rows::has_only_hot_rows(&*entry) {
                return paths.into_iter().for_each(|path| add_hot_path(rel, path));
            }
            blocks::refuse(root, rel, &*entry);
            if lake.is_some_and(|lake| lake.keeps_hot_rows) {
                return paths.into_iter().for_each(|path| add_path(rel, table, (*path).param_info, false, Some(path)));
            }
            let complete = pg_sys::get_baserel_parampathinfo(root, rel, (*rel).lateral_relids);
            add_path(rel, table, complete, false, None);
            // The index paths show which joins could supply a key.
            for parameters in
                paths.into_iter().map(|path| (*path).param_info).filter(|info| !info.is_null() && *info != complete)
            {
                add_path(rel, table, parameters, true, None);
            }
        });
    }
}

/// Returns the conditions that may be evaluated before those of row security, and in the engine.
unsafe fn repeatable(
    rel: *mut RelOptInfo,
    conditions: impl IntoIterator<Item = *mut pg_sys::RestrictInfo>,
) -> Vec<*mut pg_sys::Node> {
    // SAFETY: the conditions are RestrictInfo nodes of `rel`.
    unsafe {
        let is_safe = |info: &*mut pg_sys::RestrictInfo| {
            !(**info).pseudoconstant && pg_sys::restriction_is_securely_promotable(*info, rel)
        };
        let clauses = conditions.into_iter().filter(is_safe).map(|info| (*info).clause.cast());
        clauses.filter(|clause| lookups::is_repeatable(*clause, (*rel).relid)).collect()
    }
}

unsafe fn new_path(rel: *mut RelOptInfo, parameters: *mut pg_sys::ParamPathInfo) -> *mut pg_sys::CustomPath {
    // SAFETY: `parameters` is null or belongs to `rel`, and the path is new.
    unsafe {
        let custom: *mut pg_sys::CustomPath = node::make(Tag::T_CustomPath);
        ((*custom).methods, (*custom).flags) = (&raw const PATH_METHODS.0, pg_sys::CUSTOMPATH_SUPPORT_PROJECTION);
        let path = &mut (*custom).path;
        (path.pathtype, path.parent, path.pathtarget, path.param_info) =
            (Tag::T_CustomScan, rel, (*rel).reltarget, parameters);
        path.rows = parameters.as_ref().map_or((*rel).rows, |info| info.ppi_rows);
        custom
    }
}

/// Keeps one of PostgreSQL's paths for a hot tier. A sequential scan would return the cold rows too, so it is replaced.
unsafe fn add_hot_path(rel: *mut RelOptInfo, own: *mut pg_sys::Path) {
    // SAFETY: `own` is a path of `rel` that is not in its list.
    unsafe {
        if hot_paths::uses_index(own) {
            return pg_sys::add_path(rel, own);
        }
        let path = &mut (*new_path(rel, (*own).param_info)).path;
        (path.startup_cost, path.total_cost) = ((*own).startup_cost, (*own).total_cost);
        pg_sys::add_path(rel, path);
    }
}

/// `hot` is PostgreSQL's path for the heap part, if that is a hot tier and so too large to be read whole.
unsafe fn add_path(
    rel: *mut RelOptInfo,
    table: pg_sys::Relation,
    parameters: *mut pg_sys::ParamPathInfo,
    needs_key: bool,
    hot: Option<*mut pg_sys::Path>,
) {
    // SAFETY: `parameters` is null or belongs to `rel`, and the path is new.
    unsafe {
        let joins = parameters.as_ref().map_or_else(Vec::new, |info| node::members(info.ppi_clauses));
        let conditions = repeatable(rel, node::members((*rel).baserestrictinfo).into_iter().chain(joins));
        let is_lookup = lookups::find(table, (*rel).relid, &conditions).is_some();
        if needs_key && !is_lookup {
            return;
        }
        let custom = new_path(rel, parameters);
        let path = &mut (*custom).path;
        let returned = if conditions.is_empty() { (*rel).tuples } else { path.rows };
        path.total_cost = QUERY_COST + if is_lookup { 0.0 } else { (*rel).tuples * READ_COST + returned * ROW_COST };
        if let Some(hot) = hot.filter(|_| !is_lookup) {
            path.total_cost += (*hot).total_cost;
            (*custom).custom_paths = node::list(hot_paths::as_child(hot));
        }
        pg_sys::add_path(rel, path);
    }
}

static PATH_METHODS: custom_scan::Methods<pg_sys::CustomPathMethods> =
    custom_scan::Methods(pg_sys::CustomPathMethods {
        CustomName: custom_scan::NAME.as_ptr(),
        PlanCustomPath: Some(plan),
        ReparameterizeCustomPathByChild: None,
    });

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    _path: *mut pg_sys::CustomPath,
    targets: *mut pg_sys::List,
    clauses: *mut pg_sys::List,
    children: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes valid nodes, and has locked the relation.
    unsafe {
        let (relid, quals) = ((*rel).relid, pg_sys::extract_actual_clauses(clauses, false));
        let conditions = repeatable(rel, node::members(clauses));
        let (entry, mut lookup) = (&**(*root).simple_rte_array.add(relid as usize), None);
        let child = node::members(children).first().map(|child| hot_paths::child_plan(*child, relid));
        if child.is_none() {
            with_real_table(entry.relid, |table| lookup = lookups::find(table, relid, &conditions));
        }
        // A physical target list names all columns, but nothing reads the others.
        let mut used = std::ptr::null_mut();
        pg_sys::pull_varattnos((*(*rel).reltarget).exprs.cast(), relid, &raw mut used);
        pg_sys::pull_varattnos(quals.cast(), relid, &raw mut used);
        let is_used =
            |attribute: i32| pg_sys::bms_is_member(attribute - pg_sys::FirstLowInvalidHeapAttributeNumber, used);
        let mark = node::members::<pg_sys::PlanRowMark>((*root).rowMarks)
            .into_iter()
            .map(|mark| &*mark)
            .find(|mark| mark.rti == relid);
        let is_for_write = pg_sys::bms_is_member(relid as i32, (*root).all_result_relids)
            || mark.is_some_and(|mark| mark.strength != pg_sys::LockClauseStrength::LCS_NONE);
        let is_fetched_again = is_for_write || mark.is_some();
        // The version of a cold row is looked up by its values.
        let uses_version = is_used(pg_sys::MinTransactionIdAttributeNumber);
        if uses_version {
            xmin::note_use();
        }
        let plan = custom_scan::Plan {
            attributes: (1..=(*rel).max_attr)
                .filter(|number| is_fetched_again || uses_version || is_used(0) || is_used((*number).into()))
                .collect(),
            is_for_write,
            is_fetched_again,
            has_only_hot_rows: table_rows::has_only_hot_rows(entry),
            index: lookup.as_ref().map(|lookup| lookup.index.to_u32()),
            operators: lookup.iter().flat_map(|lookup| &lookup.keys).map(|(operator, _)| operator.to_u32()).collect(),
        };
        let values = lookup.iter().flat_map(|lookup| &lookup.keys).map(|(_, value)| *value);
        let scan = custom_scan::node(relid, targets, quals, &plan, node::copy(node::list(values.chain(conditions))));
        (*scan.cast::<pg_sys::CustomScan>()).custom_plans = node::list(child);
        scan
    }
}
