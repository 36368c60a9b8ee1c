//! Replaces a pushed-down query with a custom scan.
//!
//! The query keeps its output columns and the stages that PostgreSQL still performs. It reads a single placeholder
//! entry in the range table, whose only path is the custom scan. The original tables and views stay in the range table,
//! so PostgreSQL handles privileges, locks and invalidation as usual. Run-time values are arguments of the placeholder,
//! so the planner turns them into parameters as it does for a function in FROM. No part of the query is planned twice,
//! and any condition that the planner moves ends up above the scan.

use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};
use serde::{Deserialize, Serialize};

use super::{
    fallback,
    heap_rows::HeapRows,
    root::{PushedQuery, ROWS},
    scan,
};
use crate::{
    deparse::{
        constants::is_known,
        heap::Heap,
        literal,
        nearest::Probing,
        shape::Shape,
        template::{Piece, Template},
    },
    pg::{
        io,
        node::{self, Step},
    },
    scan::{
        fill::list,
        plan::{self, Output},
    },
};

/// The `relkind` of the placeholder. The parser never sets one for a function, so no statement can forge it.
const MARK: u8 = b'E';
/// The row estimate for a query that implies none.
const ROWS_ASSUMED: f64 = 1_000.0;
const STARTUP_COST: f64 = 1_000.0;
const ROW_COST: f64 = 0.005;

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

struct Methods<T>(T);
// SAFETY: the tables are immutable and point only to functions and static strings.
unsafe impl<T> Sync for Methods<T> {}

static PATH: Methods<pg_sys::CustomPathMethods> = Methods(pg_sys::CustomPathMethods {
    CustomName: scan::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});
static SCAN: Methods<pg_sys::CustomScanMethods> =
    Methods(pg_sys::CustomScanMethods { CustomName: scan::NAME.as_ptr(), CreateCustomScanState: Some(scan::create) });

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
        let from: *mut pg_sys::FromExpr = node::make(Tag::T_FromExpr);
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
        (*query).hasForUpdate |= targets.into_iter().any(|entry| is_known((*entry).expr.cast()));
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
            let Some(inner) = node::cast::<pg_sys::Query, _>(found, Tag::T_Query) else { return Step::Into };
            if !shape.is_used(inner) {
                return Step::Past;
            }
            let infos = node::members::<pg_sys::RTEPermissionInfo>((*inner).rteperminfos);
            for entry in node::members::<pg_sys::RangeTblEntry>((*inner).rtable) {
                if (*entry).relid == pg_sys::InvalidOid {
                    continue;
                }
                let copy: *mut pg_sys::RangeTblEntry = node::make(Tag::T_RangeTblEntry);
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
        let function: *mut pg_sys::RangeTblFunction = node::make(Tag::T_RangeTblFunction);
        let heaps = pushed.heaps.iter().map(Heap::sub_link);
        (*function).funcexpr = node::list(pushed.values.iter().copied().chain([last]).chain(heaps)).cast();
        (*function).funccolnames = pg_sys::lappend(plan::pack(&planned), fallback::query(query, pushed).cast());
        (*function).funccolcount = pushed.columns.len() as i32;
        (*function).funccoltypes = node::oid_list(pushed.columns.iter().map(|column| (**column).vartype));
        (*function).funccoltypmods = node::int_list(pushed.columns.iter().map(|column| (**column).vartypmod));
        (*function).funccolcollations = node::oid_list(pushed.columns.iter().map(|column| (**column).varcollid));
        let names = (1..=pushed.columns.len()).map(|n| pg_sys::makeString(node::c_string(&format!("c{n}"))));
        let entry: *mut pg_sys::RangeTblEntry = node::make(Tag::T_RangeTblEntry);
        (*entry).rtekind = pg_sys::RTEKind::RTE_FUNCTION;
        (*entry).relkind = MARK as std::ffi::c_char;
        (*entry).functions = node::list([function]);
        (*entry).eref = pg_sys::makeAlias(c"engine".as_ptr(), node::list(names));
        (*entry).inFromCl = true;
        entry
    }
}

