//! Refuses queries that select the rows of a real table by their blocks. Programs that copy a table in ranges of `ctid` take
//! the ranges from the size of the heap part, and would silently miss its cold rows.
//!
//! A comparison between two `ctid`s selects no blocks. It is the usual way to remove duplicates, and is allowed.

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, NodeTag as Tag, PlannerInfo};

use crate::{
    error::Error,
    pg::{
        catalog,
        node::{self, Step, mentions_ctid},
    },
};

const CTID: i16 = pg_sys::SelfItemPointerAttributeNumber as i16;

/// Raises 0A000 if the scan of a real table takes a sample, or if its statement compares its `ctid` with a bound.
///
/// # Safety
/// The planner is building the paths of `rel`.
pub unsafe fn refuse(root: *mut PlannerInfo, rel: *mut pg_sys::RelOptInfo, entry: &pg_sys::RangeTblEntry) {
    // SAFETY: the arguments are passed on unchanged.
    let what = match unsafe { has_range(root, rel) } {
        true => "a range of ctid",
        false if entry.tablesample.is_null() => return,
        false => "TABLESAMPLE",
    };
    let name = catalog::qualified_name(entry.relid);
    let message = format!("coldfront: cannot use {what} on {name}, because its cold rows are not stored in blocks");
    Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Select the rows by their columns.").raise();
}

unsafe fn has_range(root: *mut PlannerInfo, rel: *mut pg_sys::RelOptInfo) -> bool {
    // SAFETY: the planner's nodes are only read, and each cast follows a check of the tag.
    unsafe {
        let is_own = |found: *mut pg_sys::Node| {
            node::cast::<pg_sys::Var>(found).is_some_and(|var| {
                let index = (*var).varno;
                ((*var).varattno, (*var).varlevelsup) == (CTID, 0)
                    && (index as pg_sys::Index == (*rel).relid
                        || pg_sys::bms_is_member(index, (*rel).top_parent_relids))
            })
        };
        // The conditions of a member of a UNION ALL are translated only in the relation.
        let own_conditions = pg_sys::extract_actual_clauses((*rel).baserestrictinfo, false);
        if compares(root, own_conditions.cast(), &is_own) {
            return true;
        }
        let is_passed_on = contains((*(*rel).reltarget).exprs.cast(), &is_own);
        let mut levels =
            std::iter::successors(Some(root), |root| Some((**root).parent_root).filter(|up| !up.is_null()));
        is_passed_on
            && levels.any(|level| {
                let is_ctid = |found| (level == root && is_own(found)) || is_subquery_output(level, found);
                query_compares(level, &is_ctid)
            })
    }
}

unsafe fn query_compares(root: *mut PlannerInfo, is_ctid: &dyn Fn(*mut pg_sys::Node) -> bool) -> bool {
    // SAFETY: the query is valid.
    unsafe {
        let query = &*(*root).parse;
        [query.jointree.cast(), query.targetList.cast(), query.havingQual, query.mergeActionList.cast()]
            .into_iter()
            .any(|part| compares(root, part, is_ctid))
    }
}

/// Whether an expression orders a value that `is_ctid` accepts against one that no `ctid` has supplied.
unsafe fn compares(
    root: *mut PlannerInfo,
    part: *mut pg_sys::Node,
    is_ctid: &dyn Fn(*mut pg_sys::Node) -> bool,
) -> bool {
    // SAFETY: each cast follows a check of the tag, and the lists of a row comparison are parallel.
    unsafe {
        let is_range = |operator: &str, operands: &[*mut pg_sys::Node]| {
            let &[left, right] = operands else { return false };
            let selects_blocks = |position: *mut pg_sys::Node| match operator {
                "<" | "<=" | ">" | ">=" if pg_sys::exprType(position) == pg_sys::TIDOID => contains(position, is_ctid),
                "<" | "<=" | ">" | ">=" | "=" => is_block_number(position, is_ctid),
                _ => false,
            };
            [(left, right), (right, left)]
                .into_iter()
                .any(|(position, bound)| selects_blocks(position) && !contains(bound, &|found| has_ctid(root, found)))
        };
        contains(part, &|found| match (*found).type_ {
            Tag::T_OpExpr => {
                let call = &*found.cast::<pg_sys::OpExpr>();
                is_range(&name_of(call.opno), &node::members(call.args))
            }
            Tag::T_FuncExpr => {
                let call = &*found.cast::<pg_sys::FuncExpr>();
                [pg_sys::F_TIDLT, pg_sys::F_TIDLE, pg_sys::F_TIDGT, pg_sys::F_TIDGE].contains(&call.funcid.to_u32())
                    && is_range("<", &node::members(call.args))
            }
            Tag::T_ScalarArrayOpExpr => {
                let call = &*found.cast::<pg_sys::ScalarArrayOpExpr>();
                is_range(&name_of(call.opno), &node::members(call.args))
            }
            Tag::T_RowCompareExpr => {
                let row = &*found.cast::<pg_sys::RowCompareExpr>();
                is_range(
                    &name_of(node::oids(row.opnos)[0]),
                    &[node::members(row.largs)[0], node::members(row.rargs)[0]],
                )
            }
            // A correlated subquery gets the ctid as a parameter.
            Tag::T_SubPlan => {
                let subplan = &*found.cast::<pg_sys::SubPlan>();
                let arguments = node::integers(subplan.parParam).into_iter().zip(node::members(subplan.args));
                arguments.filter(|(_, argument)| is_ctid(*argument)).any(|(id, _)| {
                    root_of(root, subplan).is_some_and(|inner| query_compares(inner, &|it| parameter(it) == Some(id)))
                })
            }
            _ => false,
        })
    }
}

