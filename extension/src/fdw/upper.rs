//! Pushes ORDER BY with LIMIT, and aggregates, into a foreign scan.
//!
//! Most aggregates go through [`crate::pushdown`], which runs before the planner. Only this module covers these cases:
//!
//! * A subquery refers to a query that stays in PostgreSQL, as in
//!   `UPDATE totals SET n = (SELECT sum(x) FROM cold WHERE cold.k = totals.k)`. The planner has turned the reference
//!   into a parameter, and the rescan cache holds one row for each key instead of all rows of the table.
//! * A writing statement reads a cold tier, as in `INSERT INTO totals SELECT k, sum(x) FROM tiered GROUP BY k`.
//! * A parameter excludes the cold tier of an aggregate without GROUP BY. This scan then returns its one row at once,
//!   whereas a pushed-down query has PostgreSQL plan the aggregate in each execution.
//!
//! An average is returned as a sum and a count, which PostgreSQL divides.

use coldfront_core::types::ColumnType;
use pgrx::{PgList, is_a, pg_guard, pg_sys};

use super::{estimate::QUERY_COST, outputs, rel_state};
use crate::{
    deparse::{
        aggregate::{Shape, shape},
        expression::Expr,
        functions, literal,
        table_scan::TableScan,
        template::{Piece, Template},
    },
    pg::{compat, node, tree::Tree},
    scan::{
        output::Output,
        plan::{self, ScanPlan},
        rescan_cache::RescanPlan,
    },
    tier,
};

/// Cost of a row that the engine aggregates.
const AGGREGATED_ROW_COST: f64 = 0.000_2;
const GROUP_COST: f64 = 0.01;
/// The highest precision for which a sum over 10^10 rows fits in 38 digits.
const SUMMABLE_DIGITS: u8 = 28;

/// Returns `ORDER BY … LIMIT n` if the query consists of this scan, both sides agree on the order, and the limit is
/// known when the scan starts. PostgreSQL sorts and limits the rows again, so only the set of rows must be right. A
/// limit that is not constant is appended to `values`.
///
/// # Safety
/// `root` and `rel` belong to the current planner run.
pub unsafe fn limit_clause(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
    values: &mut Vec<*mut pg_sys::Node>,
) -> Option<Template> {
    // SAFETY: the planner nodes are valid, and `rel_size` has been called for `rel`.
    unsafe {
        let parse = (*root).parse;
        let is_plain_scan = pg_sys::bms_membership((*root).all_baserels) == pg_sys::BMS_Membership::BMS_SINGLETON
            && (*parse).commandType == pg_sys::CmdType::CMD_SELECT
            && !(*parse).limitCount.is_null()
            && (*parse).limitOption == pg_sys::LimitOption::LIMIT_OPTION_COUNT
            && (*parse).rowMarks.is_null()
            && !(*parse).hasAggs
            && !(*parse).hasWindowFuncs
            && !(*parse).hasTargetSRFs
            && (*parse).groupClause.is_null()
            && (*parse).groupingSets.is_null()
            && (*parse).distinctClause.is_null()
            && (*parse).havingQual.is_null()
            && (*parse).setOperations.is_null();
        if !is_plain_scan || !rel_state::state(rel).local.is_empty() {
            return None;
        }
        let mut sql = Template::default();
        let mut deparser = TableScan::new(Tree::new(root), (*rel).relid, relation, Vec::new());
        for (i, clause) in node::members::<pg_sys::SortGroupClause>((*parse).sortClause).into_iter().enumerate() {
            sql.push(if i == 0 { " ORDER BY " } else { ", " });
            sql.append(deparser.order(Tree::new(clause)).ok()?);
        }
        let mut value = |node: *mut pg_sys::Node| {
            let is_known = !pg_sys::contain_var_clause(node)
                && !pg_sys::contain_subplans(node)
                && !pg_sys::contain_volatile_functions(node);
            is_known.then(|| {
                values.push(node);
                values.len() - 1
            })
        };
        if let (Some(count), Some(offset)) = (constant((*parse).limitCount), constant((*parse).limitOffset)) {
            sql.push(&literal::limit(Some(count), Some(offset)).ok()?);
            return Some(sql);
        }
        let count = value((*parse).limitCount)?;
        let offset = if (*parse).limitOffset.is_null() { None } else { Some(value((*parse).limitOffset)?) };
        sql.0.push(Piece::Limit { count, offset });
        Some(sql)
    }
}

