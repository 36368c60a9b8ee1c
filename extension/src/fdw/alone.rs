//! Whether the engine can answer queries of a relation by itself, from its files and what it is sent with the query.
//!
//! It is asked while a statement is planned. A cached plan may not outlive the answer: whoever changes it calls
//! [`forget_plans`].

#![allow(unsafe_code)]

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use crate::session;

/// Whether this transaction's queries of a cold table may go to the engine whole. Rows that wait in PostgreSQL for the lake
/// travel with the query ([`crate::delta::Overlay`]). What the transaction has written to files itself is read scan by scan:
/// the engine leaves out files by partition values that it misreads in files of its own transaction, also for the keys of a
/// join.
pub fn engine_answers_alone(table: &TableRef) -> bool {
    session::with(|s| s.txn.changes_of(table) == 0)
}

/// Makes this session plan its prepared statements again.
pub fn forget_plans() {
    // SAFETY: marks saved plans, and cannot fail.
    unsafe { pg_sys::ResetPlanCache() };
}
