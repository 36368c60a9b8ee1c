//! The `ProcessUtility` hook, which runs the DDL handlers before and after a utility statement.

use pgrx::pg_sys;

use crate::ddl::{copy_cold, dispatch};

static mut PREVIOUS: pg_sys::ProcessUtility_hook_type = None;

/// `tcop/utility.h`, without the guard of the generated binding: an error of the statement passes through here untouched,
/// with everything PostgreSQL reports about it.
mod raw {
    use pgrx::pg_sys;

    unsafe extern "C-unwind" {
        #[allow(clippy::too_many_arguments)]
        pub fn standard_ProcessUtility(
            statement: *mut pg_sys::PlannedStmt,
            query_string: *const std::ffi::c_char,
            read_only_tree: bool,
            context: pg_sys::ProcessUtilityContext::Type,
            params: pg_sys::ParamListInfo,
            query_env: *mut pg_sys::QueryEnvironment,
            destination: *mut pg_sys::DestReceiver,
            completion: *mut pg_sys::QueryCompletion,
        );
    }
}

// PostgreSQL fixes the number of arguments. No Rust value lives across the call of the next function, which may leave by
// a long jump: the plan belongs to a memory context.
#[allow(clippy::too_many_arguments)]
unsafe extern "C-unwind" fn process_utility(
    statement: *mut pg_sys::PlannedStmt,
    query_string: *const std::ffi::c_char,
    read_only_tree: bool,
    context: pg_sys::ProcessUtilityContext::Type,
    params: pg_sys::ParamListInfo,
    query_env: *mut pg_sys::QueryEnvironment,
    destination: *mut pg_sys::DestReceiver,
    completion: *mut pg_sys::QueryCompletion,
) {
    // SAFETY: the statement is a valid PlannedStmt; arguments are handed on unchanged.
    unsafe {
        let plan = dispatch::before(statement);
        let next = PREVIOUS.unwrap_or(raw::standard_ProcessUtility);
        if plan.is_null() {
            next(statement, query_string, read_only_tree, context, params, query_env, destination, completion);
            return;
        }
        if (*plan).rows.is_some() || (*plan).copy_cold.is_some() {
            let copied = match (*plan).copy_cold {
                Some(copy) => copy_cold::run(copy, query_string),
                None => dispatch::run_rows(plan, query_string),
            };
            if let Some(completion) = completion.as_mut() {
                completion.commandTag = pg_sys::CommandTag::CMDTAG_COPY;
                completion.nprocessed = copied;
            }
            return;
        }
        if !(*plan).is_done {
            next((*plan).statement, query_string, read_only_tree, context, params, query_env, destination, completion);
        }
        dispatch::after(plan);
    }
}

pub fn install() {
    // SAFETY: runs once, while libraries are preloaded, before any statement.
    unsafe {
        PREVIOUS = pg_sys::ProcessUtility_hook;
        pg_sys::ProcessUtility_hook = Some(process_utility);
    }
}
