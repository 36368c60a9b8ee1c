//! Inlines the SQL functions in FROM that read cold tables. PostgreSQL's planner does the same, but only after the
//! steps that route and push down a query, which would then not see the tables.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{is_cold, reads};
use crate::{
    catalog::{real_tables, tiers::Parts},
    pg::{
        catalog,
        node::{self, Step},
        subxact,
    },
};

/// What the plan depends on because of the inlined functions.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Inlined(*mut pg_sys::PlannerGlobal);

impl Inlined {
    pub const NONE: Self = Self(std::ptr::null_mut());

    /// # Safety
    /// `planned` is the plan of the statement that [`inline`] has changed.
    pub unsafe fn add_dependencies(self, planned: *mut pg_sys::PlannedStmt) {
        // SAFETY: both nodes live in the planner's memory context.
        unsafe {
            if let Some(global) = self.0.as_ref() {
                (*planned).invalItems = pg_sys::list_concat((*planned).invalItems, global.invalItems);
                (*planned).dependsOnRole |= global.dependsOnRole;
            }
        }
    }
}

/// Replaces each such call by a subquery. The functions that a body calls in its own FROM are left to the planner,
/// which guards against recursion.
#[pg_guard]
pub unsafe extern "C-unwind" fn inline(statement: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> Inlined {
    let mut calls = Vec::new();
    // SAFETY: the planner owns the tree, and each cast follows a check of the tag.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| match node::cast::<pg_sys::Query, _>(found, Tag::T_Query) {
            // The planner needs the function's result type to identify the rows of such a query.
            Some(query) if (*query).commandType != pg_sys::CmdType::CMD_SELECT || !(*query).rowMarks.is_null() => {
                Step::Past
            }
            query => {
                let entries = query.map_or(Vec::new(), |query| node::members((*query).rtable));
                calls.extend(entries.into_iter().filter(|entry| is_candidate(*entry)));
                Step::Into
            }
        });
        if calls.is_empty() || !catalog::has_schema("coldfront_cold") {
            return Inlined::NONE;
        }
        let root = node::planner_state(params);
        for entry in calls {
            // An error is left to the planner, which skips the calls in a branch that it has removed.
            let body = subxact::attempt(|| {
                let call = node::copy(entry);
                (*call).functions = pg_sys::eval_const_expressions(root, (*call).functions.cast()).cast();
                pg_sys::inline_set_returning_function(root, call)
            });
            if let Some(body) = body.filter(|body| !body.is_null() && reads(*body, has_cold_rows)) {
                ((*entry).rtekind, (*entry).subquery) = (pg_sys::RTEKind::RTE_SUBQUERY, body);
                (*entry).functions = std::ptr::null_mut();
            }
        }
        Inlined((*root).glob)
    }
}

fn has_cold_rows(entry: &pg_sys::RangeTblEntry) -> bool {
    is_cold(entry) || real_tables::is_real_table(entry.relid) || Parts::of_shape(entry.relid).is_some()
}

unsafe fn is_candidate(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: a function entry holds RangeTblFunction nodes, and the tag is checked before the cast.
    unsafe {
        (*entry).rtekind == pg_sys::RTEKind::RTE_FUNCTION
            && matches!(node::members::<pg_sys::RangeTblFunction>((*entry).functions)[..], [function]
            if node::cast::<pg_sys::FuncExpr, _>((*function).funcexpr, Tag::T_FuncExpr).is_some_and(|call| {
                (*call).funcretset
                    && catalog::may_be_inlined((*call).funcid)
                    && pg_sys::func_volatile((*call).funcid) as u8 != b'v'
            }))
    }
}
