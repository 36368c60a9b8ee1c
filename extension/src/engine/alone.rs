//! Whether the engine can answer queries of a relation by itself, from its files and what it is sent with the query.
//!
//! It is asked while a statement is planned. A cached plan may not outlive the answer: whoever changes it calls
//! [`crate::pg::planner::forget_plans`].

use coldfront_core::ident::TableRef;

use super::session;

/// Whether this transaction's queries of a cold table may go to the engine whole. Rows that wait in PostgreSQL for the lake
/// travel with the query ([`crate::delta::Overlay`]). What the transaction has written to files itself is read scan by scan:
/// the engine leaves out files by partition values that it misreads in files of its own transaction, also for the keys of a
/// join.
pub fn can_push_down(table: &TableRef) -> bool {
    session::with(|s| s.txn.changes_of(table) == 0)
}
