//! Takes locks early for EXECUTE and COPY of a query. Unlike other statements, these take their snapshot before they
//! lock their tables. If one then waited for a cutover, its snapshot would match neither tier. Tiered tables are
//! therefore locked here, and the statement gets a new snapshot.

use pgrx::pg_sys;

use crate::{
    catalog::tier_tree,
    pg::{catalog, locks, node, xact},
    tier,
};

/// Locks the partitioned tables that the statement will read, and pushes a new active snapshot if one is tiered. Returns
/// whether it did, in which case the caller must pop the snapshot after the statement.
///
/// # Safety
/// `statement` is a utility statement that is about to run, with the snapshot it was given active.
pub unsafe fn lock_first(statement: *mut pg_sys::Node) -> bool {
    if xact::uses_transaction_snapshot() {
        return false;
    }
    // SAFETY: `statement` is a valid utility statement.
    let tables: Vec<_> = unsafe { read_by(statement) }.into_iter().flat_map(tier::tables_beneath).collect();
    tables.iter().copied().for_each(locks::relation_to_read);
    let has_tiers = tables.into_iter().any(|table| tier_tree::tiers(table).is_some());
    if has_tiers {
        // SAFETY: a transaction is in progress, and `PushActiveSnapshot` copies a static snapshot.
        unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
    }
    has_tiers
}

/// Lists the relations that an EXECUTE or COPY reads, even inside EXPLAIN or CREATE TABLE AS. The list is empty for
/// other statements and for null.
unsafe fn read_by(statement: *mut pg_sys::Node) -> Vec<pg_sys::Oid> {
    // SAFETY: tags are checked before the casts; EXPLAIN and CREATE TABLE AS hold an analysed query.
    unsafe {
        let query = match node::cast::<pg_sys::ExplainStmt>(statement) {
            Some(explain) => Some((*explain).query),
            None => node::cast::<pg_sys::CreateTableAsStmt>(statement).map(|stmt| (*stmt).query),
        };
        if let Some(query) = query.and_then(|query| node::cast::<pg_sys::Query>(query)) {
            return read_by((*query).utilityStmt);
        }
        if let Some(execute) = node::cast::<pg_sys::ExecuteStmt>(statement) {
            return read_by_prepared((*execute).name);
        }
        if let Some(copy) = node::cast::<pg_sys::CopyStmt>(statement) {
            return node::range_vars((*copy).query).into_iter().map(|range| catalog::resolve(range)).collect();
        }
        Vec::new()
    }
}

/// Lists the relations, including views, that a prepared statement depends on, if the statement exists.
unsafe fn read_by_prepared(name: *const std::ffi::c_char) -> Vec<pg_sys::Oid> {
    // SAFETY: `name` is a C string, and `relationOids` is an OID list owned by the prepared statement.
    unsafe {
        let Some(prepared) = pg_sys::FetchPreparedStatement(name, false).as_ref() else { return Vec::new() };
        pgrx::PgList::<pg_sys::Oid>::from_pg((*prepared.plansource).relationOids).iter_oid().collect()
    }
}
