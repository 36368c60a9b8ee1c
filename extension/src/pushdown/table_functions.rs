//! Inlines the SQL functions in FROM that read cold tables. PostgreSQL's planner does the same, but only after the
//! steps that route and push down a query, which would then not see the tables.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::{is_cold, may_recheck, reads};
use crate::{
    catalog::{real_tables, tier_tree},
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

/// The depth to which the functions in the bodies of functions are inlined. The planner guards against recursion.
const NESTING_MAX: u32 = 4;

/// Tells whether a higher layer needs to see the body of a function.
type Test = unsafe extern "C-unwind" fn(*mut pg_sys::Query) -> bool;

/// Replaces each such call by a subquery.
#[pg_guard]
pub unsafe extern "C-unwind" fn inline(
    statement: *mut pg_sys::Query,
    params: pg_sys::ParamListInfo,
    needs: Test,
) -> Inlined {
    // SAFETY: the planner owns the tree.
    unsafe {
        let calls = find_calls(statement, false);
        if calls.is_empty() || !catalog::has_schema("coldfront_cold") {
            return Inlined::NONE;
        }
        let root = node::planner_state(params);
        calls.into_iter().for_each(|call| inline_call(root, call, needs, 0));
        Inlined((*root).glob)
    }
}

/// The entry of a function, and whether it belongs to a query that changes or locks rows.
type Call = (*mut pg_sys::RangeTblEntry, bool);

unsafe fn find_calls(statement: *mut pg_sys::Query, is_in_write: bool) -> Vec<Call> {
    let mut calls = Vec::new();
    // SAFETY: the tree is valid, and the cast follows a check of the tag.
    unsafe {
        let is_in_write = is_in_write || may_recheck(statement);
        let entries = node::members((*statement).rtable).into_iter();
        calls.extend(entries.filter(|entry| is_candidate(*entry)).map(|entry| (entry, is_in_write)));
        node::walk(statement.cast(), &mut |found, _| match node::cast::<pg_sys::Query>(found) {
            Some(query) if query != statement => {
                pg_sys::check_stack_depth();
                calls.extend(find_calls(query, is_in_write));
                Step::Past
            }
            _ => Step::Into,
        });
    }
    calls
}

unsafe fn inline_call(root: *mut pg_sys::PlannerInfo, (entry, is_in_write): Call, needs: Test, depth: u32) {
    // SAFETY: the planner owns the entry, and the body is new.
    unsafe {
        // An error is left to the planner, which skips the calls in a branch that it has removed.
        let body = subxact::attempt(|| {
            let call = node::copy(entry);
            (*call).functions = pg_sys::eval_const_expressions(root, (*call).functions.cast()).cast();
            pg_sys::inline_set_returning_function(root, call)
        });
        let Some(body) = body.filter(|body| !body.is_null()) else { return };
        if depth < NESTING_MAX {
            find_calls(body, is_in_write).into_iter().for_each(|call| inline_call(root, call, needs, depth + 1));
        }
        // A use of ctid must be rewritten like those of the statement itself.
        let is_needed = node::mentions_ctid(body.cast()) || needs(body);
        if is_needed || (!is_in_write && reads(body, has_cold_rows)) {
            ((*entry).rtekind, (*entry).subquery) = (pg_sys::RTEKind::RTE_SUBQUERY, body);
            // The planner needs the function's result type to identify the rows of a write.
            if !is_in_write {
                (*entry).functions = std::ptr::null_mut();
            }
        }
    }
}

fn has_cold_rows(entry: &pg_sys::RangeTblEntry) -> bool {
    is_cold(entry) || real_tables::is_real_table(entry.relid) || tier_tree::tiers(entry.relid).is_some()
}

unsafe fn is_candidate(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: a function entry holds RangeTblFunction nodes, and the tag is checked before the cast.
    unsafe {
        (*entry).rtekind == pg_sys::RTEKind::RTE_FUNCTION
            && matches!(node::members::<pg_sys::RangeTblFunction>((*entry).functions)[..], [function]
            if node::cast::<pg_sys::FuncExpr>((*function).funcexpr).is_some_and(|call| {
                (*call).funcretset
                    && catalog::may_be_inlined((*call).funcid)
                    && pg_sys::func_volatile((*call).funcid) as u8 != b'v'
            }))
    }
}
