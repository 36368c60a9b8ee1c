//! Transaction callbacks.
//!
//! Everything that can fail runs at PRE_COMMIT, because an error during COMMIT or ABORT would terminate the backend.
//!
//! The order within PRE_COMMIT matters too. A commit to a REST catalog may not be reversible, so it comes after the
//! checks. If one of them failed afterward, the client would get an error for changes that the lake had kept.

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::{lake, stable_names, table_changes},
    catalog_queries::current_catalogs,
    ddl::{
        guard::{rights, storage_exchange},
        lake_changes::{self, indexes},
        replication::spock,
    },
    delta::{self, bulk, commit_wait},
    dump::dump_catalogs,
    engine::{rowid, session, write},
    error::{OrRaise, Result},
    mesh,
    pg::{deadline::watch, floor, held_names, interrupts, locks, row::Moment, session_locks, simplified, switch},
    rollup,
    scan::verification,
    table,
    txn::{commit, drops, subxact},
    worker::unused,
};

#[pg_guard]
unsafe extern "C-unwind" fn on_xact_event(event: pg_sys::XactEvent::Type, _arg: *mut std::ffi::c_void) {
    match event {
        pg_sys::XactEvent::XACT_EVENT_PRE_COMMIT => {
            // The work has been written, and its commit needs little.
            floor::release();
            super::subscriber::prepare_worker();
            dump_catalogs::warn_at_connection();
            unused::before_commit();
            held_names::verify_latest();
            stable_names::before_commit().or_raise();
            spock::before_commit();
            storage_exchange::before_commit();
            settle_real_tables();
            indexes::before_commit();
            rollup::writes::before_commit().or_raise();
            table::serializable::before_commit();
            drops::prepare_with(pre_commit).or_raise()
        }
        pg_sys::XactEvent::XACT_EVENT_PRE_PREPARE => {
            session_locks::end_transaction();
            held_names::verify_latest();
            stable_names::before_prepare().or_raise();
            spock::before_commit();
            storage_exchange::before_commit();
            settle_real_tables();
            table::serializable::before_commit();
            rollup::pending::flush(true);
            commit::pre_prepare().and_then(|()| bulk::materialize_all()).or_raise();
            commit_wait::before_prepare().or_raise()
        }
        pg_sys::XactEvent::XACT_EVENT_COMMIT
        | pg_sys::XactEvent::XACT_EVENT_ABORT
        | pg_sys::XactEvent::XACT_EVENT_PREPARE => {
            let committed = event == pg_sys::XactEvent::XACT_EVENT_COMMIT;
            interrupts::end_of_transaction(committed);
            delta::written::end_transaction(committed, event == pg_sys::XactEvent::XACT_EVENT_PREPARE);
            end(committed);
        }
        _ => {}
    }
}

/// Applies the changes that no utility statement has completed, such as the TRUNCATE of a subscription.
fn settle_real_tables() {
    if table_changes::position() > 0 {
        lake_changes::settle(0);
    }
}

fn pre_commit() -> Result<()> {
    bulk::commit(|| {
        delta::drain_after_ddl().and_then(|()| delta::drain_shared())?;
        bulk::consumers::before_commit()?;
        delta::drain::copy_on_write()?;
        table::indexes::upkeep::preparation::before_commit();
        commit_wait::before_commit();
        table::summary::commit_with(commit::pre_commit)
    })
}

/// Releases everything that the transaction holds. Cannot fail.
fn end(committed: bool) {
    watch::end_transaction();
    floor::release();
    session_locks::end_transaction();
    let unpublished = commit::finish(committed);
    if commit::take_needs_recovery() {
        delta::shmem::request_recovery();
    }
    // A dropped table keeps its name in the catalog until its last commit has arrived there.
    drops::finish(committed && unpublished.is_none());
    mesh::release();
    locks::end_transaction(committed);
    session::try_with(|s| {
        if committed {
            delta::committed(&s.txn, unpublished.as_deref());
        }
        s.end_transaction(committed);
    });
    subxact::reset();
    // A procedure or a concurrent index build goes on after a commit.
    if !committed {
        rights::forget_from(0);
    }
    bulk::forget_from(0);
    bulk::lock_bitmaps::end_transaction();
    verification::forget_from(0);
    table::end_transaction();
    indexes::end_transaction(committed);
    rollup::writes::end_transaction();
    current_catalogs::end_transaction();
    storage_exchange::end_transaction();
    lake::end_transaction();
    stable_names::end_transaction();
    held_names::end_transaction(committed);
    rowid::reset();
    write::take_added_rows();
    Moment::end_transaction();
    switch::note_ddl(false);
    unused::end_transaction(committed);
}

#[pg_guard]
unsafe extern "C-unwind" fn on_subxact_event(
    event: pg_sys::SubXactEvent::Type,
    id: pg_sys::SubTransactionId,
    _parent: pg_sys::SubTransactionId,
    _arg: *mut std::ffi::c_void,
) {
    match event {
        pg_sys::SubXactEvent::SUBXACT_EVENT_START_SUB => subxact::started(id),
        pg_sys::SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => subxact::ended(id, false),
        pg_sys::SubXactEvent::SUBXACT_EVENT_ABORT_SUB => {
            bulk::forget_from(id);
            verification::forget_from(id);
            rights::forget_from(id);
            held_names::forget_from(id);
            table::abort_subtransaction(id);
            subxact::ended(id, true);
            watch::after_rollback_to_savepoint();
        }
        _ => {}
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn on_release(
    phase: pg_sys::ResourceReleasePhase::Type,
    is_commit: bool,
    is_top_level: bool,
    _arg: *mut std::ffi::c_void,
) {
    if phase != pg_sys::ResourceReleasePhase::RESOURCE_RELEASE_AFTER_LOCKS {
        return;
    }
    if is_top_level {
        simplified::after_transaction();
        if is_commit {
            commit_wait::after_locks_released();
        }
    } else if !is_commit {
        subxact::release_row_locks().into_iter().for_each(table::system_columns::ctids::forget_cold_rows);
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        pg_sys::RegisterXactCallback(Some(on_xact_event), std::ptr::null_mut());
        pg_sys::RegisterSubXactCallback(Some(on_subxact_event), std::ptr::null_mut());
        pg_sys::RegisterResourceReleaseCallback(Some(on_release), std::ptr::null_mut());
    }
}
