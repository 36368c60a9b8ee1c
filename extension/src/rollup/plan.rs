//! Replaces the query in a rollup's view with a call of `_rollup_rows()`, which plans it when its buckets are known.
//!
//! Without this step, the view is correct, or fails if its stored rows are hidden.
//! The calls get more arguments than their functions declare, so no SQL can imitate them.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{self, FuncExpr, Node, Oid, Query, RTEKind, RangeTblEntry},
};

use super::{
    access,
    conditions::Comparison,
    definition::{self, Shape},
    registry,
};
use crate::pg::{
    functions, node,
    tree::{Tree, Walk, or_null},
};

/// A function has at most 100 arguments.
const CONDITIONS_MAX: usize = 32;

fn rows_function() -> Option<Oid> {
    functions::of_extension(c"_rollup_rows", &[])
}

/// Whether the body of a function has to be inlined for [`defer_queries`].
#[pg_guard]
pub extern "C-unwind" fn reads_rollup(body: Tree<Query>) -> bool {
    body.has_query(|query| Shape::of(query).is_some())
}

#[pg_guard]
pub extern "C-unwind" fn defer_queries(statement: Tree<Query>) {
    statement.for_each_query(|query| {
        for entry in query.rtable() {
            access::check_entry(query, entry);
            if (entry.rtekind(), entry.relkind()) == (RTEKind::RTE_SUBQUERY, b'v')
                && let Some(rollup) = registry::find(entry.relid())
                && let Some(shape) = Shape::of(entry.expect_subquery()).filter(|it| it.branch.row_marks().is_empty())
                && let Some(function) = rows_function()
            {
                defer(&rollup, &shape, function);
            }
        }
    });
}

fn defer(rollup: &registry::Rollup, shape: &Shape, function: Oid) {
    // Without a stored table, all buckets are live for as long as the plan lasts.
    let stored = if access::is_restricted(rollup.view) {
        remove_rows(shape.stored);
        Oid::INVALID
    } else {
        rollup.stored
    };
    // A rollup below this one must lose its hidden table before the permissions are copied.
    defer_queries(shape.live.expect_subquery());
    keep_permissions(shape.branch, shape.live.expect_subquery());
    let constant = |relation: Oid| node::bigint(relation.to_u32().into());
    // SAFETY: all three functions expect this additional argument, and the last one returns the rows of the query.
    unsafe {
        for call in [shape.in_buckets, shape.live_buckets].map(Tree::as_ptr) {
            (*call).args = pg_sys::lappend((*call).args, constant(stored).cast());
        }
        let call = node::call(function.to_u32(), pg_sys::RECORDOID, &[constant(rollup.view)]);
        replace_with_call(&mut *shape.live.as_ptr(), call.cast());
    }
}

/// Replaces a subquery with one that has the same columns and reads nothing.
fn remove_rows(entry: Tree<RangeTblEntry>) {
    let build = entry.builder();
    let targets = entry.expect_subquery().target_list().iter().filter(|it| !it.resjunk());
    let nulls = build.list(targets.map(|target| {
        let old = target.expr();
        build.target(
            build.null(old.type_oid(), old.typmod(), old.collation()),
            target.resno(),
            &target.resname().unwrap_or_default(),
        )
    }));
    let empty = node::make::<Query>();
    // SAFETY: the new query has the columns of the one that it replaces.
    unsafe {
        ((*empty).commandType, (*empty).targetList) = (pg_sys::CmdType::CMD_SELECT, nulls.as_ptr());
        (*empty).jointree = pg_sys::makeFromExpr(null_mut(), build.boolean(false).as_ptr());
        (*entry.as_ptr()).subquery = empty;
    }
}

