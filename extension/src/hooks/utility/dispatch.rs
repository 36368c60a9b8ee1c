//! Dispatches a utility statement to the handlers that run before and after it.

use std::ffi::c_char;

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use crate::{
    catalog::installation,
    catalog_queries::current_catalogs,
    ddl::{
        alter_table::{self, new_constraints, owner::NewOwner, rename},
        alter_type::{self, enum_labels},
        analyze,
        copy::{self, files},
        create_index,
        create_table::{like, using_iceberg},
        drops, extension_locks,
        guard::{self, list_partitions, rights, storage_exchange, views},
        locks_before_snapshot,
        plan::Plan,
        replication, restore_session, rollups, tiered_tables,
    },
    dump::{self, dump_reads, restore_labels, restore_loads},
    engine::session,
    error::OrRaise,
    pg::{config, tree::Tree, xact},
    table, watermark,
};

/// Runs the handlers. Returns null if the statement needs no special handling.
#[pg_guard]
pub extern "C-unwind" fn before(
    statement: Tree<pg_sys::PlannedStmt>,
    text: *const c_char,
    is_top_level: bool,
) -> *mut Plan {
    statement.utility_stmt().into_iter().for_each(current_catalogs::note_statement);
    let plan = prepare(statement, is_top_level.then_some(text));
    let does_nothing = plan.statement == statement
        && plan.analyze.is_none()
        && plan.domain.is_none()
        && plan.verification.is_none()
        && plan.dump_cursor.is_none()
        && plan.owner.is_none()
        && plan.renamed.is_none()
        && plan.replication.is_none()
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
        (*plan).verification = None;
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
        (*plan).dump_cursor.into_iter().for_each(dump_reads::cursor_declared);
        like::drop_sources(&(*plan).like_sources);
        if let Some(owner) = &(*plan).owner {
            owner.propagate();
        }
        if let Some(renamed) = &(*plan).renamed {
            rename::propagate(renamed);
        }
        if let Some(subject) = &(*plan).replication {
            subject.complete();
        }
        if (*plan).sets_watermark && watermark::must_wait() {
            watermark::await_minimum().or_raise();
        }
        if (*plan).is_block {
            // If the block caught an error that prevents the commit, report that now rather than at COMMIT.
            session::with(|s| s.refuse_doomed()).or_raise();
        }
    }
}

/// A block can create the extension, a label must not be ignored for the lack of it, and a watermark needs none.
fn applies_without_extension(statement: Tree) -> bool {
    use pg_sys::NodeTag::{T_CallStmt, T_DoStmt, T_SecLabelStmt, T_TransactionStmt, T_VariableSetStmt};
    matches!(statement.tag(), T_CallStmt | T_DoStmt | T_SecLabelStmt | T_TransactionStmt | T_VariableSetStmt)
}

