//! Decides whether logical decoding needs the changes of a table, which must then go through its heap part.
//!
//! A new slot waits for the transactions that have an ID, and its snapshot includes their rows. A write that gets its ID
//! before it looks for slots can therefore ignore later ones. Any other write looks again when its statement ends and, if
//! it still has no ID, at COMMIT.

use std::cell::RefCell;

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use super::write::{BulkWrite, Phase};
use crate::{
    catalog::embedded,
    error::{Error, Result},
    pg::{catalog, inval, replication, xact},
    txn::row_sender::ModifyKind,
};

/// A write that has bypassed the heap part, and for which a new slot would not wait.
struct Unawaited {
    table: pg_sys::Oid,
    kind: ModifyKind,
    relation: String,
    subxact: u32,
}

thread_local! {
    static UNAWAITED: RefCell<Vec<Unawaited>> = const { RefCell::new(Vec::new()) };
}

/// Whether a publication or a slot expects the changes of a table, which the caller has locked.
pub fn exist(table: pg_sys::Oid) -> bool {
    exist_for(table, ModifyKind::Update)
}

fn exist_for(table: pg_sys::Oid, kind: ModifyKind) -> bool {
    is_published(table, kind) || replication::may_have_slot_for_all_tables()
}

/// Any published action counts for an insert or an update, because a row that moves between partitions is sent as other
/// actions than its statement's. A publication without deletions lets retention remove whole files.
fn is_published(table: pg_sys::Oid, kind: ModifyKind) -> bool {
    // A publication is created without a lock that a writer would notice.
    inval::accept();
    let actions = catalog::with_relation(table, pg_sys::NoLock, replication::published_actions);
    actions.deletes || (kind != ModifyKind::Delete && actions.inserts_or_updates)
}

/// Whether a write that is about to change rows may bypass the heap part.
pub fn permit_bypass(table: pg_sys::Oid, kind: ModifyKind, is_on_path_lake: bool) -> bool {
    if replication::is_logical() && !is_on_path_lake {
        xact::current_id();
    }
    !exist_for(table, kind)
}

/// Serves the consumers that have appeared during the statement of a write, which is about to be completed.
pub(super) fn end_statement(write: &BulkWrite, relation: &str) -> Result<()> {
    if !replication::is_logical() || write.rows.get() == 0 {
        return Ok(());
    }
    let table = write.heap_part;
    let is_needed = if write.is_on_path_lake { exist_for(table, write.kind) } else { is_published(table, write.kind) };
    if is_needed {
        // The write has kept neither the old versions of rows nor the rows of files.
        let is_applied = write.settled.get().is_some_and(|settled| settled.applied_by.is_some());
        if write.kind != ModifyKind::Insert || write.is_referenced.get() || is_applied {
            return Err(missed(relation));
        }
        write.phase.set(Phase::Local);
    } else if !xact::has_id()
        && UNAWAITED.with_borrow(|all| all.iter().all(|other| (other.table, other.kind) != (table, write.kind)))
    {
        let unawaited = Unawaited { table, kind: write.kind, relation: relation.into(), subxact: write.subxact };
        UNAWAITED.with_borrow_mut(|all| all.push(unawaited));
    }
    Ok(())
}

/// Fails if a consumer has appeared that did not wait for a write of this transaction.
pub fn verify() -> Result<()> {
    let writes: Vec<_> = UNAWAITED
        .with_borrow(|all| all.iter().map(|write| (write.table, write.kind, write.relation.clone())).collect());
    // Only a REST catalog can commit without an ID. Taking it first makes later slots wait.
    if !writes.is_empty() && embedded::is_used() {
        xact::current_id();
    }
    match writes.into_iter().find(|(table, kind, _)| catalog::relation_kind(*table) != 0 && exist_for(*table, *kind)) {
        Some((.., relation)) => Err(missed(&relation)),
        None => Ok(()),
    }
}

/// Runs before a statement that can publish a table, so that COMMIT does not take it for the work of another transaction.
pub fn before_publishing() -> Result<()> {
    if UNAWAITED.with_borrow(Vec::is_empty) {
        return Ok(());
    }
    xact::current_id();
    verify().map(|()| forget_from(0))
}

/// Forgets the writes of an aborted subtransaction and its children. Zero stands for the whole transaction.
pub(super) fn forget_from(subxact: u32) {
    UNAWAITED.with_borrow_mut(|all| all.retain(|write| write.subxact < subxact));
}

fn missed(relation: &str) -> Error {
    Error::refused(
        sqlstate::SERIALIZATION_FAILURE,
        format!(
            "coldfront: a publication or replication slot that was created concurrently would miss changes of {relation}"
        ),
        "Retry the transaction.",
    )
}