/// Gives `branch` an unused entry for each relation of `removed`, so that the plan still locks it and checks its privileges.
fn keep_permissions<'a>(branch: Tree<'a, Query>, removed: Tree<'a, Query>) {
    let branch = branch.as_ptr();
    removed.for_each_query(|query| {
        for old in query.rtable() {
            let Some(access) = query.permissions_of(old) else { continue };
            let new = node::make::<RangeTblEntry>();
            // SAFETY: the entry is new, and appending leaves the positions of the others unchanged.
            unsafe {
                (*branch).rteperminfos = pg_sys::lappend((*branch).rteperminfos, access.as_ptr().cast());
                // The later steps of the planner hook leave the entry of a view alone.
                ((*new).rtekind, (*new).relkind) = (RTEKind::RTE_RELATION, b'v' as _);
                ((*new).relid, (*new).rellockmode, (*new).eref) = (old.relid(), old.rellockmode(), or_null(old.eref()));
                (*new).perminfoindex = (*(*branch).rteperminfos).length as u32;
                (*branch).rtable = pg_sys::lappend((*branch).rtable, new.cast());
            }
        }
    });
}

unsafe fn replace_with_call(entry: &mut RangeTblEntry, call: *mut FuncExpr) {
    // SAFETY: the entry has a subquery, and a name for each of its output columns.
    unsafe {
        let targets = node::members::<pg_sys::TargetEntry>((*entry.subquery).targetList);
        let columns = || targets.iter().filter(|it| !(***it).resjunk).map(|it| (**it).expr.cast::<Node>());
        let function = node::make::<pg_sys::RangeTblFunction>();
        ((*call).funcretset, (*function).funcexpr) = (true, call.cast());
        ((*function).funccolcount, (*function).funccolnames) = (columns().count() as i32, (*entry.eref).colnames);
        (*function).funccoltypes = node::oid_list(columns().map(|it| pg_sys::exprType(it)));
        (*function).funccoltypmods = node::int_list(columns().map(|it| pg_sys::exprTypmod(it)));
        (*function).funccolcollations = node::oid_list(columns().map(|it| pg_sys::exprCollation(it)));
        (entry.rtekind, entry.subquery, entry.functions) = (RTEKind::RTE_FUNCTION, null_mut(), node::list([function]));
    }
}

/// Returns the rollup whose live buckets a scan computes.
pub fn scanned_rollup(scan: Tree<pg_sys::FunctionScan>) -> Option<Oid> {
    let [function] = scan.functions().exactly()?;
    let call = function.funcexpr().downcast::<FuncExpr>()?;
    let view = call.args().first()?.downcast::<pg_sys::Const>()?;
    (Some(call.funcid()) == rows_function()).then(|| (view.constvalue().value() as u32).into())
}

/// Appends the live buckets to such a call, and then the text and the operand of each comparison. The scan still tests them.
#[pg_guard]
pub extern "C-unwind" fn pass_conditions(rel: Tree<pg_sys::RelOptInfo>, entry: Tree<RangeTblEntry>) {
    let Some([function]) = entry.functions().exactly() else { return };
    let Some(call) = function.funcexpr().downcast::<FuncExpr>() else { return };
    let mut arguments = call.args().to_vec();
    if function.funccolnames().is_empty() || arguments.len() != 1 || Some(call.funcid()) != rows_function() {
        return;
    }
    let restrictions = rel.baserestrictinfo();
    let clauses = || restrictions.iter().map(|it| it.clause());
    let live_buckets = clauses().find_map(|clause| {
        let test = clause.downcast::<FuncExpr>()?;
        let [_, buckets, _] = test.args().exactly()?;
        definition::is_in_buckets(test.funcid()).then_some(buckets)
    });
    let Some(buckets) = live_buckets else { return };
    arguments.push(buckets.copy());
    let build = call.builder();
    for clause in clauses().take(CONDITIONS_MAX).map(Tree::copy) {
        let Some(comparison) = Comparison::of(clause) else { continue };
        let operand = comparison.operand();
        comparison.set_operand(build.null(operand.type_oid(), -1, operand.collation()));
        arguments.extend([build.text(&Tree::serialize(Some(clause))), operand]);
    }
    // SAFETY: the function expects these additional arguments.
    unsafe { (*call.as_ptr()).args = build.list(arguments).as_ptr() };
}
