//! Replaces the query in a rollup's view with a call of `_rollup_rows()`, which plans it when its buckets are known.
//!
//! Without this step, the view is correct, or fails if its stored rows are hidden.
//! The calls get more arguments than their functions declare, so no SQL can imitate them.

use std::ptr::null_mut;

use pgrx::{
    IntoDatum, pg_guard,
    pg_sys::{self, FuncExpr, Node, Oid, Query, RTEKind, RangeTblEntry},
};

use super::{
    access,
    conditions::Comparison,
    definition::{self, Shape},
    registry,
};
use crate::pg::{
    catalog,
    node::{self, Step},
};

/// A function has at most 100 arguments.
const CONDITIONS_MAX: usize = 32;

fn rows_function() -> Option<Oid> {
    catalog::extension_function(c"_rollup_rows", &[])
}

/// Whether the body of a function has to be inlined for [`defer_queries`].
#[pg_guard]
pub unsafe extern "C-unwind" fn reads_rollup(body: *mut Query) -> bool {
    // SAFETY: the tree is valid, and the cast follows a check of the tag.
    unsafe {
        node::walk(body.cast(), &mut |found, _| match node::cast::<Query>(found) {
            Some(query) if Shape::of(query).is_some() => Step::Found,
            _ => Step::Into,
        })
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn defer_queries(statement: *mut Query) {
    // SAFETY: the planner owns the tree, and the cast follows a check of the tag.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| {
            let Some(query) = node::cast::<Query>(found) else { return Step::Into };
            for entry in node::members::<RangeTblEntry>((*query).rtable).into_iter().map(|entry| &mut *entry) {
                access::check_entry(query, entry);
                if (entry.rtekind, entry.relkind as u8) == (RTEKind::RTE_SUBQUERY, b'v')
                    && let Some(rollup) = registry::find(entry.relid)
                    && let Some(shape) = Shape::of(entry.subquery).filter(|it| (*it.branch).rowMarks.is_null())
                    && let Some(function) = rows_function()
                {
                    // Without a stored table, all buckets are live for as long as the plan lasts.
                    let stored = if access::is_restricted(rollup.view) {
                        (*shape.stored).subquery = without_rows((*shape.stored).subquery);
                        Oid::INVALID
                    } else {
                        rollup.stored
                    };
                    let constant = |relation: Oid| node::bigint(relation.to_u32().into());
                    for call in [shape.in_buckets, shape.live_buckets] {
                        (*call).args = pg_sys::lappend((*call).args, constant(stored).cast());
                    }
                    // A rollup below this one must lose its hidden table before the permissions are copied.
                    defer_queries((*shape.live).subquery);
                    keep_permissions(shape.branch, (*shape.live).subquery);
                    let call = node::call(function.to_u32(), pg_sys::RECORDOID, &[constant(rollup.view)]);
                    replace_with_call(&mut *shape.live, call.cast());
                }
            }
            Step::Into
        });
    }
}

/// Returns a query with the same columns that reads nothing.
unsafe fn without_rows(query: *mut Query) -> *mut Query {
    // SAFETY: the query is valid, and all nodes of the result are new.
    unsafe {
        let targets = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let nulls = targets.into_iter().map(|it| &*it).filter(|it| !it.resjunk).map(|target| {
            let old = target.expr.cast::<Node>();
            let null =
                pg_sys::makeNullConst(pg_sys::exprType(old), pg_sys::exprTypmod(old), pg_sys::exprCollation(old));
            pg_sys::makeTargetEntry(null.cast(), target.resno, target.resname, false)
        });
        let empty = node::make::<Query>();
        ((*empty).commandType, (*empty).targetList) = (pg_sys::CmdType::CMD_SELECT, node::list(nulls));
        (*empty).jointree = pg_sys::makeFromExpr(null_mut(), pg_sys::makeBoolConst(false, false));
        empty
    }
}

/// Gives `branch` an unused entry for each relation of `removed`, so that the plan still locks it and checks its privileges.
unsafe fn keep_permissions(branch: *mut Query, removed: *mut Query) {
    // SAFETY: both trees are valid, and the entries are new.
    unsafe {
        node::walk(removed.cast(), &mut |found, _| {
            let Some(query) = node::cast::<Query>(found) else { return Step::Into };
            for old in
                node::members::<RangeTblEntry>((*query).rtable).into_iter().filter(|it| (**it).perminfoindex != 0)
            {
                let access = pg_sys::getRTEPermissionInfo((*query).rteperminfos, old);
                (*branch).rteperminfos = pg_sys::lappend((*branch).rteperminfos, access.cast());
                let new = node::make::<RangeTblEntry>();
                // The later steps of the planner hook leave the entry of a view alone.
                ((*new).rtekind, (*new).relkind) = (RTEKind::RTE_RELATION, b'v' as _);
                ((*new).relid, (*new).rellockmode, (*new).eref) = ((*old).relid, (*old).rellockmode, (*old).eref);
                (*new).perminfoindex = (*(*branch).rteperminfos).length as u32;
                (*branch).rtable = pg_sys::lappend((*branch).rtable, new.cast());
            }
            Step::Into
        });
    }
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
///
/// # Safety
/// The plan is valid.
pub unsafe fn scanned_rollup(scan: *mut pg_sys::FunctionScan) -> Option<Oid> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let [function] = node::members::<pg_sys::RangeTblFunction>((*scan).functions)[..] else { return None };
        let call = node::cast::<FuncExpr>((*function).funcexpr)?;
        let view = node::cast::<pg_sys::Const>(*node::members::<Node>((*call).args).first()?)?;
        (Some((*call).funcid) == rows_function()).then(|| ((*view).constvalue.value() as u32).into())
    }
}

/// Appends the live buckets to such a call, and then the text and the operand of each comparison. The scan still tests them.
#[pg_guard]
pub unsafe extern "C-unwind" fn pass_conditions(rel: *mut pg_sys::RelOptInfo, entry: *mut RangeTblEntry) {
    // SAFETY: the planner owns the function entry and its call. Each cast follows a check of the tag.
    unsafe {
        let [function] = node::members::<pg_sys::RangeTblFunction>((*entry).functions)[..] else { return };
        let Some(call) = node::cast::<FuncExpr>((*function).funcexpr) else { return };
        let mut arguments = node::members::<Node>((*call).args);
        if (*function).funccolnames.is_null() || arguments.len() != 1 || Some((*call).funcid) != rows_function() {
            return;
        }
        let restrictions = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
        let clauses = || restrictions.iter().map(|it| (**it).clause.cast::<Node>());
        let live_buckets = |clause| {
            let test = node::cast::<FuncExpr>(clause)?;
            let [_, buckets, _] = node::members::<Node>((*test).args)[..] else { return None };
            definition::is_in_buckets((*test).funcid).then_some(buckets)
        };
        let Some(buckets) = clauses().find_map(live_buckets) else { return };
        arguments.push(node::copy(buckets));
        for clause in clauses().take(CONDITIONS_MAX).map(|clause| node::copy(clause)) {
            let Some(Comparison { operand, .. }) = Comparison::of(clause) else { continue };
            let empty = pg_sys::makeNullConst(pg_sys::exprType(*operand), -1, pg_sys::exprCollation(*operand));
            let operand = operand.replace(empty.cast());
            let text = catalog::text(pg_sys::nodeToString(clause.cast())).into_datum().expect("a text is not NULL");
            let text = pg_sys::makeConst(pg_sys::TEXTOID, -1, pg_sys::DEFAULT_COLLATION_OID, -1, text, false, false);
            arguments.extend([text.cast(), operand]);
        }
        (*call).args = node::list(arguments);
    }
}
