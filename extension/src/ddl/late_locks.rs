//! EXECUTE and COPY of a query: PostgreSQL takes their snapshot before the locks of what they read, while all other
//! statements lock first. A snapshot from before a cutover that the statement then waited for would fit neither tier. So a
//! tiered relation is locked here, and the statement gets a snapshot from afterwards.

use pgrx::pg_sys;

use crate::{
    pg::{catalog, locks, node, xact},
    tier::Tiered,
};

/// Locks the tiered relations that the statement will read, and makes a snapshot from afterwards the active one; whether
/// it did. The caller takes that snapshot off the stack once the statement ran.
///
/// # Safety
/// `statement` is a utility statement that is about to run, with the snapshot it was given active.
pub unsafe fn lock_first(statement: *mut pg_sys::Node) -> bool {
    if xact::uses_transaction_snapshot() {
        return false;
    }
    // SAFETY: the caller's promise.
    let tiered: Vec<_> = unsafe { read_by(statement) }.into_iter().filter_map(tiered).collect();
    for relation in &tiered {
        locks::relation_to_read(*relation);
    }
    if !tiered.is_empty() {
        // SAFETY: inside a transaction; the stack copies a snapshot that is not its own.
        unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
    }
    !tiered.is_empty()
}

/// The tiered relation that a relation is, or is a view of.
fn tiered(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    if catalog::relation_kind(relation) != b'v' {
        return None;
    }
    Tiered::of_view(relation).or_else(|| Tiered::beneath_view(relation)).map(|tiered| tiered.view)
}

/// Relations that an EXECUTE or a COPY names, also inside EXPLAIN and CREATE TABLE AS; none of other statements, or of null.
unsafe fn read_by(statement: *mut pg_sys::Node) -> Vec<pg_sys::Oid> {
    use pg_sys::NodeTag::{T_CopyStmt, T_CreateTableAsStmt, T_ExecuteStmt, T_ExplainStmt, T_Query};
    // SAFETY: tags are checked before the casts; EXPLAIN and CREATE TABLE AS hold an analysed query.
    unsafe {
        let query = match node::cast::<pg_sys::ExplainStmt, _>(statement, T_ExplainStmt) {
            Some(explain) => Some((*explain).query),
            None => {
                node::cast::<pg_sys::CreateTableAsStmt, _>(statement, T_CreateTableAsStmt).map(|stmt| (*stmt).query)
            }
        };
        if let Some(query) = query.and_then(|query| node::cast::<pg_sys::Query, _>(query, T_Query)) {
            return read_by((*query).utilityStmt);
        }
        if let Some(execute) = node::cast::<pg_sys::ExecuteStmt, _>(statement, T_ExecuteStmt) {
            return read_by_prepared((*execute).name);
        }
        if let Some(copy) = node::cast::<pg_sys::CopyStmt, _>(statement, T_CopyStmt) {
            return node::range_vars((*copy).query).into_iter().map(|range| catalog::resolve(range)).collect();
        }
        Vec::new()
    }
}

/// Relations of a prepared statement, views among them; none if there is no such statement.
unsafe fn read_by_prepared(name: *const std::ffi::c_char) -> Vec<pg_sys::Oid> {
    // SAFETY: a valid name; the list holds OIDs and belongs to the statement.
    unsafe {
        let Some(prepared) = pg_sys::FetchPreparedStatement(name, false).as_ref() else { return Vec::new() };
        pgrx::PgList::<pg_sys::Oid>::from_pg((*prepared.plansource).relationOids).iter_oid().collect()
    }
}
