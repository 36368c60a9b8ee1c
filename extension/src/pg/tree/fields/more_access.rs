//! The fields of the nodes that write rows, and of the scans that find them by TID.

use pgrx::pg_sys;

use crate::pg::{
    handles::Rel,
    node_tags::{Tagged, tagged},
    tree::{
        field::{Field, accessors},
        handle::Tree,
        list::List,
    },
};
use pg_sys::NodeTag;

tagged! {
    IndexInfo: T_IndexInfo,
    ModifyTable: T_ModifyTable,
    TidScan: T_TidScan,
}

// SAFETY: the struct begins with `ss`.
unsafe impl super::more_executor::ExtendsScanState for pg_sys::TidScanState {}

accessors! {
    CurrentOfExpr {
        cursor_name: *mut std::ffi::c_char,
        cursor_param: i32,
    }

    EState {
        es_auxmodifytables as auxiliary_writers: List<'a, pg_sys::ModifyTableState>,
        es_opened_result_relations as opened_result_relations: List<'a, pg_sys::ResultRelInfo>,
    }

    ForeignScan {
        fdw_recheck_quals: List<'a>,
    }

    IndexInfo {
        ii_Expressions as expressions: List<'a>,
        ii_Predicate as predicate: List<'a>,
        ii_Concurrent as is_concurrent: bool,
    }

    ModifyTable {
        /// Each result relation has a list of expressions.
        returningLists as returning_lists: List<'a, Option<pg_sys::Node>>,
        /// Each result relation of an UPDATE has a list of integers.
        updateColnosLists as update_colnos_lists: List<'a, Option<pg_sys::Node>>,
    }

    ModifyTableState {
        operation: pg_sys::CmdType::Type,
        /// This is the first element of an array, which is never empty.
        resultRelInfo as first_target: Tree<'a, pg_sys::ResultRelInfo>,
        rootResultRelInfo as root_target: Tree<'a, pg_sys::ResultRelInfo>,
    }

    ResultRelInfo {
        ri_RelationDesc as relation: Rel<'a>,
    }

    TidScan {
        tidquals: List<'a>,
    }

    TidScanState {
        tss_isCurrentOf as is_current_of: bool,
    }
}
