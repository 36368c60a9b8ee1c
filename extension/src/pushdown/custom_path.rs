//! What PostgreSQL plans in the place of a query that the engine answers.
//!
//! The query keeps its columns, its names and the stages that PostgreSQL keeps, and reads one relation: an entry of the
//! range table that stands for the engine's rows, and for which the planner is given one path, a custom scan. The tables and
//! views of the query stay in the range table, so that privileges, locks and invalidation are PostgreSQL's as ever, and
//! run-time values are arguments of the entry, so that the planner makes parameters of them as it does for a function in
//! FROM. Nothing of the query is planned twice, and what the planner moves about, it moves above the scan.

use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};
use serde::{Deserialize, Serialize};

use super::{
    fallback,
    root::{PushedQuery, ROWS},
    scan,
};
use crate::{
    deparse::{
        constants::is_known,
        heap::Heap,
        literal,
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

/// Marks the entry. The parser gives entries for functions no kind of relation, so that no statement can name one.
const MARK: u8 = b'E';
/// Rows assumed of an answer.
const ROWS_ASSUMED: f64 = 1_000.0;
const STARTUP_COST: f64 = 1_000.0;
const ROW_COST: f64 = 0.005;

/// A scan of the engine's answer, as planned.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PushdownPlan {
    pub sql: Template,
    pub outputs: Vec<Output>,
    pub tables: Vec<TableRef>,
    /// OIDs of their foreign tables.
    pub foreign_tables: Vec<u32>,
    pub heaps: Vec<Heap>,
    /// The user's relations, for messages.
    pub relations: String,
    pub rows: Option<f64>,
    /// The value without which there is no row.
    pub condition: Option<usize>,
    /// The first row comes when all others have been computed.
    pub is_blocking: bool,
    /// It is an aggregate over the cold half of a tiered relation, which the engine begins while PostgreSQL computes the other.
    pub is_partial: bool,
    /// Run-time values that the engine must be able to represent.
    pub exact_values: Vec<(usize, ColumnType)>,
    /// The plan is expected to read all rows that the engine returns, so the first one is not urgent.
    pub is_read_fully: bool,
    /// The statement was planned with the values of its parameters.
    pub is_custom: bool,
}

struct Methods<T>(T);
// SAFETY: constant tables of function pointers and names.
unsafe impl<T> Sync for Methods<T> {}

static PATH: Methods<pg_sys::CustomPathMethods> = Methods(pg_sys::CustomPathMethods {
    CustomName: scan::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});
static SCAN: Methods<pg_sys::CustomScanMethods> =
    Methods(pg_sys::CustomScanMethods { CustomName: scan::NAME.as_ptr(), CreateCustomScanState: Some(scan::create) });

/// Makes the query read the engine's answer. `is_fence` keeps the planner from joining it into the query around it.
///
/// # Safety
/// `whole` was made of `query`, which is the planner's.
pub unsafe fn put(query: *mut pg_sys::Query, whole: PushedQuery, is_fence: bool) {
    // SAFETY: new nodes; the entries are copied before their query goes.
    unsafe {
        let (mut entries, mut permissions) = (Vec::new(), Vec::new());
        relations(query, &whole.shape, &mut entries, &mut permissions);
        entries.insert(0, rows(query, &whole));
        (*query).rtable = node::list(entries);
        (*query).rteperminfos = node::list(permissions);
        let from: *mut pg_sys::FromExpr = node::make(Tag::T_FromExpr);
        (*from).fromlist = node::list([node::table_ref(ROWS)]);
        (*query).jointree = from;
        (*query).targetList = whole.targets;
        (*query).cteList = std::ptr::null_mut();
        (*query).setOperations = std::ptr::null_mut();
        (*query).groupClause = std::ptr::null_mut();
        (*query).groupingSets = std::ptr::null_mut();
        (*query).groupDistinct = false;
        (*query).havingQual = std::ptr::null_mut();
        (*query).hasAggs = false;
        (*query).hasSubLinks |= whole.has_new_sub_selects;
        crate::pg::compat::forget_groups(query);
        if !whole.keeps_windows {
            (*query).hasWindowFuncs = false;
            (*query).windowClause = std::ptr::null_mut();
        }
        if !whole.keeps_distinct {
            (*query).distinctClause = std::ptr::null_mut();
            (*query).hasDistinctOn = false;
        }
        if !whole.keeps_order {
            (*query).sortClause = std::ptr::null_mut();
        }
        // The original could not be pulled up into its parent, where a constant column might be folded into an expression that
        // fails. Without row marks, this flag has no other effect, and the parent's conditions are still pushed into the query.
        let targets = node::members::<pg_sys::TargetEntry>(whole.targets);
        (*query).hasForUpdate |= targets.into_iter().any(|entry| is_known((*entry).expr.cast()));
        if is_fence && (*query).limitOffset.is_null() {
            (*query).limitOffset =
                pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, pg_sys::Datum::from(0_i64), false, true)
                    .cast();
        }
    }
}

/// Tables and views of a query and of all queries in it, with their privileges.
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

