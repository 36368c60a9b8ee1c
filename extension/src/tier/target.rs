//! Replaces the view of a decoupled table with its foreign table as the target of a MERGE, during parse analysis.
//!
//! The view stays in the range table, unreferenced, so that the user's privileges on it are checked. As with any view,
//! the foreign table is accessed with the privileges of its owner.

use coldfront_core::sqlstate;
use pgrx::{is_a, pg_guard, pg_sys};

use super::{
    merge, quals,
    view::{CONVERSION_HINT, all_cold, is_union_view},
};
use crate::{
    catalog::registry,
    error::Error,
    pg::{node, xact},
};

/// A cheap test of whether a statement might write to a view.
pub unsafe fn may_write_to_view(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is valid, and `resultRelation` is a one-based index into its range table.
    unsafe {
        if (*query).hasModifyingCTE {
            return true;
        }
        match (*query).commandType {
            pg_sys::CmdType::CMD_INSERT
            | pg_sys::CmdType::CMD_UPDATE
            | pg_sys::CmdType::CMD_DELETE
            | pg_sys::CmdType::CMD_MERGE => {
                let entry =
                    pg_sys::list_nth((*query).rtable, (*query).resultRelation - 1).cast::<pg_sys::RangeTblEntry>();
                (*entry).relkind as u8 == b'v'
            }
            pg_sys::CmdType::CMD_UTILITY => {
                let tag = (*(*query).utilityStmt).type_;
                tag == pg_sys::NodeTag::T_ExplainStmt || tag == pg_sys::NodeTag::T_CreateTableAsStmt
            }
            _ => false,
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn redirect_all(query: *mut pg_sys::Query) {
    if xact::can_use_engine() {
        // SAFETY: `query` is the valid result of parse analysis, which the hook may modify.
        unsafe { redirect(query) };
    }
}

/// Redirects the statement and every statement in its WITH clause.
unsafe fn redirect(query: *mut pg_sys::Query) {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        if (*query).commandType == pg_sys::CmdType::CMD_UTILITY {
            let inner = if is_a((*query).utilityStmt, pg_sys::NodeTag::T_ExplainStmt) {
                (*(*query).utilityStmt.cast::<pg_sys::ExplainStmt>()).query
            } else {
                (*(*query).utilityStmt.cast::<pg_sys::CreateTableAsStmt>()).query
            };
            if let Some(inner) = node::cast(inner, pg_sys::NodeTag::T_Query) {
                redirect(inner);
            }
            return;
        }
        for cte in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            if let Some(inner) = node::cast((*cte).ctequery, pg_sys::NodeTag::T_Query) {
                redirect(inner);
            }
        }
        if (*query).resultRelation == 0 || (*query).commandType == pg_sys::CmdType::CMD_SELECT {
            return;
        }
        let entry = quals::entry(query, (*query).resultRelation);
        if (*entry).relkind as u8 != b'v' {
            return;
        }
        if (*query).commandType == pg_sys::CmdType::CMD_MERGE
            && let Some(cold) = all_cold((*entry).relid)
        {
            merge::retarget(query, &cold);
        } else if let Some(tiered) = is_union_view((*entry).relid).then(|| registry::find((*entry).relid)).flatten() {
            let message =
                format!("coldfront: cannot change tiered table {} while it is still a view", tiered.relation());
            Error::refused(sqlstate::NOT_IN_PREREQUISITE_STATE, message, CONVERSION_HINT).raise();
        }
    }
}