/// Returns the value of a bigint constant, or zero for a missing expression.
unsafe fn constant(expression: *mut pg_sys::Node) -> Option<i64> {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        if expression.is_null() {
            return Some(0);
        }
        let constant: *mut pg_sys::Const = node::cast::<pg_sys::Const>(expression)?;
        (!(*constant).constisnull).then(|| (*constant).constvalue.value() as i64)
    }
}

/// One shipped expression.
struct Item {
    sql: Template,
    output: Output,
    /// The value for an empty input is zero rather than NULL.
    is_count: bool,
}

impl Item {
    /// The attribute, if it is a count.
    fn count(&self) -> Option<i16> {
        let (Output::Column { attribute, .. } | Output::Average { attribute, .. }) = self.output;
        self.is_count.then_some(attribute)
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn upper_paths(
    root: *mut pg_sys::PlannerInfo,
    stage: pg_sys::UpperRelationKind::Type,
    input: *mut pg_sys::RelOptInfo,
    output: *mut pg_sys::RelOptInfo,
    _extra: *mut std::ffi::c_void,
) {
    // SAFETY: the planner passes valid nodes, and has called `rel_size` for any base relation of this wrapper.
    unsafe {
        if stage != pg_sys::UpperRelationKind::UPPERREL_GROUP_AGG
            || (*input).reloptkind != pg_sys::RelOptKind::RELOPT_BASEREL
            || (*input).fdw_private.is_null()
            || !(*output).fdw_private.is_null()
            || !rel_state::state(input).local.is_empty()
            || rel_state::state(input).is_gated
        {
            return;
        }
        add_aggregate_path(root, input, output);
    }
}

unsafe fn add_aggregate_path(
    root: *mut pg_sys::PlannerInfo,
    input: *mut pg_sys::RelOptInfo,
    output: *mut pg_sys::RelOptInfo,
) -> Option<()> {
    // SAFETY: the planner nodes are valid, and `input` is a base relation of this wrapper.
    unsafe {
        let parse = (*root).parse;
        if !(*parse).groupingSets.is_null() || !(*parse).havingQual.is_null() || (*parse).hasTargetSRFs {
            return None;
        }
        let state = rel_state::state(input);
        let relation = (**(*root).simple_rte_array.add((*input).relid as usize)).relid;
        let values = state.values.iter().map(|value| Tree::new(*value)).collect();
        let mut deparser = TableScan::new(Tree::new(root), (*input).relid, relation, values);
        let target = *(*root).upper_targets.as_ptr().add(pg_sys::UpperRelationKind::UPPERREL_GROUP_AGG as usize);
        let (tlist, groups) = scan_target_list(parse, target)?;
        let mut items = Vec::new();
        for (i, entry) in PgList::<pg_sys::TargetEntry>::from_pg(tlist).iter_ptr().enumerate() {
            let expr = (*entry).expr.cast::<pg_sys::Node>();
            items.push(if is_a(expr, pg_sys::NodeTag::T_Aggref) {
                aggregate(&mut deparser, expr.cast(), (i + 1) as i16)?
            } else {
                group_column(&mut deparser, expr, (i + 1) as i16)?
            });
        }
        let statement = |source, keys: &[String]| statement(source, keys, &items, groups.len());
        let sql = statement(state.source(), &[]);
        let rescan = match &state.rescan_conditions {
            Some((invariant, keys)) if keys.iter().all(|key| key.equal_type().is_some()) => {
                let columns = outputs::key_columns(relation, keys).ok()?;
                let select = |names: &[String]| statement(state.source_where(invariant), names);
                Some(RescanPlan::new(keys.clone(), columns, (*input).tuples, select))
            }
            _ => None,
        };
        let rows = if groups.is_empty() {
            1.0
        } else {
            let mut list = PgList::<pg_sys::Node>::new();
            groups.iter().for_each(|group| list.push(*group));
            pg_sys::estimate_num_groups(root, list.into_pg(), (*input).rows, std::ptr::null_mut(), std::ptr::null_mut())
        };
        let condition = state.condition.map(|condition| {
            deparser.values().push(Tree::new(condition));
            deparser.values().len() - 1
        });
        let empty_aggregate = groups.is_empty().then(|| items.iter().filter_map(Item::count).collect());
        let plan = ScanPlan {
            table: state.cold.table.clone(),
            foreign_table: deparser.relation.to_u32(),
            relation: state.cold.relation.clone(),
            sql,
            keys: state.keys.clone(),
            outputs: items.into_iter().map(|item| item.output).collect(),
            rescan,
            with_row_ids: false,
            checks_tombstones: false,
            is_target: false,
            locks: false,
            condition,
            reads_nothing_else: false,
            empty_aggregate,
            is_partial: tier::table_of_cold_tier(root, deparser.relation).is_some(),
            not_pushed_down: None,
        };
        let mut private = PgList::<std::ffi::c_void>::from_pg(plan::pack(&plan));
        private.push(tlist.cast());
        private.push(node::list(deparser.values().iter().map(|value| value.as_ptr())).cast());
        let total = QUERY_COST + (*input).rows * AGGREGATED_ROW_COST + rows * GROUP_COST;
        let path = compat::create_foreign_upper_path(root, output, target, rows, QUERY_COST, total, private.into_pg());
        (*path).path.parallel_safe = false;
        pg_sys::add_path(output, path.cast());
        Some(())
    }
}

/// Returns the scan's target list and its grouping columns. The list holds the distinct grouping columns, followed by
/// every aggregate in the target's expressions.
unsafe fn scan_target_list(
    parse: *mut pg_sys::Query,
    target: *mut pg_sys::PathTarget,
) -> Option<(*mut pg_sys::List, Vec<*mut pg_sys::Node>)> {
    // SAFETY: the planner nodes are valid, and `sortgrouprefs` is null or has one entry for each expression.
    unsafe {
        let mut tlist: *mut pg_sys::List = std::ptr::null_mut();
        let (mut given, mut groups) = (Vec::new(), Vec::<*mut pg_sys::Node>::new());
        let exprs = PgList::<pg_sys::Node>::from_pg((*target).exprs);
        let reference = |i: usize| if (*target).sortgrouprefs.is_null() { 0 } else { *(*target).sortgrouprefs.add(i) };
        for (i, expr) in exprs.iter_ptr().enumerate() {
            let grouping = reference(i) != 0
                && !pg_sys::get_sortgroupref_clause_noerr(reference(i), (*parse).groupClause).is_null();
            if grouping {
                given.push(expr);
                // For `SELECT a, a … GROUP BY 1, 2`, the engine returns the column only once.
                if groups.iter().any(|known| pg_sys::equal((*known).cast(), expr.cast())) {
                    continue;
                }
                groups.push(expr);
                let mut one = PgList::<pg_sys::Node>::new();
                one.push(expr);
                tlist = pg_sys::add_to_flat_tlist(tlist, one.into_pg());
            }
        }
        // Every grouping column must be in the target, or the engine would group by too few.
        if given.len() != PgList::<std::ffi::c_void>::from_pg((*parse).groupClause.cast()).len() {
            return None;
        }
        for (i, expr) in exprs.iter_ptr().enumerate() {
            if reference(i) != 0 && given.contains(&expr) {
                continue;
            }
            let flags =
                pg_sys::PVC_INCLUDE_AGGREGATES | pg_sys::PVC_RECURSE_WINDOWFUNCS | pg_sys::PVC_RECURSE_PLACEHOLDERS;
            tlist = pg_sys::add_to_flat_tlist(tlist, pg_sys::pull_var_clause(expr, flags as i32));
        }
        (!tlist.is_null()).then_some((tlist, groups))
    }
}

/// Builds `SELECT … FROM … WHERE … GROUP BY 1, 2`. The select list has `keys` first, then the grouping columns.
fn statement(source: Template, keys: &[String], items: &[Item], groups: usize) -> Template {
    let mut sql = Template::text("SELECT ");
    keys.iter().for_each(|key| sql.push(&format!("{key}, ")));
    let groups = keys.len() + groups;
    for (i, item) in items.iter().enumerate() {
        if i > 0 {
            sql.push(", ");
        }
        sql.append(item.sql.clone());
    }
    sql.append(source);
    if groups > 0 {
        let positions: Vec<String> = (1..=groups).map(|n| n.to_string()).collect();
        sql.push(&format!(" GROUP BY {}", positions.join(", ")));
    }
    sql
}

impl Item {
    /// Returns `None` unless the engine's value can be returned as it is.
    fn of(value: Expr, typmod: i32, attribute: i16, is_count: bool) -> Option<Self> {
        let value = Some(value).filter(functions::is_uniform)?.with_storage_type();
        let output = Output::Column { attribute, ty: value.ty, typmod, name: format!("column {attribute}") };
        Some(Self { sql: Template::format(&value.ty.to_wire("{}"), &[&value.sql]), output, is_count })
    }
}

unsafe fn group_column(deparser: &mut TableScan, expr: *mut pg_sys::Node, attribute: i16) -> Option<Item> {
    // SAFETY: `expr` is a valid expression of the query.
    unsafe {
        deparser.column(Tree::new(expr))?;
        let key = deparser
            .expression(Tree::new(expr))
            .ok()
            .filter(|key| functions::is_groupable(key.ty, pg_sys::exprCollation(expr)))?;
        Item::of(key, pg_sys::exprTypmod(expr), attribute, false)
    }
}

unsafe fn aggregate(deparser: &mut TableScan, call: *mut pg_sys::Aggref, attribute: i16) -> Option<Item> {
    // SAFETY: the node is a valid Aggref, whose arguments are TargetEntries.
    unsafe {
        let shape = shape((*call).aggfnoid.to_u32());
        let argument = node::members::<pg_sys::TargetEntry>((*call).args).first().map(|entry| (**entry).expr.cast());
        let ty = match argument {
            Some(argument) => Some(deparser.column(Tree::new(argument))?.1),
            None => None,
        };
        let may_overflow = matches!(shape, Some(Shape::SumToNumeric | Shape::Average))
            && matches!(ty, Some(ColumnType::Numeric { precision, .. }) if precision > SUMMABLE_DIGITS);
        // The padding of a `char(n)` result is unknown.
        let is_padded = ty == Some(ColumnType::Bpchar) && !matches!(shape, Some(Shape::Count));
        if (*call).aggsplit != pg_sys::AggSplit::AGGSPLIT_SIMPLE || may_overflow || is_padded {
            return None;
        }
        if !matches!(shape, Some(Shape::Average)) {
            return Item::of(
                deparser.expression(Tree::new(call.cast())).ok()?,
                -1,
                attribute,
                matches!(shape, Some(Shape::Count)),
            );
        }
        let (sum, count) = deparser.average(Tree::new(call)).ok()?;
        let ColumnType::Numeric { scale, .. } = sum.ty else { return None };
        let sql = Template::format("{}, {}", &[&sum.with_storage_type().sql, &count.sql]);
        Some(Item { sql, output: Output::Average { attribute, scale, name: "average".into() }, is_count: false })
    }
}

/// Creates the plan node of an aggregate scan.
///
/// # Safety
/// `best_path` was made by [`upper_paths`].
pub unsafe fn plan(
    best_path: *mut pg_sys::ForeignPath,
    tlist: *mut pg_sys::List,
    outer_plan: *mut pg_sys::Plan,
) -> *mut pg_sys::ForeignScan {
    // SAFETY: the private list has the three members that `add_aggregate_path` gave it.
    unsafe {
        let private = PgList::<std::ffi::c_void>::from_pg((*best_path).fdw_private);
        let scan_tlist = private.get_ptr(1).unwrap_or(std::ptr::null_mut());
        let values = private.get_ptr(2).unwrap_or(std::ptr::null_mut());
        let plan: ScanPlan = plan::unpack((*best_path).fdw_private);
        pg_sys::make_foreignscan(
            tlist,
            std::ptr::null_mut(),
            0,
            values.cast(),
            plan::pack(&plan),
            scan_tlist.cast(),
            std::ptr::null_mut(),
            outer_plan,
        )
    }
}