/// The entry that stands for the engine's rows. In the place of its one function stands the list of run-time values, which the
/// planner treats like arguments, and in that of its column names the plan and the fallback query.
unsafe fn rows(query: *mut pg_sys::Query, whole: &PushedQuery) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: fresh nodes.
    unsafe {
        let answer = PushdownPlan {
            sql: whole.sql.clone(),
            outputs: whole.outputs.clone(),
            tables: whole.tables.clone(),
            foreign_tables: whole.foreign_tables.clone(),
            heaps: whole.heaps.clone(),
            relations: whole.relations.join(", "),
            rows: whole.rows,
            condition: whole.condition,
            exact_values: whole.exact_values.clone(),
            is_read_fully: whole.is_blocking || (!(*query).limitCount.is_null() && !whole.keeps_order),
            is_custom: false,
            is_blocking: whole.is_blocking,
            is_partial: whole.reads_tier && whole.is_blocking && !whole.sql.may_be_wide(),
        };
        // The planner wants something there also where there are no values.
        let last = pg_sys::makeBoolConst(true, false);
        let function: *mut pg_sys::RangeTblFunction = node::make(Tag::T_RangeTblFunction);
        (*function).funcexpr = node::list(whole.values.iter().copied().chain([last])).cast();
        (*function).funccolnames = pg_sys::lappend(plan::pack(&answer), fallback::query(query, whole).cast());
        (*function).funccolcount = whole.columns.len() as i32;
        (*function).funccoltypes = node::oid_list(whole.columns.iter().map(|column| (**column).vartype));
        (*function).funccoltypmods = node::int_list(whole.columns.iter().map(|column| (**column).vartypmod));
        (*function).funccolcollations = node::oid_list(whole.columns.iter().map(|column| (**column).varcollid));
        let names = (1..=whole.columns.len()).map(|n| pg_sys::makeString(node::c_string(&format!("c{n}"))));
        let entry: *mut pg_sys::RangeTblEntry = node::make(Tag::T_RangeTblEntry);
        (*entry).rtekind = pg_sys::RTEKind::RTE_FUNCTION;
        (*entry).relkind = MARK as std::ffi::c_char;
        (*entry).functions = node::list([function]);
        (*entry).eref = pg_sys::makeAlias(c"engine".as_ptr(), node::list(names));
        (*entry).inFromCl = true;
        entry
    }
}

/// Values, plan and columns of a marked entry.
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
    // SAFETY: the planner's nodes; joins are sized later, by the number of rows that is set here.
    unsafe {
        let answer: PushdownPlan = plan::unpack((*function(entry)).funccolnames);
        (*rel).tuples = answer.rows.unwrap_or(ROWS_ASSUMED);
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

/// Makes the plan node.
#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    path: *mut pg_sys::CustomPath,
    targets: *mut pg_sys::List,
    clauses: *mut pg_sys::List,
    _plans: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner's nodes; range table indexes count from one.
    unsafe {
        let entry = pg_sys::list_nth((*(*root).parse).rtable, (*rel).relid as i32 - 1).cast::<pg_sys::RangeTblEntry>();
        let function = function(entry);
        let mut answer: PushdownPlan = plan::unpack((*function).funccolnames);
        answer.sql = settled(answer.sql, &node::members((*function).funcexpr.cast()));
        answer.is_read_fully |= (*root).tuple_fraction <= 0.0;
        answer.is_custom = !(*(*root).glob).boundParams.is_null();
        let out: *mut pg_sys::CustomScan = node::make(Tag::T_CustomScan);
        (*out).scan.plan.targetlist = targets;
        (*out).scan.plan.qual = pg_sys::extract_actual_clauses(clauses, false);
        (*out).flags = (*path).flags;
        (*out).custom_exprs = node::copy((*function).funcexpr).cast();
        let mut read = std::ptr::null_mut();
        for expressions in [(*(*rel).reltarget).exprs, (*out).scan.plan.qual] {
            pg_sys::pull_varattnos(expressions.cast(), (*rel).relid, &raw mut read);
        }
        let query = node::members::<pg_sys::Query>((*function).funccolnames)[1];
        fallback::omit_columns(query, |column| {
            pg_sys::bms_is_member(i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber, read)
        });
        (*out).custom_private = pg_sys::lappend(plan::pack(&answer), query.cast());
        (*out).custom_scan_tlist = columns(function, (*rel).relid as i32);
        (*out).methods = &raw const SCAN.0;
        out.cast()
    }
}

/// Values that turned out to be constant stand in the text, where people see them.
unsafe fn settled(template: Template, values: &[*mut pg_sys::Node]) -> Template {
    let constant = |n: usize, ty| {
        // SAFETY: the tag is checked before the cast; the value has the type that the template says.
        unsafe {
            let constant: *mut pg_sys::Const = node::cast(values[n], Tag::T_Const)?;
            if (*constant).constisnull { None } else { literal::render(ty, (*constant).constvalue) }
        }
    };
    let array = |n: usize, ty| {
        // SAFETY: as above, for an array of the type.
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

/// The answer that a plan node scans.
///
/// # Safety
/// The node was made by [`plan`].
pub unsafe fn plan_of(scan: *mut pg_sys::CustomScan) -> PushdownPlan {
    // SAFETY: the caller's promise.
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
