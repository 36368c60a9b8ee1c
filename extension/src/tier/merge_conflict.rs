//! A MERGE that finds a row updated or deleted by a concurrent transaction.
//!
//! On a heap table PostgreSQL chooses the action again for such a row. Here the actions are separate statements that
//! cannot pass rows to each other, so the MERGE fails with a serialization failure if a different action might apply.

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    pg::{catalog, compat, node},
};

/// The actions of a MERGE besides the UPDATE or DELETE that one of its parts performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherActions {
    None,
    /// Another action may apply to a row that was updated.
    Changes,
    /// An INSERT may apply as well, even if the row was deleted.
    Insert,
}

/// Marks a query as a part of a MERGE. PostgreSQL does not use this value.
const PART: pg_sys::QuerySource::Type = pg_sys::QuerySource::QSRC_PARSER;

/// Marks the action that [`guard_action`] creates. The grammar has no OVERRIDING clause for DO NOTHING.
const GUARD: pg_sys::OverridingKind::Type = pg_sys::OverridingKind::OVERRIDING_SYSTEM_VALUE;

impl OtherActions {
    /// Records in `part` that it is a part of `merge`, and which other actions that has.
    ///
    /// # Safety
    /// Both are Query nodes, and `part` becomes an entry of a WITH clause.
    pub(super) unsafe fn mark(part: *mut pg_sys::Query, merge: *mut pg_sys::Query) {
        // SAFETY: the list holds MergeActions. PostgreSQL reads `stmt_len` of top-level queries only.
        unsafe {
            let actions = node::members::<pg_sys::MergeAction>((*merge).mergeActionList);
            let count = |command| actions.iter().filter(|action| (***action).commandType == command).count();
            let others = if count(pg_sys::CmdType::CMD_INSERT) > 0 {
                Self::Insert
            } else if actions.len() - count(pg_sys::CmdType::CMD_NOTHING) > 1 {
                Self::Changes
            } else {
                Self::None
            };
            (*part).querySource = PART;
            (*part).stmt_len = others as i32;
        }
    }

    /// Returns the mark of a query that is a part of a MERGE.
    pub fn of(query: &pg_sys::Query) -> Option<Self> {
        let is_marked = |others: &Self| query.querySource == PART && query.stmt_len == *others as i32;
        [Self::None, Self::Changes, Self::Insert].into_iter().find(is_marked)
    }

    /// Raises a serialization failure unless the part may skip a row that was deleted, or that no longer meets its
    /// conditions.
    pub fn check_skip(self, is_deleted: bool, relation: &str) {
        if self == Self::Insert || (self == Self::Changes && !is_deleted) {
            conflict(relation).raise();
        }
    }
}

fn conflict(relation: &str) -> Error {
    Error::Refused {
        sqlstate: sqlstate::SERIALIZATION_FAILURE,
        message: "could not serialize access due to concurrent update".into(),
        detail: Some(format!("A row of {relation} was updated or deleted after MERGE had chosen the action for it.")),
        hint: Some("Retry the transaction.".into()),
    }
}

/// Creates a WHEN NOT MATCHED THEN DO NOTHING for the MERGE on the hot tier. It skips the source rows that never had a
/// match, which other parts insert. [`arm_guards`] makes it fail for those that lose their match during the statement.
///
/// # Safety
/// `insert` is a WHEN NOT MATCHED action.
pub unsafe fn guard_action(insert: *mut pg_sys::MergeAction) -> *mut pg_sys::MergeAction {
    // SAFETY: only the copy is changed.
    unsafe {
        let guard = node::copy(insert);
        (*guard).commandType = pg_sys::CmdType::CMD_NOTHING;
        (*guard).override_ = GUARD;
        (*guard).qual = std::ptr::null_mut();
        (*guard).targetList = std::ptr::null_mut();
        guard
    }
}

/// Gives each guard action of a statement its condition. SQL cannot express it, because WHEN NOT MATCHED cannot read
/// the target.
///
/// # Safety
/// The executor has started.
#[pg_guard]
pub unsafe extern "C-unwind" fn arm_guards(estate: *mut pg_sys::EState) {
    // SAFETY: a ModifyTableState has `mt_nrels` result relations. They and the new state live as long as the executor,
    // and ExecQual uses only the flags and the function of an ExprState.
    unsafe {
        let plans = node::members::<pg_sys::PlanState>((*estate).es_subplanstates).into_iter();
        let tag = pg_sys::NodeTag::T_ModifyTableState;
        for modify in plans.filter_map(|plan| node::cast::<pg_sys::ModifyTableState, _>(plan, tag)) {
            for at in 0..(*modify).mt_nrels as usize {
                let actions = compat::not_matched_actions((*modify).resultRelInfo.add(at));
                let Some(&state) = node::members::<pg_sys::MergeActionState>(actions).first() else { continue };
                let action = (*state).mas_action;
                if (*action).commandType == pg_sys::CmdType::CMD_NOTHING && (*action).override_ == GUARD {
                    let condition: *mut pg_sys::ExprState =
                        pg_sys::MemoryContextAllocZero((*estate).es_query_cxt, size_of::<pg_sys::ExprState>()).cast();
                    (*condition).type_ = pg_sys::NodeTag::T_ExprState;
                    (*condition).flags = pg_sys::EEO_FLAG_IS_QUAL as u8;
                    (*condition).parent = modify.cast();
                    (*condition).evalfunc = Some(never_matched);
                    (*state).mas_whenqual = condition;
                }
            }
        }
    }
}

/// Returns true for a source row that the join found no target row for, and fails for any other.
#[pg_guard]
unsafe extern "C-unwind" fn never_matched(
    condition: *mut pg_sys::ExprState,
    context: *mut pg_sys::ExprContext,
    is_null: *mut bool,
) -> pg_sys::Datum {
    // SAFETY: `arm_guards` set the parent. PostgreSQL passes the join's row, which has the target's ctid, as the inner
    // tuple.
    unsafe {
        let modify = (*condition).parent.cast::<pg_sys::ModifyTableState>();
        let ctid = (*(*modify).resultRelInfo).ri_RowIdAttNo;
        if !pg_sys::slot_attisnull((*context).ecxt_innertuple, i32::from(ctid)) {
            conflict(&catalog::qualified_name((*(*(*modify).rootResultRelInfo).ri_RelationDesc).rd_id)).raise();
        }
        *is_null = false;
        pg_sys::Datum::from(true)
    }
}
