//! Statement triggers on a decoupled table. PostgreSQL accepts them on its view, but fires them only for events that an
//! INSTEAD OF trigger handles.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use super::views::registered;
use crate::{
    error::Error,
    pg::{config, handles::OpenRel, privilege, tree::Tree},
};

/// Refuses a statement trigger that would not fire.
pub fn refuse_inert(trigger: Tree<pg_sys::CreateTrigStmt>) {
    let Some(entry) = registered(trigger.relation()).filter(|_| !trigger.row()) else { return };
    privilege::require(entry.view(), pg_sys::ACL_TRIGGER);
    let handled = OpenRel::open(entry.view(), pg_sys::ShareRowExclusiveLock).get().instead_events();
    if trigger.events() as u32 & !handled == 0 {
        return;
    }
    let table = entry.relation();
    // Earlier releases accepted such triggers, and their dumps must restore. pg_dump turns check_function_bodies off.
    if !config::checks_function_bodies() {
        pgrx::warning!("coldfront: a statement trigger on {table} does not fire without an INSTEAD OF trigger");
        return;
    }
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot create a statement trigger on {table}, because it would not fire"),
        format!(
            "An administrator can create the trigger on the foreign table coldfront_cold.{}.",
            coldfront_core::quote::ident(&entry.foreign_name)
        ),
    )
    .raise();
}
