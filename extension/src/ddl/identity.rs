//! OVERRIDING USER VALUE for views, whose identity columns are serial columns to PostgreSQL (`sql/table/identity.sql`).

use pgrx::{
    pg_guard,
    pg_sys::{self, OverridingKind::OVERRIDING_USER_VALUE},
};

use crate::{
    catalog::real_tables,
    pg::{
        catalog,
        handles::OpenRel,
        tree::{List, Tree},
    },
};

/// The comment that marks the sequence of an identity column.
const MARK: &str = "Numbers an identity column.";

/// Replaces the values supplied for identity columns with their defaults if the statement has OVERRIDING USER VALUE.
pub fn override_user_values(query: Tree<pg_sys::Query>) {
    if query.overriding() == OVERRIDING_USER_VALUE || query.has_modifying_cte() || !query.merge_action_list().is_empty()
    {
        in_statement(query);
    }
}

#[pg_guard]
extern "C-unwind" fn in_statement(query: Tree<pg_sys::Query>) {
    for item in query.cte_list() {
        override_user_values(item.ctequery().expect_kind());
    }
    if query.overriding() == OVERRIDING_USER_VALUE {
        in_targets(query, query.target_list());
    }
    for action in query.merge_action_list() {
        if action.overriding() == OVERRIDING_USER_VALUE {
            in_targets(query, action.target_list());
        }
    }
}

fn in_targets(query: Tree<pg_sys::Query>, targets: List<pg_sys::TargetEntry>) {
    let table = query.entry(query.result_relation()).relid();
    if !real_tables::is_base_table(table) {
        return;
    }
    let relation = OpenRel::table(table, pg_sys::NoLock);
    for target in targets.iter().filter(|target| !target.resjunk()) {
        // SAFETY: the rewriter has numbered the targets by the attributes of the result relation.
        let default =
            unsafe { Tree::optional(pg_sys::build_column_default(relation.get().as_ptr(), target.resno().into())) };
        let Some(default) = default.filter(|default| sequence_of(*default).is_some_and(is_identity)) else { continue };
        // A DEFAULT in a VALUES list with several rows would use up a second number.
        if let Some(given) = target.expr().downcast::<pg_sys::Var>() {
            for row in query.entry(given.varno()).values_lists().iter().filter_map(|row| row?.as_list()) {
                let null = query.builder().null(given.vartype(), given.vartypmod(), given.varcollid());
                // SAFETY: each row has this column, and the constant has its type.
                unsafe {
                    (*(*row.as_ptr()).elements.add(given.varattno() as usize - 1)).ptr_value = null.as_ptr().cast()
                };
            }
        }
        // SAFETY: the default has the type of its column.
        unsafe { (*target.as_ptr()).expr = default.as_ptr().cast() };
    }
}

/// The sequence of a default that is a call of `nextval`.
fn sequence_of(default: Tree) -> Option<pg_sys::Oid> {
    // SAFETY: the function returns a part of the expression.
    let bare = unsafe { Tree::new(pg_sys::strip_implicit_coercions(default.as_ptr())) };
    let call = bare.downcast::<pg_sys::FuncExpr>().filter(|call| call.funcid().to_u32() == pg_sys::F_NEXTVAL)?;
    let argument = call.args().at(0).downcast::<pg_sys::Const>()?;
    Some((argument.constvalue().value() as u32).into())
}

fn is_identity(sequence: pg_sys::Oid) -> bool {
    catalog::comment(sequence) == MARK
}