/// Returns the node that holds a placeholder's values, plan and columns.
unsafe fn function(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::RangeTblFunction {
    // SAFETY: `rows` made the entry.
    unsafe { node::members::<pg_sys::RangeTblFunction>((*entry).functions)[0] }
}

/// Whether a range table entry stands for a pushed-down query.
pub fn is_pushed_query(entry: &pg_sys::RangeTblEntry) -> bool {
    entry.rtekind == pg_sys::RTEKind::RTE_FUNCTION && entry.relkind as u8 == MARK
}

#[pg_guard]
pub unsafe extern "C-unwind" fn replace_paths(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    entry: *mut pg_sys::RangeTblEntry,
) {
    // SAFETY: the planner passes valid nodes. It sizes joins later, using the row count that is set here.
    unsafe {
        let planned: PushdownPlan = plan::unpack((*function(entry)).funccolnames);
        (*rel).tuples = planned.rows.unwrap_or(ROWS_ASSUMED);
        pg_sys::set_baserel_size_estimates(root, rel);
        let path: *mut pg_sys::CustomPath = node::make(Tag::T_CustomPath);
        (*path).path.pathtype = Tag::T_CustomScan;
        (*path).path.parent = rel;
        (*path).path.pathtarget = (*rel).reltarget;
        // A lateral subquery around this one may have left an expression with outer references to be computed here.
        (*path).path.param_info = pg_sys::get_baserel_parampathinfo(root, rel, (*rel).lateral_relids);
        (*path).path.rows = (*rel).rows;
        (*path).path.startup_cost = STARTUP_COST;
        (*path).path.total_cost = STARTUP_COST + (*rel).tuples * ROW_COST;
        (*path).flags = pg_sys::CUSTOMPATH_SUPPORT_PROJECTION;
        (*path).methods = &raw const PATH.0;
        (*rel).pathlist = std::ptr::null_mut();
        (*rel).partial_pathlist = std::ptr::null_mut();
        pg_sys::add_path(rel, path.cast());
    }
}

/// Creates the plan node.
#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    path: *mut pg_sys::CustomPath,
    targets: *mut pg_sys::List,
    clauses: *mut pg_sys::List,
    _plans: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes valid nodes, and range table indexes start at one.
    unsafe {
        let entry = pg_sys::list_nth((*(*root).parse).rtable, (*rel).relid as i32 - 1).cast::<pg_sys::RangeTblEntry>();
        let function = function(entry);
        let mut planned: PushdownPlan = plan::unpack((*function).funccolnames);
        let mut values = node::members::<pg_sys::Node>((*function).funcexpr.cast());
        let parameters = values.split_off(values.len() - planned.heaps.len());
        planned.heaps.iter_mut().zip(parameters).for_each(|(heap, parameter)| heap.find_plan(root, parameter));
        planned.sql = inline_constants(planned.sql, &values);
        planned.is_read_fully |= (*root).tuple_fraction <= 0.0;
        planned.is_custom = !(*(*root).glob).boundParams.is_null();
        let out: *mut pg_sys::CustomScan = node::make(Tag::T_CustomScan);
        (*out).scan.plan.targetlist = targets;
        (*out).scan.plan.qual = pg_sys::extract_actual_clauses(clauses, false);
        (*out).flags = (*path).flags;
        (*out).custom_exprs = node::copy(node::list(values));
        let mut read = std::ptr::null_mut();
        for expressions in [(*(*rel).reltarget).exprs, (*out).scan.plan.qual] {
            pg_sys::pull_varattnos(expressions.cast(), (*rel).relid, &raw mut read);
        }
        let query = node::members::<pg_sys::Query>((*function).funccolnames)[1];
        fallback::omit_columns(query, |column| {
            pg_sys::bms_is_member(i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber, read)
        });
        let query = fallback::restrict(root, query, (*out).scan.plan.qual, (*rel).relid as i32);
        (*out).custom_private = pg_sys::lappend(plan::pack(&planned), query.cast());
        (*out).custom_scan_tlist = columns(function, (*rel).relid as i32);
        (*out).methods = &raw const SCAN.0;
        out.cast()
    }
}

/// Inlines the values that the planner has folded to constants, so that EXPLAIN shows them.
unsafe fn inline_constants(template: Template, values: &[*mut pg_sys::Node]) -> Template {
    let constant = |n: usize, ty| {
        // SAFETY: the tag is checked before the cast; the value has the type that the template says.
        unsafe {
            let constant: *mut pg_sys::Const = node::cast(values[n], Tag::T_Const)?;
            if (*constant).constisnull { None } else { literal::render(ty, (*constant).constvalue) }
        }
    };
    let array = |n: usize, ty| {
        // SAFETY: the tag is checked before the cast, and the value is an array of the template's type.
        unsafe {
            let constant: *mut pg_sys::Const = node::cast(values[n], Tag::T_Const)?;
            if (*constant).constisnull { None } else { list(&io::array_elements((*constant).constvalue), ty).ok() }
        }
    };
    let mut out = Template::default();
    for piece in template.0 {
        match piece {
            Piece::Value(n, ty) => match constant(n, ty) {
                Some(text) => out.push(&text),
                None => out.append(Template(vec![piece])),
            },
            Piece::Values(n, ty) => match array(n, ty) {
                Some(text) => out.push(&text),
                None => out.append(Template(vec![piece])),
            },
            other => out.append(Template(vec![other])),
        }
    }
    out
}

/// The columns of the scan as a target list.
unsafe fn columns(function: *mut pg_sys::RangeTblFunction, index: i32) -> *mut pg_sys::List {
    // SAFETY: `rows` gave the function a type for each column.
    unsafe {
        let types = node::oids((*function).funccoltypes);
        let typmods = node::integers((*function).funccoltypmods);
        let collations = node::oids((*function).funccolcollations);
        node::list((0..types.len()).map(|i| {
            let attribute = i as i16 + 1;
            let var = pg_sys::makeVar(index, attribute, types[i], typmods[i], collations[i], 0);
            pg_sys::makeTargetEntry(var.cast(), attribute, std::ptr::null_mut(), false)
        }))
    }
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

/// The methods that must be registered, so that PostgreSQL can read a serialized plan.
pub fn scan_methods() -> *const pg_sys::CustomScanMethods {
    &raw const SCAN.0
}
