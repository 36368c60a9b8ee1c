//! Takes locks early for EXECUTE and COPY of a query. Unlike other statements, these take their snapshot before they
//! lock their tables. If one then waited for a cutover, its snapshot would match neither tier. Tiered tables are
//! therefore locked here, and the statement gets a new snapshot.

use pgrx::pg_sys;

use super::syntax;
use crate::{
    catalog::tier_tree,
    pg::{locks, tree::Tree, xact},
    tier,
};

/// Locks the partitioned tables that the statement will read, and pushes a new active snapshot if one is tiered. Returns
/// whether it did, in which case the caller must pop the snapshot after the statement.
pub fn lock_first(statement: Tree) -> bool {
    if xact::uses_transaction_snapshot() {
        return false;
    }
    let tables: Vec<_> = read_by(statement).into_iter().flat_map(tier::tables_beneath).collect();
    tables.iter().copied().for_each(locks::relation_to_read);
    let has_tiers = tables.into_iter().any(|table| tier_tree::tiers(table).is_some());
    if has_tiers {
        // SAFETY: a transaction is in progress, and `PushActiveSnapshot` copies a static snapshot.
        unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
    }
    has_tiers
}

/// Lists the relations that an EXECUTE or COPY reads, even inside EXPLAIN or CREATE TABLE AS. The list is empty for
/// other statements.
fn read_by(statement: Tree) -> Vec<pg_sys::Oid> {
    let query = match statement.downcast::<pg_sys::ExplainStmt>() {
        Some(explain) => Some(explain.query()),
        None => statement.downcast::<pg_sys::CreateTableAsStmt>().map(|stmt| stmt.query()),
    };
    if let Some(query) = query.and_then(|query| query.downcast::<pg_sys::Query>()) {
        return query.utility_stmt().map(read_by).unwrap_or_default();
    }
    if let Some(execute) = statement.downcast::<pg_sys::ExecuteStmt>() {
        return read_by_prepared(execute.name());
    }
    if let Some(copy) = statement.downcast::<pg_sys::CopyStmt>() {
        return syntax::range_vars(copy.query()).into_iter().map(syntax::resolve).collect();
    }
    Vec::new()
}

/// Lists the relations, including views, that a prepared statement depends on, if the statement exists.
fn read_by_prepared(name: &std::ffi::CStr) -> Vec<pg_sys::Oid> {
    // SAFETY: `name` is a C string, and `relationOids` is an OID list owned by the prepared statement.
    unsafe {
        let Some(prepared) = pg_sys::FetchPreparedStatement(name.as_ptr(), false).as_ref() else { return Vec::new() };
        pgrx::PgList::<pg_sys::Oid>::from_pg((*prepared.plansource).relationOids).iter_oid().collect()
    }
}
