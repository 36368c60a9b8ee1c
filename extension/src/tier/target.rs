//! Replaces a tiered table's view with its hot table as the target of a write, during parse analysis.
//!
//! The view stays in the range table, unreferenced, so that the user's privileges on it are checked. As with any view,
//! the underlying tables are accessed with the privileges of its owner.

use pgrx::{is_a, pg_guard, pg_sys};

use super::{
    merge, quals,
    view::{Side, Tiered, all_cold},
};
use crate::{
    error::Error,
    pg::{catalog, node, xact},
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
        if (*entry).relkind as u8 == b'v'
            && let Some(tiered) = Tiered::of_view((*entry).relid)
        {
            swap(query, entry, &tiered);
        } else if (*query).commandType == pg_sys::CmdType::CMD_MERGE
            && (*entry).relkind as u8 == b'v'
            && let Some(cold) = all_cold((*entry).relid)
        {
            merge::retarget(query, &cold);
        } else if (*entry).relkind as u8 == b'v'
            && let Some(beneath) = Tiered::beneath_view((*entry).relid)
        {
            let view = catalog::qualified_name((*entry).relid);
            let hint = format!("Modify {} directly, or create INSTEAD OF triggers on {view}.", beneath.name());
            beneath.refused(&format!("changing rows through the view {view} is not supported"), &hint).raise();
        }
    }
}

/// Makes the hot table the target.
unsafe fn swap(query: *mut pg_sys::Query, entry: *mut pg_sys::RangeTblEntry, tiered: &Tiered) {
    // SAFETY: `query` and `entry` are valid, and the hot table is locked before its definition is read.
    unsafe {
        if catalog::relation_kind(tiered.hot.relation) == 0 {
            Error::value("42P01", format!("coldfront: the hot table of {} does not exist", tiered.name())).raise();
        }
        pg_sys::LockRelationOid(tiered.hot.relation, pg_sys::RowExclusiveLock as i32);
        let from: Vec<i16> = (1..=tiered.hot.attributes.len() as i16).collect();
        let view_entry: *mut pg_sys::RangeTblEntry = node::copy(entry);
        quals::retarget(query, &from, &tiered.hot);
        retarget_conflict(query, view_entry, &tiered.hot);
        (*query).rtable = pg_sys::lappend((*query).rtable, view_entry.cast());
    }
}

/// Maps the assignments and the EXCLUDED row of ON CONFLICT DO UPDATE to the hot table.
unsafe fn retarget_conflict(query: *mut pg_sys::Query, view: *mut pg_sys::RangeTblEntry, hot: &Side) {
    // SAFETY: the nodes are valid, the map covers every column of the view, and the hot table is locked.
    unsafe {
        let conflict = (*query).onConflict;
        if conflict.is_null() || (*conflict).action != pg_sys::OnConflictAction::ONCONFLICT_UPDATE {
            return;
        }
        for assigned in node::members::<pg_sys::TargetEntry>((*conflict).onConflictSet) {
            (*assigned).resno = hot.attributes[(*assigned).resno as usize - 1];
        }
        let map = pg_sys::make_attrmap(hot.attributes.len() as i32);
        for (i, attribute) in hot.attributes.iter().enumerate() {
            *(*map).attnums.add(i) = *attribute;
        }
        let excluded = (*conflict).exclRelIndex;
        let (row_type, mut whole_row) = (pg_sys::get_rel_type_id(hot.relation), false);
        let map = |node: *mut pg_sys::Node, whole_row: &mut bool| {
            pg_sys::map_variable_attnos(node, excluded, 0, map, row_type, whole_row)
        };
        (*conflict).onConflictSet = map((*conflict).onConflictSet.cast(), &mut whole_row).cast();
        (*conflict).onConflictWhere = map((*conflict).onConflictWhere, &mut whole_row);
        let relation = pg_sys::RelationIdGetRelation(hot.relation);
        (*conflict).exclRelTlist = pg_sys::BuildOnConflictExcludedTargetlist(relation, excluded as pg_sys::Index);
        pg_sys::RelationClose(relation);
        let entry = quals::entry(query, excluded);
        // Reading EXCLUDED requires the SELECT privilege on the view.
        let read = pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry);
        let asked = pg_sys::getRTEPermissionInfo((*query).rteperminfos, view);
        (*asked).requiredPerms |= (*read).requiredPerms;
        (*asked).selectedCols = pg_sys::bms_union((*asked).selectedCols, (*read).selectedCols);
        (*entry).perminfoindex = 0;
        (*entry).relid = hot.relation;
        (*(*entry).eref).colnames = quals::attribute_names(hot.relation);
    }
}
