//! CREATE INDEX on a real table, before PostgreSQL runs it. Its build sees only the heap part, so the cold rows are
//! [checked](super::lake_changes::cold_constraints) and [indexed](super::lake_changes::indexes) afterward.

use pgrx::pg_sys;

use super::{affected_tables, plan::Plan};
use crate::{mesh, pg::xact};

pub fn prepare(plan: &mut Plan) {
    let index = plan.utility().expect_kind::<pg_sys::IndexStmt>();
    affected_tables::settle_bulk_writes(index.relation());
    if index.unique()
        && index.concurrent()
        && let Some(name) = index.relation()
        && affected_tables::owned(Some(name)).is_some()
        && !can_build_concurrently()
    {
        pgrx::notice!("coldfront: writes to {} wait until the unique index is complete", name.relname());
        plan.edit::<pg_sys::IndexStmt>().set_concurrent(false);
    }
}

/// A concurrent build cannot wait for the writers on other servers. PostgreSQL would reject it in a transaction block or a
/// function, where earlier releases have accepted it.
fn can_build_concurrently() -> bool {
    // SAFETY: the function only reads the state of the transaction.
    let is_in_block =
        unsafe { pg_sys::IsInTransactionBlock(xact::is_running(pg_sys::CommandTag::CMDTAG_CREATE_INDEX)) };
    !is_in_block && !mesh::is_member()
}
