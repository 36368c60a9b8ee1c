//! Makes the identity columns of views behave as such, although they are serial columns to PostgreSQL
//! (`sql/table/identity.sql`). They obey OVERRIDING USER VALUE, and a writer needs no privilege on their sequences.

use std::ffi::c_char;

use pgrx::{
    pg_guard,
    pg_sys::{self, OverridingKind::OVERRIDING_USER_VALUE},
};

use crate::{
    catalog::real_tables,
    pg::{
        catalog,
        handles::{OpenRel, Rel},
        node,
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

/// Replaces the calls of `nextval` in the defaults that a statement writes to identity columns.
pub fn skip_sequence_privileges(query: Tree<pg_sys::Query>) {
    let writes_base_table = query.result_relation() != 0
        && query.command_type() != pg_sys::CmdType::CMD_DELETE
        && real_tables::is_base_table(query.entry(query.result_relation()).relid());
    if writes_base_table {
        in_defaults(query);
    }
    if query.has_modifying_cte() {
        query.cte_list().iter().for_each(|item| skip_sequence_privileges(item.ctequery().expect_kind()));
    }
}

fn in_defaults(query: Tree<pg_sys::Query>) {
    let table = OpenRel::table(query.entry(query.result_relation()).relid(), pg_sys::NoLock);
    let actions = query.merge_action_list().iter().map(|action| action.target_list());
    let targets = [query.target_list()].into_iter().chain(actions).flatten();
    for target in targets.filter(|target| !target.resjunk()) {
        let Some((default, unchecked)) = default_of(table.get(), target.resno()) else { continue };
        let replace = |place: &mut *mut pg_sys::Node| {
            // SAFETY: the place has an expression of the statement.
            if unsafe { Tree::new(*place) }.equals(default) {
                *place = unchecked.copy().as_ptr();
            }
        };
        // SAFETY: the replacement has the type of the default, and each row of a VALUES list has all its columns.
        unsafe {
            replace(&mut *(&raw mut (*target.as_ptr()).expr).cast());
            if let Some(given) = target.expr().downcast::<pg_sys::Var>() {
                for row in query.entry(given.varno()).values_lists().iter().filter_map(|row| row?.as_list()) {
                    replace(&mut *(*row.as_ptr()).elements.add(given.varattno() as usize - 1).cast());
                }
            }
        }
    }
}

/// Runs `begin`, which prepares a COPY into a base table, while its identity columns have defaults that need no privilege.
/// COPY offers no way to change its expressions afterward.
pub fn with_unchecked_defaults<T>(table: Rel<'_>, begin: impl FnOnce() -> T) -> T {
    struct Restore(pg_sys::TupleDesc, Vec<(*mut pg_sys::AttrDefault, *mut c_char)>);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: the reference count has kept the descriptor and its defaults.
            unsafe {
                self.1.iter().for_each(|(default, text)| (**default).adbin = *text);
                (*self.0).tdrefcount -= 1;
            }
        }
    }
    let descriptor = table.descriptor().as_ptr();
    // SAFETY: the relation cache does not free a descriptor with a reference, and the guard restores its texts. They are
    // all composed before the first is replaced.
    unsafe {
        (*descriptor).tdrefcount += 1;
        let mut restore = Restore(descriptor, Vec::new());
        let defaults = (*descriptor)
            .constr
            .as_ref()
            .into_iter()
            .flat_map(|all| (0..all.num_defval).map(|at| all.defval.add(at.into())));
        let text_of = |default: *mut pg_sys::AttrDefault| {
            default_of(table, (*default).adnum)
                .map(|(_, unchecked)| (default, pg_sys::nodeToString(unchecked.as_ptr().cast())))
        };
        for (default, text) in defaults.filter_map(text_of).collect::<Vec<_>>() {
            restore.1.push((default, std::mem::replace(&mut (*default).adbin, text)));
        }
        begin()
    }
}

/// Returns the default of an identity column, and the expression that PostgreSQL would have in its place.
fn default_of(table: Rel<'_>, column: i16) -> Option<(Tree<'_>, Tree<'_>)> {
    // SAFETY: the table has this column, and the new node has the type of its default.
    unsafe {
        let default = Tree::optional(pg_sys::build_column_default(table.as_ptr(), column.into()))?;
        let is_own = |sequence: &pg_sys::Oid| catalog::owner(*sequence) == table.class().relowner;
        let is_integer = [pg_sys::INT2OID, pg_sys::INT4OID, pg_sys::INT8OID].contains(&default.type_oid());
        let sequence =
            sequence_of(default).filter(|sequence| is_integer && is_own(sequence) && is_identity(*sequence))?;
        let next = node::make::<pg_sys::NextValueExpr>();
        ((*next).seqid, (*next).typeId) = (sequence, default.type_oid());
        Some((default, Tree::new(next.cast())))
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
