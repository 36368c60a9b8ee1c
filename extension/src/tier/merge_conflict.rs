//! A MERGE that finds a row updated or deleted by a concurrent transaction.
//!
//! On a heap table PostgreSQL chooses the action again for such a row. Here the actions are separate statements that
//! cannot pass rows to each other, so the MERGE fails with a serialization failure if a different action might apply.

use coldfront_core::sqlstate;
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use crate::{error::Error, pg::node};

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
