//! Adjusts the statements that create or change real tables before PostgreSQL runs them.

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, AlterTableType as At, NodeTag as Tag};

use super::{
    call::call,
    detach, drops, enum_labels,
    layout::Layout,
    new_tables::OPTIONS,
    plan::{Plan, edit},
    real_constraints::{has_invalid_index, is_being_restored},
    real_tables::require_shared_rows,
    restore, unlogged,
};
use crate::{
    catalog::{
        extension_version, real_tables,
        table::Table,
        table_changes::{self, Change, Options},
    },
    convert::relabel,
    delta::{self, bulk},
    error::{Error, OrRaise},
    gucs,
    legacy::older_views,
    mesh,
    pg::{catalog, compat, config, locks, node, privilege, xact},
    table,
};

/// The storage option that marks a real table in a dump. PostgreSQL would reject it, so it is taken out of each statement.
const HAS_COLD_ROWS: &str = "has_cold_rows";

/// # Safety
/// The list holds DefElem nodes.
pub unsafe fn has_mark(options: *mut pg_sys::List) -> bool {
    // SAFETY: the list holds DefElem nodes.
    unsafe { node::members(options).into_iter().any(|option| is_mark(option)) }
}

unsafe fn is_mark(option: *mut pg_sys::DefElem) -> bool {
    // SAFETY: the name of a DefElem is a C string.
    unsafe { catalog::text((*option).defname) == HAS_COLD_ROWS }
}

/// Takes ColdFront's options out of those of CREATE TABLE, and returns the rest.
///
/// # Safety
/// The list holds DefElem nodes.
pub unsafe fn before_create(options: *mut pg_sys::List) -> *mut pg_sys::List {
    let mut layout = Layout::default();
    // SAFETY: the list holds DefElem nodes.
    unsafe {
        // Outside a restore, the option comes from a definition that was copied for a new table.
        let has_cold_rows = has_mark(options) && (table::is_loading_dump() || config::is_binary_upgrade());
        let others = node::members(layout.take(options, false)).into_iter().filter(|option| !is_mark(*option));
        OPTIONS.set(Some(Options { has_cold_rows, partition_by: layout.partition_by, sort_by: layout.sort_by }));
        node::list(others)
    }
}

/// Returns the real table that a statement names, if the user owns it.
unsafe fn owned(range: *mut pg_sys::RangeVar) -> Option<pg_sys::Oid> {
    // SAFETY: `range` is null or a RangeVar.
    let table = unsafe { catalog::resolve(range) };
    (real_tables::is_real_table(table) && privilege::owns_relation(table, privilege::current_user())).then_some(table)
}

/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn handle(plan: &mut Plan) {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let statement = (*plan.statement).utilityStmt;
        drops::prepare(statement);
        match (*statement).type_ {
            Tag::T_AlterTableStmt if convert_view(&*statement.cast()) => {
                (plan.statement, plan.is_done) = (node::copy(plan.statement), true);
            }
            Tag::T_AlterTableStmt => {
                let alter = &*statement.cast::<pg_sys::AlterTableStmt>();
                settle_bulk_writes(alter.relation);
                for command in node::members::<pg_sys::AlterTableCmd>(alter.cmds) {
                    if (*command).subtype == At::AT_AttachPartition {
                        settle_bulk_writes((*(*command).def.cast::<pg_sys::PartitionCmd>()).name);
                    } else if (*command).subtype == At::AT_DetachPartition {
                        detach::prepare(alter.relation, &*(*command).def.cast::<pg_sys::PartitionCmd>());
                    }
                }
                before_alter(plan);
            }
            Tag::T_IndexStmt => {
                let index = &*statement.cast::<pg_sys::IndexStmt>();
                settle_bulk_writes(index.relation);
                if index.unique && index.concurrent && owned(index.relation).is_some() && !can_build_concurrently() {
                    pgrx::notice!(
                        "coldfront: writes to {} wait until the unique index is complete",
                        catalog::text((*index.relation).relname)
                    );
                    edit::<pg_sys::IndexStmt>(plan).concurrent = false;
                }
            }
            Tag::T_AlterEnumStmt => enum_labels::prepare(&*statement.cast()),
            Tag::T_CreateTrigStmt => refuse_repack(&*statement.cast()),
            Tag::T_CopyStmt if table::is_loading_dump() => refuse_partial_restore(&*statement.cast()),
            Tag::T_TruncateStmt if restore::is_restoring() => skip_truncate_of_restore(plan),
            _ => {}
        }
    }
}

