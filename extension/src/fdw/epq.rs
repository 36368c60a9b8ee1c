//! A row that others have changed since the statement's snapshot was taken: the statement's conditions and new values are
//! computed again from what it is now, as PostgreSQL does for a heap.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{
    delta::Writer,
    error::{Error, Result},
};

unsafe extern "C-unwind" {
    /// `executor/nodeModifyTable.h`; not part of the generated bindings.
    fn ExecComputeStoredGenerated(
        info: *mut pg_sys::ResultRelInfo,
        estate: *mut pg_sys::EState,
        slot: *mut pg_sys::TupleTableSlot,
        command: pg_sys::CmdType::Type,
    );
}

/// The statement's row for the one that is held; none if that does not meet its conditions any more.
///
/// # Safety
/// A running UPDATE or DELETE, one of its targets, and that one's delta, which holds a row.
pub unsafe fn check(
    node: *mut pg_sys::ModifyTableState,
    info: *mut pg_sys::ResultRelInfo,
    delta: &Writer,
) -> Option<*mut pg_sys::TupleTableSlot> {
    // SAFETY: the caller's promise; the slot has the foreign table's type.
    unsafe {
        let recheck = &raw mut (*node).mt_epqstate;
        let (relation, index) = ((*info).ri_RelationDesc, (*info).ri_RangeTableIndex);
        let row = pg_sys::EvalPlanQualSlot(recheck, relation, index);
        delta.read(row);
        (*row).tts_tableOid = (*relation).rd_id;
        let found = pg_sys::EvalPlanQual(recheck, relation, index, row);
        let is_empty = found.is_null() || u32::from((*found).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0;
        (!is_empty).then_some(found)
    }
}

/// The new row of an UPDATE, with the values of the row that is held where the statement sets none.
///
/// # Safety
/// As for [`check`], which returned the slot.
pub unsafe fn updated(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    delta: &Writer,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> Result<*mut pg_sys::TupleTableSlot> {
    // SAFETY: the caller's promise; the executor has made the projection for the row that it had first.
    unsafe {
        let relation = (*info).ri_RelationDesc;
        if !(*info).ri_TrigDesc.is_null() && (*(*info).ri_TrigDesc).trig_update_before_row {
            return Err(Error::refused(
                sqlstate::SERIALIZATION_FAILURE,
                "could not serialize access due to concurrent update",
                "The triggers of the row have run for what it was before. Retry the transaction.",
            ));
        }
        delta.read((*info).ri_oldTupleSlot);
        let slot = pg_sys::ExecGetUpdateNewTuple(info, plan_slot, (*info).ri_oldTupleSlot);
        let constraints = (*(*relation).rd_att).constr;
        if !constraints.is_null() && (*constraints).has_generated_stored {
            let update = pg_sys::CmdType::CMD_UPDATE;
            pg_sys::ffi::pg_guard_ffi_boundary(|| ExecComputeStoredGenerated(info, estate, slot, update));
        }
        Ok(slot)
    }
}
