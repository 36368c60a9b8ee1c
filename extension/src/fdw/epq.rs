//! EvalPlanQual for cold rows. If another transaction has updated a row since the statement's snapshot, the conditions
//! and new values are evaluated again on its latest version, as for a heap table.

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

/// Runs the subplan for the locked row. Returns `None` if the row no longer satisfies the conditions.
///
/// # Safety
/// `node` is a running UPDATE or DELETE, `info` is one of its targets, and that target's `delta` has locked a row.
pub unsafe fn check(
    node: *mut pg_sys::ModifyTableState,
    info: *mut pg_sys::ResultRelInfo,
    delta: &Writer,
) -> Option<*mut pg_sys::TupleTableSlot> {
    // SAFETY: the node is running, and the EvalPlanQual slot has the foreign table's row type.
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

/// Returns the new row of an UPDATE. Columns that it does not assign come from the locked row.
///
/// # Safety
/// [`check`] returned `plan_slot` for the same target and delta.
pub unsafe fn updated(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    delta: &Writer,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> Result<*mut pg_sys::TupleTableSlot> {
    // SAFETY: the executor initialized the projection and the old tuple slot for the row's first version.
    unsafe {
        let relation = (*info).ri_RelationDesc;
        if !(*info).ri_TrigDesc.is_null() && (*(*info).ri_TrigDesc).trig_update_before_row {
            return Err(Error::refused(
                sqlstate::SERIALIZATION_FAILURE,
                "could not serialize access due to concurrent update",
                "BEFORE triggers have already fired for an older version of the row. Retry the transaction.",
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
