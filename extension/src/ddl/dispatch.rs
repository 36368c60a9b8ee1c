//! Dispatches a utility statement to the handlers that run before and after it.

use std::ffi::CStr;

use pgrx::{PgMemoryContexts, is_a, pg_guard, pg_sys};

use super::{
    analyze, copy, current_catalogs, dump, extension_locks, files, former_names, guard, late_locks, like,
    owner::NewOwner,
    plan::{Drops, Plan},
    real_statements, rename, replication, restore_labels, rollups, tiered_tables, triggers, types, using_iceberg,
    views,
};
use crate::{
    engine::session,
    error::OrRaise,
    pg::{config, node, xact},
    watermark,
};

/// Runs the handlers. Returns null if the statement needs no special handling.
#[pg_guard]
pub unsafe extern "C-unwind" fn before(statement: *mut pg_sys::PlannedStmt) -> *mut Plan {
    // SAFETY: the utility hook passes a valid PlannedStmt.
    let plan = unsafe {
        current_catalogs::note_statement((*statement).utilityStmt);
        prepare(statement)
    };
    let does_nothing = plan.statement == statement
        && plan.analyze.is_none()
        && plan.domain.is_none()
        && plan.owner.is_none()
        && plan.view.is_none()
        && plan.to_hide.is_null()
        && plan.renamed.is_none()
        && plan.replication.is_none()
        && plan.drops.entries.is_empty()
        && !plan.is_block
        && !plan.sets_watermark
        && !plan.has_snapshot
        && plan.settings.is_none();
    if does_nothing {
        return std::ptr::null_mut();
    }
    PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(plan)
}

/// Completes a statement that has run. Note that COMMIT or ROLLBACK inside a DO or CALL may have freed its plan.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(plan: *mut Plan) {
    // SAFETY: `before` allocated the plan in a context that outlives the statement.
    unsafe {
        if (*plan).has_snapshot {
            pg_sys::PopActiveSnapshot();
        }
        if let Some(level) = (*plan).settings {
            config::end_settings(level);
        }
        if let Some(statement) = (*plan).analyze {
            analyze::run(statement);
        }
        if let Some(domain) = &(*plan).domain {
            domain.validate();
        }
        like::drop_sources(&(*plan).like_sources);
        if let Some(owner) = &(*plan).owner {
            owner.propagate();
        }
        if let Some(pending) = &(*plan).view {
            pending.complete();
        }
        if let Some(renamed) = &(*plan).renamed {
            rename::propagate(renamed);
        }
        if let Some(subject) = &(*plan).replication {
            subject.complete();
        }
        using_iceberg::drop(&(*plan).drops);
        if (*plan).sets_watermark && watermark::must_wait() {
            watermark::await_minimum().or_raise();
        }
        if (*plan).is_block {
            // If the block caught an error that prevents the commit, report that now rather than at COMMIT.
            session::with(|s| s.refuse_doomed()).or_raise();
        }
    }
}

/// Calls the handlers for the statement's node type.
unsafe fn prepare(statement: *mut pg_sys::PlannedStmt) -> Plan {
    let mut plan = Plan {
        statement,
        analyze: None,
        like_sources: Vec::new(),
        domain: None,
        copy_cold: None,
        transfer: std::ptr::null_mut(),
        load: std::ptr::null(),
        owner: None,
        view: None,
        is_done: false,
        renamed: None,
        replication: None,
        to_hide: std::ptr::null_mut(),
        drops: Drops::default(),
        sets_watermark: false,
        is_block: false,
        has_snapshot: false,
        settings: None,
    };
    if !xact::can_use_engine() || guard::is_suspended() {
        return plan;
    }
    // SAFETY: casts follow tag checks.
    unsafe {
        rollups::handle(&mut plan);
        plan.replication = replication::before((*statement).utilityStmt);
        if restore_labels::handle(&mut plan) || dump::handle(&mut plan) {
            return plan;
        }
        views::handle(&mut plan);
        former_names::redirect(&mut plan);
        tiered_tables::redirect(&mut plan);
        let node = (*plan.statement).utilityStmt;
        real_statements::handle(&mut plan);
        if plan.is_done {
            return plan;
        }
        if is_a(node, pg_sys::NodeTag::T_DoStmt) || is_a(node, pg_sys::NodeTag::T_CallStmt) {
            plan.is_block = true;
        } else if let Some(set) = node::cast::<pg_sys::VariableSetStmt>(node) {
            let name = (*set).name;
            plan.sets_watermark = !name.is_null() && CStr::from_ptr(name) == c"coldfront.min_watermark";
        } else if let Some(begin) = node::cast::<pg_sys::TransactionStmt>(node) {
            use pg_sys::TransactionStmtKind::{TRANS_STMT_BEGIN, TRANS_STMT_START};
            // Wait now, because the transaction may keep the snapshot of its first query.
            if watermark::must_wait() && [TRANS_STMT_BEGIN, TRANS_STMT_START].contains(&(*begin).kind) {
                watermark::await_minimum().or_raise();
            }
        } else if is_a(node, pg_sys::NodeTag::T_CopyStmt) {
            if !files::handle(&mut plan) {
                copy::handle(&mut plan);
            }
            plan.has_snapshot = late_locks::lock_first((*plan.statement).utilityStmt);
        } else if is_a(node, pg_sys::NodeTag::T_ExecuteStmt)
            || is_a(node, pg_sys::NodeTag::T_ExplainStmt)
            || is_a(node, pg_sys::NodeTag::T_CreateTableAsStmt)
        {
            plan.has_snapshot = late_locks::lock_first(node);
            using_iceberg::handle(&mut plan);
        } else if is_a(node, pg_sys::NodeTag::T_CreateStmt) || is_a(node, pg_sys::NodeTag::T_CreateForeignTableStmt) {
            files::create::handle(&mut plan);
            like::handle(&mut plan);
            using_iceberg::handle(&mut plan);
        } else if is_a(node, pg_sys::NodeTag::T_DropStmt) {
            guard::refuse_drop_of_tier(node.cast());
            using_iceberg::before_drop(&mut plan);
            extension_locks::before_drop(&*node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_AlterExtensionStmt) {
            extension_locks::before_update(&*node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_AlterDomainStmt) {
            plan.domain = types::AlteredDomain::new(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_AlterTableStmt) {
            guard::refuse_alter(node.cast());
            plan.owner = NewOwner::of(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_VacuumStmt) {
            analyze::handle(&mut plan);
        } else if is_a(node, pg_sys::NodeTag::T_RenameStmt) {
            plan.renamed = rename::before_rename(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_AlterObjectSchemaStmt) {
            plan.renamed = rename::before_move(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_ViewStmt) {
            guard::refuse_replace(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_CreateTrigStmt) {
            guard::refuse_attached("trigger", (*node.cast::<pg_sys::CreateTrigStmt>()).relation);
            triggers::refuse_inert(node.cast());
        } else if is_a(node, pg_sys::NodeTag::T_CreatePolicyStmt) {
            guard::refuse_attached("policy", (*node.cast::<pg_sys::CreatePolicyStmt>()).table);
        } else if is_a(node, pg_sys::NodeTag::T_RuleStmt) {
            guard::refuse_attached("rule", (*node.cast::<pg_sys::RuleStmt>()).relation);
        }
    }
    plan
}
