//! Replaces a pushed-down query with a function call that carries its plan through the planner.
//!
//! The query keeps its output columns and the stages that PostgreSQL still performs. It reads a single placeholder
//! entry in the range table, whose only path is the custom scan. The original tables and views stay in the range table,
//! so PostgreSQL handles privileges, locks and invalidation as usual. Run-time values are arguments of the placeholder,
//! so the planner turns them into parameters as it does for a function in FROM. No part of the query is planned twice,
//! and any condition that the planner moves ends up above the scan.

use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::pg_sys::{self};
use serde::{Deserialize, Serialize};

use super::{
    fallback_query,
    heap_rows::HeapRows,
    root::{PushedQuery, ROWS},
};
use crate::{
    deparse::{constants::is_known, heap::Heap, nearest::Probing, shape::Shape, template::Template},
    pg::{
        node::{self, Step},
        tree::Tree,
    },
    scan::{output::Output, plan},
};

/// The `relkind` of the placeholder. The parser never sets one for a function, so no statement can forge it.
const MARK: u8 = b'E';

/// The plan of a custom scan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PushdownPlan {
    pub sql: Template,
    pub outputs: Vec<Output>,
    pub probing: Option<Probing>,
    pub tables: Vec<TableRef>,
    /// OIDs of their foreign tables.
    pub foreign_tables: Vec<u32>,
    pub heaps: Vec<HeapRows>,
    /// The user's relations, for messages.
    pub relations: String,
    pub rows: Option<f64>,
    /// The index of a run-time value that must be true for the scan to need the lake.
    pub condition: Option<usize>,
    /// If `condition` is false, PostgreSQL computes the rows that the query returns without the lake.
    pub has_rows_without_lake: bool,
    /// The SQL has a fallible expression.
    pub is_fallible: bool,
    /// Why PostgreSQL has to finish the aggregation.
    pub unfinished: Option<String>,
    /// The engine computes the entire result before it returns the first row.
    pub is_blocking: bool,
    /// The query is the partial aggregate of a cold tier, which the engine computes while PostgreSQL aggregates the hot
    /// tier.
    pub is_partial: bool,
    /// Run-time values that the engine must be able to represent.
    pub exact_values: Vec<(usize, ColumnType)>,
    /// The plan is expected to read all rows that the engine returns, so the first one is not urgent.
    pub is_read_fully: bool,
    /// The statement was planned with the values of its parameters.
    pub is_custom: bool,
}

/// Makes the query read the engine's result. `is_fence` keeps the planner from pulling it up into its parent.
///
/// # Safety
/// `pushed` was built from `query`, which the planner owns.
pub unsafe fn replace_query(query: *mut pg_sys::Query, pushed: PushedQuery, is_fence: bool) {
    // SAFETY: the planner owns the query, and the entries are copied before its range table is replaced.
    unsafe {
        let (mut entries, mut permissions) = (Vec::new(), Vec::new());
        relations(query, &pushed.shape, &mut entries, &mut permissions);
        entries.insert(0, rows(query, &pushed));
        (*query).rtable = node::list(entries);
        (*query).rteperminfos = node::list(permissions);
        let from = node::make::<pg_sys::FromExpr>();
        (*from).fromlist = node::list([node::table_ref(ROWS)]);
        (*from).quals = pushed.thresholds;
        (*query).jointree = from;
        (*query).targetList = pushed.targets;
        (*query).cteList = std::ptr::null_mut();
        (*query).setOperations = std::ptr::null_mut();
        (*query).groupClause = std::ptr::null_mut();
        (*query).groupingSets = std::ptr::null_mut();
        (*query).groupDistinct = false;
        (*query).havingQual = std::ptr::null_mut();
        (*query).hasAggs = false;
        (*query).hasSubLinks |= pushed.has_new_sub_selects || !pushed.heaps.is_empty();
        crate::pg::compat::forget_groups(query);
        if !pushed.keeps_windows {
            (*query).hasWindowFuncs = false;
            (*query).windowClause = std::ptr::null_mut();
        }
        if !pushed.keeps_distinct {
            (*query).distinctClause = std::ptr::null_mut();
            (*query).hasDistinctOn = false;
        }
        if !pushed.keeps_order {
            (*query).sortClause = std::ptr::null_mut();
        }
        // The original could not be pulled up into its parent, where a constant column might be folded into an
        // expression that fails. Without row marks, this flag has no other effect, and the parent's conditions are
        // still pushed into the query.
        let targets = node::members::<pg_sys::TargetEntry>(pushed.targets);
        (*query).hasForUpdate |= targets.into_iter().any(|entry| is_known(Tree::new((*entry).expr.cast())));
        if is_fence && (*query).limitOffset.is_null() {
            (*query).limitOffset =
                pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, pg_sys::Datum::from(0_i64), false, true)
                    .cast();
        }
    }
}