/// Whether an expression takes a number from the text of a `ctid`, as `(ctid::text::point)[0]` does. A remainder does not
/// count, because all its values together select every row.
unsafe fn is_block_number(expression: *mut pg_sys::Node, is_ctid: &dyn Fn(*mut pg_sys::Node) -> bool) -> bool {
    let numbers = [pg_sys::POINTOID, pg_sys::INT4OID, pg_sys::INT8OID, pg_sys::NUMERICOID, pg_sys::FLOAT8OID];
    // SAFETY: the expression is valid, and the cast follows a check of the tag.
    unsafe {
        let is_number = |found: *mut pg_sys::Node| {
            (*found).type_ == Tag::T_CoerceViaIO
                && numbers.contains(&pg_sys::exprType(found))
                && contains(found, is_ctid)
        };
        contains(expression, &is_number)
            && node::cast::<pg_sys::OpExpr>(expression).is_none_or(|call| name_of((*call).opno) != "%")
    }
}

fn name_of(operator: pg_sys::Oid) -> String {
    // SAFETY: the operator exists.
    unsafe { catalog::text(pg_sys::get_opname(operator)) }
}

/// Whether a node is the `ctid` of any table, or may have been computed from one.
unsafe fn has_ctid(root: *mut PlannerInfo, found: *mut pg_sys::Node) -> bool {
    // SAFETY: the planner's nodes are only read, and each cast follows a check of the tag.
    unsafe {
        let reads_ctid = |subplan: *mut pg_sys::SubPlan| {
            root_of(root, &*subplan).is_some_and(|inner| {
                // The planner may have turned min() or max() into subqueries of their own.
                let aggregates = node::members::<pg_sys::MinMaxAggInfo>((*inner).minmax_aggs);
                mentions_ctid((*inner).parse.cast())
                    || aggregates.into_iter().any(|it| mentions_ctid((*it).target.cast()))
            })
        };
        if let Some(id) = parameter(found) {
            return std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref()).any(|level| {
                let outer = node::members::<pg_sys::PlannerParamItem>(level.plan_params);
                let initial = node::members::<pg_sys::SubPlan>(level.init_plans);
                outer.into_iter().any(|item| {
                    (*item).paramId == id
                        && pg_sys::exprType((*item).item) == pg_sys::TIDOID
                        && contains((*item).item, &|it| has_ctid(std::ptr::from_ref(level).cast_mut(), it))
                }) || initial.into_iter().any(|plan| node::integers((*plan).setParam).contains(&id) && reads_ctid(plan))
            });
        }
        match (*found).type_ {
            Tag::T_SubPlan => reads_ctid(found.cast()),
            Tag::T_SubLink => mentions_ctid(found),
            Tag::T_Var => (*found.cast::<pg_sys::Var>()).varattno == CTID || is_subquery_output(root, found),
            _ => false,
        }
    }
}

/// Whether a node is a column of type `tid` of a subquery or a WITH query that uses a `ctid`.
unsafe fn is_subquery_output(root: *mut PlannerInfo, found: *mut pg_sys::Node) -> bool {
    // SAFETY: a Var of this level refers to an entry of its range table, and the name of a WITH query is in scope.
    unsafe {
        let is_candidate = |var: &*mut pg_sys::Var| (**var).vartype == pg_sys::TIDOID && (**var).varlevelsup == 0;
        let Some(var) = node::cast::<pg_sys::Var>(found).filter(is_candidate) else { return false };
        let entries = node::members::<pg_sys::RangeTblEntry>((*(*root).parse).rtable);
        entries.get(((*var).varno as usize).wrapping_sub(1)).is_some_and(|entry| match (**entry).rtekind {
            pg_sys::RTEKind::RTE_SUBQUERY => mentions_ctid((**entry).subquery.cast()),
            pg_sys::RTEKind::RTE_CTE => std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref())
                .nth((**entry).ctelevelsup as usize)
                .into_iter()
                .flat_map(|level| node::members::<pg_sys::CommonTableExpr>((*level.parse).cteList))
                .filter(|with| catalog::text((**with).ctename) == catalog::text((**entry).ctename))
                .any(|with| mentions_ctid((*with).ctequery)),
            _ => false,
        })
    }
}

/// Returns the number of a parameter that another node of the plan sets.
unsafe fn parameter(found: *mut pg_sys::Node) -> Option<i32> {
    // SAFETY: the cast follows a check of the tag.
    let parameter = unsafe { node::cast::<pg_sys::Param>(found)?.as_ref() }?;
    (parameter.paramkind == pg_sys::ParamKind::PARAM_EXEC).then_some(parameter.paramid)
}

unsafe fn root_of(root: *mut PlannerInfo, subplan: &pg_sys::SubPlan) -> Option<*mut PlannerInfo> {
    // SAFETY: the list has the state of each subplan, numbered from one.
    unsafe { node::members((*(*root).glob).subroots) }.get(subplan.plan_id as usize - 1).copied()
}

/// Whether an expression has a node that passes a test. Its subqueries are not searched.
unsafe fn contains(expression: *mut pg_sys::Node, test: &dyn Fn(*mut pg_sys::Node) -> bool) -> bool {
    // SAFETY: the expression is null or valid.
    unsafe {
        node::walk(expression, &mut |found, _| match (*found).type_ {
            Tag::T_Query => Step::Past,
            _ if test(found) => Step::Found,
            _ => Step::Into,
        })
    }
}
