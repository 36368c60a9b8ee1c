//! Plans the custom scan for the [placeholder](super::placeholder) of a pushed-down query.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{
    fallback_query,
    placeholder::{PushdownPlan, function},
    scan::callbacks,
};
use crate::{
    deparse::{
        literal,
        template::{Piece, Template},
    },
    pg::{executor::Methods, io, node},
    scan::{fill::list, plan},
};

/// The row estimate for a query that implies none.
const ROWS_ASSUMED: f64 = 1_000.0;
const STARTUP_COST: f64 = 1_000.0;
const ROW_COST: f64 = 0.005;

static PATH: Methods<pg_sys::CustomPathMethods> = Methods(pg_sys::CustomPathMethods {
    CustomName: callbacks::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});
static SCAN: Methods<pg_sys::CustomScanMethods> = Methods(pg_sys::CustomScanMethods {
    CustomName: callbacks::NAME.as_ptr(),
    CreateCustomScanState: Some(callbacks::create),
});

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
        let path = node::make::<pg_sys::CustomPath>();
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
        let out = node::make::<pg_sys::CustomScan>();
        (*out).scan.plan.targetlist = targets;
        (*out).scan.plan.qual = pg_sys::extract_actual_clauses(clauses, false);
        (*out).flags = (*path).flags;
        (*out).custom_exprs = node::copy(node::list(values));
        let mut read = std::ptr::null_mut();
        for expressions in [(*(*rel).reltarget).exprs, (*out).scan.plan.qual] {
            pg_sys::pull_varattnos(expressions.cast(), (*rel).relid, &raw mut read);
        }
        let query = node::members::<pg_sys::Query>((*function).funccolnames)[1];
        node::omit_outputs(query, |column| {
            pg_sys::bms_is_member(i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber, read)
        });
        let query = fallback_query::restrict(root, query, (*out).scan.plan.qual, (*rel).relid as i32);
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
            let constant: *mut pg_sys::Const = node::cast::<pg_sys::Const>(values[n])?;
            if (*constant).constisnull { None } else { literal::render(ty, (*constant).constvalue) }
        }
    };
    let array = |n: usize, ty| {
        // SAFETY: the tag is checked before the cast, and the value is an array of the template's type.
        unsafe {
            let constant: *mut pg_sys::Const = node::cast::<pg_sys::Const>(values[n])?;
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

/// The methods that must be registered, so that PostgreSQL can read a serialized plan.
pub fn scan_methods() -> *const pg_sys::CustomScanMethods {
    &raw const SCAN.0
}