/// A concurrent build cannot wait for the writers on other servers. PostgreSQL would reject it in a transaction block or a
/// function, where earlier releases have accepted it.
fn can_build_concurrently() -> bool {
    // SAFETY: the function only reads the state of the transaction.
    let is_in_block =
        unsafe { pg_sys::IsInTransactionBlock(xact::is_running(pg_sys::CommandTag::CMDTAG_CREATE_INDEX)) };
    !is_in_block && !mesh::is_member()
}

/// Runs SET ACCESS METHOD iceberg on the view of a registered relation. Returns false for any other statement.
unsafe fn convert_view(alter: &pg_sys::AlterTableStmt) -> bool {
    // SAFETY: `cmds` is a list of AlterTableCmds, whose names are null or C strings.
    let view = unsafe {
        let [command] = node::members::<pg_sys::AlterTableCmd>(alter.cmds)[..] else { return false };
        let is_wanted = (*command).subtype == At::AT_SetAccessMethod && catalog::text((*command).name) == "iceberg";
        if is_wanted { catalog::resolve(alter.relation) } else { return false }
    };
    let Some(entry) = Table::find_as(view, b"v") else { return false };
    extension_version::check().or_raise();
    privilege::require_owner(view);
    if !entry.has_hot_table() && older_views::has_older_members() {
        let message = format!(
            "coldfront: cannot convert {}, because a member of the mesh has an older release",
            entry.relation()
        );
        Error::refused(sqlstate::NOT_IN_PREREQUISITE_STATE, message, "Update the extension on all servers first.")
            .raise();
    }
    // The conversion reads the catalogs with queries, which would miss what other transactions have added since.
    if xact::uses_transaction_snapshot() {
        let message = format!("coldfront: cannot convert {} at this isolation level", entry.relation());
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Use READ COMMITTED.").raise();
    }
    delta::adoption::prepare(&entry);
    call::<()>(view, "SELECT coldfront._convert_view($1::pg_catalog.regclass)", &[]);
    Table::real_table_of(entry.cold()).and_then(delta::count_heap_part);
    true
}

/// Returns the real tables among a table and its descendants.
fn real_parts(table: pg_sys::Oid, lock: u32) -> impl Iterator<Item = pg_sys::Oid> {
    catalog::with_descendants(table, lock).into_iter().filter(|part| real_tables::is_real_table(*part))
}

/// A pending bulk write has neither index entries nor new columns.
unsafe fn settle_bulk_writes(range: *mut pg_sys::RangeVar) {
    // SAFETY: `range` is a RangeVar.
    let table = if bulk::has_pending() { unsafe { catalog::resolve(range) } } else { return };
    if matches!(catalog::relation_kind(table), b'r' | b'p') {
        for delta in real_parts(table, pg_sys::NoLock).filter_map(Table::foreign_table_of).filter_map(delta::of) {
            xact::with_snapshot(|| bulk::settle(delta)).or_raise();
        }
    }
}