/// Collects the tables and views of a query and its subqueries, with their required privileges.
unsafe fn relations(
    query: *mut pg_sys::Query,
    shape: &Shape,
    entries: &mut Vec<*mut pg_sys::RangeTblEntry>,
    permissions: &mut Vec<*mut pg_sys::RTEPermissionInfo>,
) {
    // SAFETY: the walk visits each query with its own list of privileges, to which its entries refer by number.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            let Some(inner) = node::cast::<pg_sys::Query>(found) else { return Step::Into };
            if !shape.is_used(Tree::new(inner)) {
                return Step::Past;
            }
            let infos = node::members::<pg_sys::RTEPermissionInfo>((*inner).rteperminfos);
            for entry in node::members::<pg_sys::RangeTblEntry>((*inner).rtable) {
                if (*entry).relid == pg_sys::InvalidOid {
                    continue;
                }
                let copy = node::make::<pg_sys::RangeTblEntry>();
                (*copy).rtekind = pg_sys::RTEKind::RTE_RELATION;
                (*copy).relid = (*entry).relid;
                (*copy).relkind = (*entry).relkind;
                (*copy).rellockmode = (*entry).rellockmode;
                (*copy).eref = node::copy((*entry).eref);
                if (*entry).perminfoindex > 0 {
                    permissions.push(node::copy(infos[(*entry).perminfoindex as usize - 1]));
                    (*copy).perminfoindex = permissions.len() as pg_sys::Index;
                }
                entries.push(copy);
            }
            Step::Into
        });
    }
}

/// Builds the placeholder entry. Its function expression holds the run-time values and then the queries of the heap
/// tables, which the planner treats like arguments. Its column names hold the plan and the fallback query.
unsafe fn rows(query: *mut pg_sys::Query, pushed: &PushedQuery) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: `pushed` was built from `query`, and only new nodes are modified.
    unsafe {
        let planned = PushdownPlan {
            sql: pushed.sql.clone(),
            outputs: pushed.outputs.clone(),
            probing: pushed.probing.clone(),
            tables: pushed.tables.clone(),
            foreign_tables: pushed.foreign_tables.clone(),
            heaps: pushed.heaps.iter().map(HeapRows::new).collect(),
            relations: pushed.relations.join(", "),
            rows: pushed.rows,
            condition: pushed.condition,
            exact_values: pushed.exact_values.clone(),
            is_read_fully: pushed.is_blocking || (!(*query).limitCount.is_null() && !pushed.keeps_order),
            is_custom: false,
            has_rows_without_lake: pushed.has_rows_without_lake,
            is_fallible: pushed.is_fallible,
            unfinished: pushed.unfinished.clone(),
            is_blocking: pushed.is_blocking,
            is_partial: pushed.reads_tier && pushed.is_blocking && !pushed.sql.may_be_wide(),
        };
        // The planner needs a nonempty expression even if there are no values.
        let last = pg_sys::makeBoolConst(true, false);
        let function = node::make::<pg_sys::RangeTblFunction>();
        let heaps = pushed.heaps.iter().map(Heap::sub_link).map(Tree::as_ptr);
        (*function).funcexpr = node::list(pushed.values.iter().copied().chain([last]).chain(heaps)).cast();
        (*function).funccolnames = pg_sys::lappend(plan::pack(&planned), fallback_query::query(query, pushed).cast());
        (*function).funccolcount = pushed.columns.len() as i32;
        (*function).funccoltypes = node::oid_list(pushed.columns.iter().map(|column| (**column).vartype));
        (*function).funccoltypmods = node::int_list(pushed.columns.iter().map(|column| (**column).vartypmod));
        (*function).funccolcollations = node::oid_list(pushed.columns.iter().map(|column| (**column).varcollid));
        let names = (1..=pushed.columns.len()).map(|n| pg_sys::makeString(node::c_string(&format!("c{n}"))));
        let entry = node::make::<pg_sys::RangeTblEntry>();
        (*entry).rtekind = pg_sys::RTEKind::RTE_FUNCTION;
        (*entry).relkind = MARK as std::ffi::c_char;
        (*entry).functions = node::list([function]);
        (*entry).eref = pg_sys::makeAlias(c"engine".as_ptr(), node::list(names));
        (*entry).inFromCl = true;
        entry
    }
}

/// Returns the node that holds a placeholder's values, plan and columns.
pub(super) unsafe fn function(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::RangeTblFunction {
    // SAFETY: `rows` made the entry.
    unsafe { node::members::<pg_sys::RangeTblFunction>((*entry).functions)[0] }
}

/// Whether a range table entry stands for a pushed-down query.
pub fn is_pushed_query(entry: &pg_sys::RangeTblEntry) -> bool {
    entry.rtekind == pg_sys::RTEKind::RTE_FUNCTION && entry.relkind as u8 == MARK
}

/// Returns the private data of a plan node.
///
/// # Safety
/// The node was made by [`plan`].
pub unsafe fn plan_of(scan: *mut pg_sys::CustomScan) -> PushdownPlan {
    // SAFETY: `plan` packs a `PushdownPlan` into the private list.
    unsafe { plan::unpack((*scan).custom_private) }
}

/// The query that a plan node runs if the engine fails.
///
/// # Safety
/// The node was made by [`plan`].
pub unsafe fn fallback_of(scan: *mut pg_sys::CustomScan) -> *mut pg_sys::Query {
    // SAFETY: `plan` appends the query to the private list.
    unsafe { node::members((*scan).custom_private)[1] }
}