/// Calls the handlers for the statement's node type.
fn prepare(statement: Tree<pg_sys::PlannedStmt>, client_text: Option<*const c_char>) -> Plan {
    let mut plan = Plan {
        statement,
        client_text,
        dump_cursor: None,
        analyze: None,
        like_sources: Vec::new(),
        domain: None,
        verification: None,
        transfer: std::ptr::null_mut(),
        load: std::ptr::null(),
        owner: None,
        is_done: false,
        renamed: None,
        replication: None,
        sets_watermark: false,
        is_block: false,
        has_snapshot: false,
        settings: None,
    };
    if !xact::can_use_engine() || guard::is_suspended() {
        return plan;
    }
    let original = plan.utility();
    if !applies_without_extension(original) && !installation::is_present() {
        return plan;
    }
    rights::refuse_early(original);
    rollups::handle(&mut plan);
    plan.replication = replication::before(original);
    if restore_labels::handle(&mut plan) || dump::handle(&mut plan) {
        return plan;
    }
    views::handle(&mut plan);
    tiered_tables::redirect(&mut plan);
    let node = plan.utility();
    // The next step would lock the extension's tables one by one.
    if let Some(drop) = node.downcast::<pg_sys::DropStmt>() {
        extension_locks::before_drop(drop);
    }
    prepare_real_tables(&mut plan);
    if plan.is_done {
        return plan;
    }
    if node.is::<pg_sys::DoStmt>() || node.is::<pg_sys::CallStmt>() {
        plan.is_block = true;
    } else if let Some(set) = node.downcast::<pg_sys::VariableSetStmt>() {
        plan.sets_watermark = set.name() == Some(c"coldfront.min_watermark");
    } else if let Some(begin) = node.downcast::<pg_sys::TransactionStmt>() {
        use pg_sys::TransactionStmtKind::{TRANS_STMT_BEGIN, TRANS_STMT_START};
        // Wait now, because the transaction may keep the snapshot of its first query.
        if watermark::must_wait() && [TRANS_STMT_BEGIN, TRANS_STMT_START].contains(&begin.kind()) {
            watermark::await_minimum().or_raise();
        }
    } else if let Some(statement) = node.downcast::<pg_sys::CopyStmt>() {
        list_partitions::refuse_copy(statement);
        if !files::handle(&mut plan) {
            copy::handle(&mut plan);
        }
        plan.has_snapshot = locks_before_snapshot::lock_first(plan.utility());
    } else if node.is::<pg_sys::ExecuteStmt>()
        || node.is::<pg_sys::ExplainStmt>()
        || node.is::<pg_sys::CreateTableAsStmt>()
    {
        plan.has_snapshot = locks_before_snapshot::lock_first(node);
        using_iceberg::handle(&mut plan);
    } else if node.is::<pg_sys::CreateStmt>() || node.is::<pg_sys::CreateForeignTableStmt>() {
        files::create::handle(&mut plan);
        like::handle(&mut plan);
        using_iceberg::handle(&mut plan);
    } else if let Some(drop) = node.downcast::<pg_sys::DropStmt>() {
        guard::refuse_drop_of_tier(drop);
    } else if let Some(truncate) = node.downcast::<pg_sys::TruncateStmt>() {
        truncate.relations().iter().for_each(|name| guard::refuse_for_foreign_table("truncate", name));
    } else if let Some(alter) = node.downcast::<pg_sys::AlterExtensionStmt>() {
        extension_locks::before_update(alter);
    } else if let Some(alter) = node.downcast::<pg_sys::AlterDomainStmt>() {
        plan.domain = alter_type::AlteredDomain::new(alter);
    } else if let Some(alter) = node.downcast::<pg_sys::AlterTableStmt>() {
        guard::refuse_alter(alter);
        plan.owner = NewOwner::of(alter);
        plan.verification = new_constraints::prepare(alter);
    } else if node.is::<pg_sys::VacuumStmt>() {
        analyze::handle(&mut plan);
    } else if let Some(rename) = node.downcast::<pg_sys::RenameStmt>() {
        plan.renamed = rename::before_rename(rename);
    } else if let Some(alter) = node.downcast::<pg_sys::AlterObjectSchemaStmt>() {
        plan.renamed = rename::before_move(alter);
    } else if let Some(create) = node.downcast::<pg_sys::ViewStmt>() {
        guard::refuse_replace(create);
    } else if let Some(create) = node.downcast::<pg_sys::CreateTrigStmt>() {
        guard::refuse_attached("trigger", create.relation());
        guard::refuse_for_foreign_table("create a trigger on", create.relation());
    } else if let Some(create) = node.downcast::<pg_sys::CreatePolicyStmt>() {
        guard::refuse_attached("policy", create.table());
    } else if let Some(create) = node.downcast::<pg_sys::RuleStmt>() {
        guard::refuse_attached("rule", create.relation());
    }
    plan
}

/// Adjusts the statements that change or drop real tables.
fn prepare_real_tables(plan: &mut Plan) {
    use pg_sys::NodeTag as Tag;
    let statement = plan.utility();
    drops::prepare(statement);
    match statement.tag() {
        Tag::T_AlterTableStmt => alter_table::prepare(plan),
        Tag::T_IndexStmt => create_index::prepare(plan),
        Tag::T_AlterEnumStmt => enum_labels::prepare(statement.expect_kind()),
        Tag::T_CreateTrigStmt => storage_exchange::refuse_repack(statement.expect_kind()),
        Tag::T_CopyStmt if table::is_loading_dump() => restore_loads::refuse_partial_restore(statement.expect_kind()),
        Tag::T_TruncateStmt if restore_session::is_restoring() => restore_loads::skip_truncate_of_restore(plan),
        _ => {}
    }
}
