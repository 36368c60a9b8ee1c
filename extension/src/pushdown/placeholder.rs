//! Replaces a pushed-down query with a function call that carries its plan through the planner.
//!
//! The query keeps its output columns and the stages that PostgreSQL still performs. It reads a single placeholder
//! entry in the range table, whose only path is the custom scan. The original tables and views stay in the range table,
//! so PostgreSQL handles privileges, locks and invalidation as usual. Run-time values are arguments of the placeholder,
//! so the planner turns them into parameters as it does for a function in FROM. No part of the query is planned twice,
//! and any condition that the planner moves ends up above the scan.

use coldfront_core::frame::Weight;
use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::pg_sys::{self};
use serde::{Deserialize, Serialize};

use super::{
    fallback_query,
    heap_rows::HeapRows,
    root::{PushedQuery, ROWS},
};
use crate::{
    deparse::{constants::is_known, heap::Heap, nearest::Probing, shape::Shape, table_rows, template::Template},
    pg::{
        node::{self, Step},
        tree::{Tree, Walk, or_null},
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
    /// The SQL has an expression that may fail, even with wide decimals.
    pub may_fail: bool,
    /// The engine reads rows that policies hide, so the text of its errors must not be shown.
    pub has_policies: bool,
    /// Why PostgreSQL has to finish the aggregation.
    pub unfinished: Option<String>,
    /// The engine computes the entire result before it returns the first row.
    pub is_blocking: bool,
    pub weight: Weight,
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
pub unsafe fn replace_query(query: Tree<pg_sys::Query>, pushed: PushedQuery, is_fence: bool) {
    // SAFETY: the planner owns the query, and the entries are copied before its range table is replaced.
    unsafe {
        let (mut entries, mut permissions) = (Vec::new(), Vec::new());
        relations(query, &pushed.shape, &mut entries, &mut permissions);
        entries.insert(0, rows(query, &pushed));
        let (build, query) = (query.builder(), query.as_ptr());
        (*query).rtable = build.list(entries).as_ptr();
        (*query).rteperminfos = build.list(permissions).as_ptr();
        let from = node::make::<pg_sys::FromExpr>();
        (*from).fromlist = node::list([node::table_ref(ROWS)]);
        (*from).quals = or_null(pushed.thresholds);
        (*query).jointree = from;
        (*query).targetList = pushed.targets.as_ptr();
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
        if pushed.skips_offset {
            (*query).limitOffset = std::ptr::null_mut();
        }
        // The original could not be pulled up into its parent, where a constant column might be folded into an
        // expression that fails. Without row marks, this flag has no other effect, and the parent's conditions are
        // still pushed into the query.
        (*query).hasForUpdate |= pushed.targets.iter().any(|entry| is_known(entry.expr()));
        if is_fence && (*query).limitOffset.is_null() {
            (*query).limitOffset = node::bigint(0);
        }
    }
}

/// Collects the tables and views of a query and its subqueries, with their required privileges.
fn relations<'a>(
    query: Tree<'a, pg_sys::Query>,
    shape: &Shape,
    entries: &mut Vec<Tree<'a, pg_sys::RangeTblEntry>>,
    permissions: &mut Vec<Tree<'a, pg_sys::RTEPermissionInfo>>,
) {
    query.walk(|found, _| {
        let Some(inner) = found.downcast::<pg_sys::Query>() else { return Step::Into };
        if !shape.is_used(inner) {
            return Step::Past;
        }
        for entry in inner.rtable() {
            if entry.relid() == pg_sys::InvalidOid {
                continue;
            }
            let mut copy = pg_sys::RangeTblEntry {
                rtekind: pg_sys::RTEKind::RTE_RELATION,
                relid: entry.relid(),
                relkind: entry.relkind() as std::ffi::c_char,
                rellockmode: entry.rellockmode(),
                eref: or_null(entry.eref().map(Tree::copy)),
                ..Default::default()
            };
            if let Some(access) = inner.permissions_of(entry) {
                permissions.push(access.copy());
                copy.perminfoindex = permissions.len() as pg_sys::Index;
            }
            // SAFETY: the entry of a relation needs no other fields.
            entries.push(unsafe { query.builder().make(copy) });
        }
        Step::Into
    });
}

/// Builds the placeholder entry. Its function expression holds the run-time values and then the queries of the heap
/// tables, which the planner treats like arguments. Its column names hold the plan and the fallback query.
unsafe fn rows<'a>(query: Tree<'a, pg_sys::Query>, pushed: &PushedQuery) -> Tree<'a, pg_sys::RangeTblEntry> {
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
        is_read_fully: pushed.is_blocking || (query.limit_count().is_some() && !pushed.keeps_order),
        is_custom: false,
        has_rows_without_lake: pushed.has_rows_without_lake,
        is_fallible: pushed.is_fallible,
        may_fail: pushed.may_fail,
        has_policies: table_rows::has_policies(query),
        unfinished: pushed.unfinished.clone(),
        is_blocking: pushed.is_blocking,
        weight: pushed.weight,
        is_partial: pushed.reads_tier && pushed.is_blocking && !pushed.sql.may_be_wide(),
    };
    // SAFETY: `pushed` was built from `query`, and only new nodes are modified.
    unsafe {
        // The planner needs a nonempty expression even if there are no values.
        let last = query.builder().boolean(true);
        let function = node::make::<pg_sys::RangeTblFunction>();
        let heaps = pushed.heaps.iter().map(Heap::sub_link);
        (*function).funcexpr =
            node::list(pushed.values.iter().copied().chain([last]).chain(heaps).map(Tree::as_ptr)).cast();
        (*function).funccolnames =
            pg_sys::lappend(plan::pack(&planned), fallback_query::query(query, pushed).as_ptr().cast());
        (*function).funccolcount = pushed.columns.len() as i32;
        (*function).funccoltypes = node::oid_list(pushed.columns.iter().map(|column| column.vartype()));
        (*function).funccoltypmods = node::int_list(pushed.columns.iter().map(|column| column.vartypmod()));
        (*function).funccolcollations = node::oid_list(pushed.columns.iter().map(|column| column.varcollid()));
        let names = (1..=pushed.columns.len()).map(|n| pg_sys::makeString(node::c_string(&format!("c{n}"))));
        let entry = node::make::<pg_sys::RangeTblEntry>();
        (*entry).rtekind = pg_sys::RTEKind::RTE_FUNCTION;
        (*entry).relkind = MARK as std::ffi::c_char;
        (*entry).functions = node::list([function]);
        (*entry).eref = pg_sys::makeAlias(c"engine".as_ptr(), node::list(names));
        (*entry).inFromCl = true;
        Tree::new(entry)
    }
}

/// Returns the node that holds a placeholder's values, plan and columns.
pub(super) fn function(entry: Tree<pg_sys::RangeTblEntry>) -> Tree<pg_sys::RangeTblFunction> {
    entry.functions().at(0)
}

/// Whether a range table entry stands for a pushed-down query.
pub fn is_pushed_query(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.rtekind() == pg_sys::RTEKind::RTE_FUNCTION && entry.relkind() == MARK
}

/// Returns the private data of a plan node.
pub fn plan_of(scan: Tree<pg_sys::CustomScan>) -> PushdownPlan {
    plan::unpack(scan.custom_private())
}

/// The query that a plan node runs if the engine fails.
pub fn fallback_of(scan: Tree<pg_sys::CustomScan>) -> Tree<pg_sys::Query> {
    scan.custom_private().at(1).expect_kind()
}
