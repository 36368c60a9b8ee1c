//! Keeps the extension's privileged DDL from evaluating a user's expressions.
//!
//! Most of these statements evaluate nothing, but PostgreSQL can fold the key of a partitioned table, the expressions of an
//! index or the constraints of a domain in almost any of them. The rest of such a statement runs as the owner.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, Oid, ffi::pg_guard_ffi_boundary},
};

use super::{confinement, syntax};
use crate::pg::{catalog, gate, switch, tree::Tree};

/// Runs `execute`, which executes a utility statement. An error leaves this function by a long jump.
///
/// # Safety
/// A long jump out of `execute` or out of this function skips no Rust destructor.
pub unsafe fn run(statement: Tree, execute: impl FnOnce() + Copy) {
    let owner = if switch::may_be_privileged() { owner_of(statement) } else { Oid::INVALID };
    if owner == Oid::INVALID {
        return execute();
    }
    // SAFETY: the inner boundary turns an error into a panic, which restores the user, and the outer one turns it back.
    unsafe { pgrx::pgrx_extern_c_guard(|| switch::until_evaluation(owner, || pg_guard_ffi_boundary(execute))) }
}

/// Returns the role whose expressions a statement could evaluate, or an invalid OID unless it is privileged DDL.
#[pg_guard]
extern "C-unwind" fn owner_of(statement: Tree) -> Oid {
    // SAFETY: the function accepts any node.
    let is_ddl = unsafe { pg_sys::GetCommandLogLevel(statement.as_ptr()) } == pg_sys::LogStmtLevel::LOGSTMT_DDL;
    let is_maintenance = matches!(statement.tag(), Tag::T_TruncateStmt | Tag::T_ReindexStmt | Tag::T_VacuumStmt);
    // The query of CREATE TABLE AS is checked like any other.
    if !(is_ddl || is_maintenance) || statement.is::<pg_sys::CreateTableAsStmt>() || !switch::is_privileged() {
        return Oid::INVALID;
    }
    let owners = names(statement).into_iter().map(|name| catalog::owner(syntax::resolve(name)));
    gate::common_role(owners.chain(confinement::role())).unwrap_or_else(switch::current_user)
}

/// Returns the existing relations whose definitions a statement works with.
fn names(statement: Tree<'_>) -> Vec<Tree<'_, pg_sys::RangeVar>> {
    if let Some(create) = statement.downcast::<pg_sys::CreateStmt>() {
        let models = create.table_elts().iter().filter_map(Tree::downcast::<pg_sys::TableLikeClause>);
        models.map(|like| like.relation()).chain(create.inh_relations()).collect()
    } else if let Some(truncate) = statement.downcast::<pg_sys::TruncateStmt>() {
        truncate.relations().iter().collect()
    } else {
        let altered = statement.downcast::<pg_sys::AlterTableStmt>().and_then(|it| it.relation());
        let indexed = statement.downcast::<pg_sys::IndexStmt>().and_then(|it| it.relation());
        let triggered = statement.downcast::<pg_sys::CreateTrigStmt>().and_then(|it| it.relation());
        altered.into_iter().chain(indexed).chain(triggered).collect()
    }
}