unsafe fn before_alter(plan: &mut Plan) {
    // SAFETY: `cmds` is a list of AlterTableCmds, whose subtype determines the type of `def`.
    unsafe {
        let original = &*(*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        let table = owned(original.relation);
        if restore::is_restoring() {
            skip_validation(plan, catalog::resolve(original.relation));
        }
        OPTIONS.take();
        prepare_type_changes(plan);
        let Some(table) = table else { return };
        let alter = edit::<pg_sys::AlterTableStmt>(plan);
        let commands = node::members::<pg_sys::AlterTableCmd>(alter.cmds);
        pg_sys::LockRelationOid(table, pg_sys::AlterTableGetLockLevel(alter.cmds));
        unlogged::convert_to_heap(table, alter);
        let foreign_table = Table::foreign_table_of(table);
        // An index build would reject duplicates in the heap part before its key could become unchecked.
        if gucs::tables::unchecked_keys() && commands.iter().any(|command| (**command).subtype == At::AT_AddConstraint)
        {
            call::<()>(table, "SELECT coldfront._drain($2) WHERE $1 IS NOT NULL", &[foreign_table.into()]);
        }
        let (mut layout, mut has_options) = (Layout::default(), false);
        layout.take_from_alter(alter);
        // The former terms must not stand in the way of the statement's changes of columns.
        if commands.iter().any(|command| [At::AT_AlterColumnType, At::AT_DropColumn].contains(&(**command).subtype))
            && let Some(entry) = Table::find_as(table, b"r")
        {
            let [partition_by, sort_by] =
                [&layout.partition_by, &layout.sort_by].map(|new| new.as_ref().map(|_| Vec::new()));
            Layout { partition_by, sort_by }.apply(&entry.schema, &entry.table);
        }
        for command in commands {
            match (*command).subtype {
                At::AT_AddColumn => compat::store_generated((*command).def.cast()),
                At::AT_ResetRelOptions if foreign_table.is_none() && has_mark((*command).def.cast()) => {
                    locks::relation_xact(table);
                    table_changes::note(table, Change::Created(Options::default()));
                }
                At::AT_SetRelOptions | At::AT_ResetRelOptions => has_options = true,
                _ => {}
            }
        }
        if has_options {
            let reset = node::make::<pg_sys::AlterTableCmd>();
            let mark = pg_sys::makeDefElem(node::c_string(HAS_COLD_ROWS), std::ptr::null_mut(), -1);
            ((*reset).subtype, (*reset).def) = (At::AT_ResetRelOptions, node::list([mark]).cast());
            alter.cmds = pg_sys::lcons(reset.cast(), alter.cmds);
            let Layout { partition_by, sort_by } = layout;
            table_changes::note(table, Change::Options(Options { has_cold_rows: true, partition_by, sort_by }));
        }
    }
}

/// Notes whether the cold rows can stay as they are, or must be converted.
unsafe fn prepare_type_changes(plan: &mut Plan) {
    // SAFETY: the statement is an AlterTableStmt, which is changed only in a copy.
    unsafe {
        let changes_of_type = |alter: &pg_sys::AlterTableStmt| {
            let commands = node::members::<pg_sys::AlterTableCmd>(alter.cmds);
            commands.into_iter().filter(|command| (**command).subtype == At::AT_AlterColumnType)
        };
        let original = &*(*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        if changes_of_type(original).next().is_none() {
            return;
        }
        let table = catalog::resolve(original.relation);
        if matches!(catalog::relation_kind(table), b'r' | b'p')
            && privilege::owns_relation(table, privilege::current_user())
            && real_parts(table, pg_sys::NoLock).next().is_some()
        {
            locks::relation_xact(table);
            let alter = edit::<pg_sys::AlterTableStmt>(plan);
            // The other commands may fill or validate rows during the same scan.
            let is_widening = |command: *mut pg_sys::AlterTableCmd| match (*command).subtype {
                At::AT_AlterColumnType => {
                    prepare_type_change(table, &*command) || {
                        require_shared_rows(table, pg_sys::InvalidOid);
                        false
                    }
                }
                kind => {
                    [At::AT_DropColumn, At::AT_ColumnDefault, At::AT_DropNotNull, At::AT_DropConstraint].contains(&kind)
                }
            };
            if node::members(alter.cmds).into_iter().map(is_widening).fold(true, |all, one| all & one) {
                real_parts(table, pg_sys::AccessExclusiveLock)
                    .filter(|part| !has_invalid_index(*part))
                    .for_each(|part| table_changes::note(part, Change::Widened));
            }
        }
    }
}

/// Returns true if the lake can follow the change without new rows, and keys compare as before.
unsafe fn prepare_type_change(table: pg_sys::Oid, command: &pg_sys::AlterTableCmd) -> bool {
    // SAFETY: the command belongs to a copy of the statement, and its definition is a ColumnDef with a type name.
    unsafe {
        let (column, name) = (command.def.cast::<pg_sys::ColumnDef>(), catalog::text(command.name));
        let (mut ty, mut typmod) = (pg_sys::InvalidOid, -1);
        pg_sys::typenameTypeIdAndMod(std::ptr::null_mut(), (*column).typeName, &raw mut ty, &raw mut typmod);
        let collation = pg_sys::GetColumnDefCollation(std::ptr::null_mut(), column, ty);
        let query = "SELECT coldfront._keeps_values($1::pg_catalog.regclass, $2::pg_catalog.name, $3, $4, $5)";
        let (former, using) =
            (pg_sys::get_atttype(table, pg_sys::get_attnum(table, command.name)), (*column).raw_default);
        let is_plain = is_plain_conversion(using, &name, (ty, typmod));
        match call(table, query, &[name.as_str().into(), ty.into(), typmod.into(), collation.into()]) {
            // PostgreSQL reports the missing column.
            None => return true,
            Some(true) => return is_plain && !relabel::may_change_equality(former, ty),
            Some(false) => {}
        }
        real_parts(table, pg_sys::AccessExclusiveLock).for_each(|part| table_changes::note(part, Change::Converted));
        // Unless PostgreSQL rewrites the table, the cold rows get the assignment cast. COALESCE makes it rewrite for any
        // other conversion. It would turn a literal into a text, but a literal causes a rewrite anyway.
        let has_cast =
            pg_sys::can_coerce_type(1, &raw const former, &raw const ty, pg_sys::CoercionContext::COERCION_ASSIGNMENT);
        if !(using.is_null() || (is_plain && has_cast) || (*using).type_ == Tag::T_A_Const) {
            let wrapped = node::make::<pg_sys::CoalesceExpr>();
            ((*wrapped).args, (*wrapped).location) = (node::list([using]), -1);
            (*column).raw_default = wrapped.cast();
        }
        false
    }
}

/// Whether a USING clause is absent, or only names the column and perhaps casts it to its new type.
unsafe fn is_plain_conversion(using: *mut pg_sys::Node, column: &str, new_type: (pg_sys::Oid, i32)) -> bool {
    // SAFETY: `using` is null or a raw expression, and each cast follows a check of the tag.
    unsafe {
        if let Some(cast) = node::cast::<pg_sys::TypeCast>(using) {
            let mut named = (pg_sys::InvalidOid, -1);
            pg_sys::typenameTypeIdAndMod(std::ptr::null_mut(), (*cast).typeName, &raw mut named.0, &raw mut named.1);
            return named == new_type && is_plain_conversion((*cast).arg, column, new_type);
        }
        using.is_null()
            || node::cast::<pg_sys::ColumnRef>(using).is_some_and(|reference| {
                matches!(node::members::<pg_sys::String>((*reference).fields)[..],
                    [name] if (*name).type_ == Tag::T_String && catalog::text((*name).sval) == column)
            })
    }
}

unsafe fn skip_validation(plan: &mut Plan, table: pg_sys::Oid) {
    // SAFETY: the statement is an AlterTableStmt, and the definition of ADD CONSTRAINT is a Constraint.
    unsafe {
        let foreign_keys = |statement: *mut pg_sys::Node| {
            let commands = node::members::<pg_sys::AlterTableCmd>((*statement.cast::<pg_sys::AlterTableStmt>()).cmds);
            let added = commands.into_iter().filter(|command| (**command).subtype == At::AT_AddConstraint);
            added.map(|command| (*command).def.cast::<pg_sys::Constraint>()).filter(|constraint| {
                (**constraint).contype == pg_sys::ConstrType::CONSTR_FOREIGN
                    && [table, catalog::resolve((**constraint).pktable)]
                        .into_iter()
                        .filter(|side| *side != pg_sys::InvalidOid)
                        .any(|side| real_parts(side, pg_sys::NoLock).any(is_being_restored))
            })
        };
        if foreign_keys((*plan.statement).utilityStmt).next().is_some() {
            foreign_keys(edit(plan)).for_each(|constraint| (*constraint).skip_validation = true);
        }
    }
}

/// pg_repack copies all rows with a query and exchanges the storage, which would duplicate the cold rows.
unsafe fn refuse_repack(trigger: &pg_sys::CreateTrigStmt) {
    // SAFETY: a trigger has a name and a relation.
    let repacked = unsafe { owned(trigger.relation).filter(|_| catalog::text(trigger.trigname) == "repack_trigger") };
    if let Some(table) = repacked {
        let message = format!("coldfront: cannot use pg_repack on {}", catalog::qualified_name(table));
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            message,
            "Use VACUUM FULL, which rewrites only the undrained rows.",
        )
        .raise();
    }
}

/// A dump of single tables has neither their cold rows nor the objects that refer to them.
unsafe fn refuse_partial_restore(copy: &pg_sys::CopyStmt) {
    // SAFETY: the relation of a COPY is null or a RangeVar.
    let table = unsafe { catalog::resolve(copy.relation) };
    let is_unbound = copy.is_from && real_tables::is_real_table(table) && Table::foreign_table_of(table).is_none();
    if is_unbound && call(table, "SELECT coldfront._awaits_registry($1::pg_catalog.regclass)", &[]) != Some(true) {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: cannot restore {}, because the dump lacks its cold rows",
                catalog::qualified_name(table)
            ),
            "Restore a dump of the whole database, or export the table with COPY TO.",
        )
        .raise();
    }
}

/// A parallel restore truncates each new table before it loads it, which must not remove the original's cold rows.
unsafe fn skip_truncate_of_restore(plan: &mut Plan) {
    // SAFETY: the statement is a TruncateStmt, whose relations are RangeVars.
    unsafe {
        let truncate = &*(*plan.statement).utilityStmt.cast::<pg_sys::TruncateStmt>();
        if let [range] = node::members::<pg_sys::RangeVar>(truncate.relations)[..]
            && let Some(table) = owned(range).filter(|_| !(*range).inh)
            && call(table, "SELECT pg_catalog.pg_relation_size($1) OPERATOR(pg_catalog.=) 0", &[]) == Some(true)
            // Another worker may load the registry while the statement runs.
            && is_being_restored(table)
        {
            (plan.statement, plan.is_done) = (node::copy(plan.statement), true);
        }
    }
}
