//! The `ProcessUtility` hook, which runs the DDL handlers before and after a utility statement.

mod dispatch;

use pgrx::pg_sys;

use crate::{
    catalog::{registry, table_changes},
    ddl::{
        copy::files,
        drops::time_travel_grants,
        guard::{rights, search_path},
        lake_changes::{self, indexes},
        part_access,
        replication::{reassign_owned, spock},
        restore_session, targets,
    },
    delta::{heap_part, tokens},
    dump::restore_labels,
    pg::{
        gate, session_locks,
        switch::{self, Switch},
        tree::Tree,
    },
    table::{self, first_pass::late_snapshot, indexes::events},
    worker::unused,
};

static mut PREVIOUS: pg_sys::ProcessUtility_hook_type = None;

/// Declared without pgrx's guard, so that the statement's errors pass through with all of their fields.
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

// PostgreSQL defines the signature. A memory context owns the plan, so a long jump skips no destructor.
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
        let utility = Tree::new((*statement).utilityStmt);
        let is_step = context == pg_sys::ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND;
        let is_top_level = context == pg_sys::ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
        if !is_step && (switch::may_be_privileged() || switch::innermost() != Switch::None) {
            gate::check::before_utility(utility, query_string, is_top_level);
        }
        if switch::innermost() == Switch::None && utility.tag() != pg_sys::NodeTag::T_TransactionStmt && !is_step {
            gate::ddl::note_statement(utility);
        }
        if utility
            .downcast::<pg_sys::TransactionStmt>()
            .is_some_and(|end| end.kind() == pg_sys::TransactionStmtKind::TRANS_STMT_COMMIT_PREPARED)
        {
            tokens::committed_prepared();
        }
        if !is_step && gate::ddl::is_running(query_string) {
            targets::hold_names(utility);
        }
        late_snapshot::note_utility_statement();
        unused::note_statement(utility);
        let position = table_changes::position();
        let first_event = events::position();
        let is_reindex = utility.tag() == pg_sys::NodeTag::T_ReindexStmt;
        let is_load = utility.downcast::<pg_sys::CopyStmt>().is_some_and(|copy| copy.is_from());
        let settle = || {
            if is_load {
                registry::note_write((*(*(*statement).utilityStmt.cast::<pg_sys::CopyStmt>()).relation).relname);
            }
            if is_load && table::access::statement::end(statement as usize) {
                table::access::statement::drain_due();
            }
            // A subcommand leaves its changes of real tables to the statement that it is part of.
            if table_changes::position() > position && !is_step {
                lake_changes::settle(position);
            }
        };
        let stays_here = if is_step { spock::Reason::None } else { spock::reason(utility) };
        let plan = dispatch::before(Tree::new(statement), query_string, is_top_level);
        let next = |statement: *mut pg_sys::PlannedStmt| {
            let next = PREVIOUS.unwrap_or(raw::standard_ProcessUtility);
            let paused = (stays_here != spock::Reason::None).then(|| spock::pause(stays_here));
            let depth = rights::begin(Tree::new((*statement).utilityStmt));
            gate::ddl::around(Tree::new((*statement).utilityStmt), query_string, is_step, || {
                next(statement, query_string, read_only_tree, context, params, query_env, destination, completion);
            });
            rights::end(depth);
            paused.into_iter().for_each(|paused| spock::resume(paused));
        };
        if is_load {
            table::access::statement::begin_load(statement as usize, restore_session::loads_rows());
        }
        let redirected = plan.as_ref().map_or(utility, |plan| plan.utility());
        let may_change_access = part_access::may_apply(redirected);
        if may_change_access {
            part_access::before(redirected);
        }
        let finish = || {
            if is_top_level {
                heap_part::join_parts();
            }
            if !is_step {
                search_path::refuse_definition(Tree::new(statement), query_string);
            }
            settle();
            if may_change_access {
                part_access::after(redirected);
            }
            match redirected.tag() {
                pg_sys::NodeTag::T_DropOwnedStmt => time_travel_grants::after(redirected),
                pg_sys::NodeTag::T_ReassignOwnedStmt => reassign_owned::after(),
                pg_sys::NodeTag::T_DiscardStmt if discards_all(redirected) => session_locks::forget(),
                _ => {}
            }
            if table::is_loading_dump() && is_top_level {
                restore_labels::after(redirected);
            }
            if events::position() > first_event && !is_step {
                indexes::after_statement(first_event, is_reindex);
            }
        };
        if plan.is_null() {
            next(statement);
            finish();
            return;
        }
        let (load, transfer) = ((*plan).load, (*plan).transfer);
        if !transfer.is_null() {
            let copied = files::run(transfer, query_string);
            if let Some(completion) = completion.as_mut() {
                completion.commandTag = pg_sys::CommandTag::CMDTAG_COPY;
                completion.nprocessed = copied;
            }
        } else if !(*plan).is_done {
            next((*plan).statement.as_ptr());
        }
        dispatch::after(plan);
        finish();
        if !load.is_null() {
            files::create::load(load);
        }
    }
}

fn discards_all(statement: Tree) -> bool {
    // SAFETY: the caller has checked the tag.
    unsafe { (*statement.as_ptr().cast::<pg_sys::DiscardStmt>()).target == pg_sys::DiscardMode::DISCARD_ALL }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::ProcessUtility_hook;
        pg_sys::ProcessUtility_hook = Some(process_utility);
    }
}
