//! Utility statements on a tiered table, which PostgreSQL runs on its whole tree.
//!
//! The application's partitions belong to the hot table, so statements about them are redirected there. Changes of the hot
//! table's columns and constraints must reach the cold rows, so they are redirected to the tiered table.

use coldfront_core::sqlstate;
use pgrx::{
    Spi,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, RangeVar},
};

use super::{
    call::call,
    drops::archived_names,
    plan::Plan,
    restore_session, syntax,
    tier_roles::{Role, refuse_for_part, role},
};
use crate::{
    catalog::{installation, table::Table},
    error::{Error, OrRaise},
    pg::{
        catalog, compat, config, node, partition, privilege,
        tree::{Builder, Tree},
        xact,
    },
    table,
};

fn name_of(build: Builder, relation: pg_sys::Oid) -> Tree<RangeVar> {
    let (schema, name) = catalog::schema_and_name(relation);
    build.range_var(&schema, &name)
}

/// Returns the name of the tiered table if `range` names its hot table, without ONLY.
fn whole_for_hot(range: Tree<RangeVar>) -> Option<Tree<RangeVar>> {
    let (entry, _) = role(syntax::resolve(range)).filter(|(_, role)| *role == Role::Hot && range.inh())?;
    entry.require_converted().or_raise();
    Some(name_of(range.builder(), entry.view()))
}

/// Returns the name of the hot table if `range` names a tiered table.
fn hot_for_whole(range: Tree<RangeVar>) -> Option<Tree<RangeVar>> {
    let (entry, _) = role(syntax::resolve(range)).filter(|(_, role)| *role == Role::Whole)?;
    entry.hot().map(|hot| name_of(range.builder(), hot))
}

pub fn redirect(plan: &mut Plan) {
    let statement = plan.utility();
    if config::is_binary_upgrade() || (table::is_loading_dump() && may_come_from_dump(statement)) {
        return;
    }
    if !restore_session::prepares_load(statement, plan.client_text) {
        refuse_leaving_cold_rows(statement);
    }
    match statement.tag() {
        Tag::T_CreateStmt => {
            let create = statement.expect_kind::<pg_sys::CreateStmt>();
            let Some(parent) = create.inh_relations().first() else { return };
            let tiered = role(syntax::resolve(parent)).filter(|_| create.partbound().is_some());
            let Some(hot) = tiered.and_then(|(entry, _)| entry.hot()) else { return };
            let create = plan.edit::<pg_sys::CreateStmt>();
            let parents = create.builder().list([name_of(create.builder(), hot)]);
            // SAFETY: the statement is a private copy, in the memory context of the new names.
            unsafe {
                let create = &mut *create.as_ptr();
                create.inhRelations = parents.as_ptr();
                // The default access method may be iceberg.
                if create.accessMethod.is_null() && create.partspec.is_null() {
                    create.accessMethod = node::c_string("heap");
                }
            }
        }
        Tag::T_AlterTableStmt => redirect_alter(plan),
        Tag::T_RenameStmt => {
            let rename = statement.expect_kind::<pg_sys::RenameStmt>();
            let kinds = [pg_sys::ObjectType::OBJECT_COLUMN, pg_sys::ObjectType::OBJECT_TABCONSTRAINT];
            if let Some(whole) =
                kinds.contains(&rename.rename_type()).then(|| whole_for_hot(rename.relation()?)).flatten()
            {
                let rename = plan.edit::<pg_sys::RenameStmt>();
                rename.set_relation(Some(whole));
            }
        }
        _ => {}
    }
}

/// A dump names each relation of the tree itself, so its statements must not be redirected. It has only certain forms, and
/// the others come from a session that has merely kept its settings.
fn may_come_from_dump(statement: Tree) -> bool {
    let is_tier = |relation| matches!(role(relation), Some((_, Role::Hot | Role::Cold)));
    let is_built = |relation| role(relation).is_some_and(|(table, _)| table.real_table.is_some());
    match statement.tag() {
        // A dump attaches each partition with a later statement. It truncates only tables that have no partitions.
        Tag::T_CreateStmt | Tag::T_RenameStmt | Tag::T_TruncateStmt => false,
        Tag::T_AlterTableStmt => {
            let alter = statement.expect_kind::<pg_sys::AlterTableStmt>();
            let is_recursive = alter.relation().is_some_and(|range| range.inh());
            let is_hot = matches!(role(syntax::resolve(alter.relation())), Some((_, Role::Hot)));
            let is_dumped = |command: Tree<pg_sys::AlterTableCmd>| match command.subtype() {
                At::AT_AttachPartition => {
                    let (parent, child) =
                        (syntax::resolve(alter.relation()), syntax::resolve(command.partition().name()));
                    let table_of = |relation| catalog::table_of_index(relation).unwrap_or(relation);
                    !is_built(table_of(parent)) || is_tier(table_of(child))
                }
                // The hot tier gets its rules from the whole table, so a dump names it only with ONLY.
                subtype if is_recursive && is_hot && is_about_rows(subtype) => {
                    [At::AT_AddIdentity, At::AT_EnableRowSecurity].contains(&subtype)
                }
                // A valid CHECK constraint is part of the dump's CREATE TABLE.
                At::AT_AddConstraint => {
                    let constraint = command.def().and_then(Tree::downcast::<pg_sys::Constraint>);
                    constraint.is_none_or(|it| it.contype() != pg_sys::ConstrType::CONSTR_CHECK || it.skip_validation())
                }
                At::AT_AddColumn
                | At::AT_DropColumn
                | At::AT_AlterColumnType
                | At::AT_DetachPartition
                | At::AT_ValidateConstraint => false,
                _ => true,
            };
            alter.cmds().iter().all(is_dumped)
        }
        _ => true,
    }
}

/// Cold rows belong to no partition, so they cannot leave with a list partition, or with one that has been archived.
fn refuse_leaving_cold_rows(statement: Tree) {
    let ranges = match statement.tag() {
        Tag::T_TruncateStmt => statement.expect_kind::<pg_sys::TruncateStmt>().relations().to_vec(),
        Tag::T_DropStmt
            if statement.expect_kind::<pg_sys::DropStmt>().remove_type() == pg_sys::ObjectType::OBJECT_TABLE =>
        {
            let names = statement.expect_kind::<pg_sys::DropStmt>().objects().iter();
            names.map(|name| name.to_range_var()).collect()
        }
        Tag::T_AlterTableStmt => statement
            .expect_kind::<pg_sys::AlterTableStmt>()
            .cmds()
            .iter()
            .filter(|command| command.subtype() == At::AT_DetachPartition)
            .map(|command| command.partition().name())
            .collect(),
        _ => return,
    };
    let tables: Vec<_> = ranges.iter().copied().map(syntax::resolve).collect();
    archived_names::refuse(&ranges, &tables, statement.tag() == Tag::T_DropStmt);
    // Release 0.6.0 accepted a list partition without a range level.
    let is_branch = |table: &pg_sys::Oid| partition::parent(*table).and_then(partition::ListKey::of).is_some();
    for table in tables.iter().copied().filter(is_branch) {
        if let Some((entry, Role::Hot)) = partition::parent(table).and_then(role)
            && catalog::relation_kind(entry.view()) == b'p'
            && !tables.contains(&entry.view())
        {
            if !privilege::owns_relation(table, privilege::current_user()) {
                privilege::require(table, pg_sys::ACL_TRUNCATE);
            }
            xact::with_snapshot(|| {
                call::<()>(table, "SELECT coldfront._refuse_cold_branch($1::pg_catalog.regclass)", &[])
            });
        }
    }
}

fn redirect_alter(plan: &mut Plan) {
    let alter = plan.utility().expect_kind::<pg_sys::AlterTableStmt>();
    let (relation, commands) = (syntax::resolve(alter.relation()), alter.cmds());
    let has = |is_wanted: &dyn Fn(At::Type) -> bool| commands.iter().any(|command| is_wanted(command.subtype()));
    if let Some([attach]) = commands.exactly()
        && attach.subtype() == At::AT_AttachPartition
    {
        check_generated_values(relation, syntax::resolve(attach.partition().name()));
    }
    let target = match commands.exactly() {
        Some([attach]) if attach.subtype() == At::AT_AttachPartition && catalog::relation_kind(relation) == b'I' => {
            hot_index(relation, syntax::resolve(attach.partition().name())).map(|index| name_of(alter.builder(), index))
        }
        _ if !has(&|command| !is_about_partitions(command)) => alter.relation().and_then(hot_for_whole),
        _ if has(&|command| command == At::AT_SetAccessMethod) && Table::is_cold_partition(relation) => {
            role(relation).map(|(entry, _)| refuse_for_part("change the access method of", relation, &entry))
        }
        _ if has(&is_about_rows) => alter.relation().and_then(whole_for_hot),
        _ => None,
    };
    if let Some(target) = target {
        let copy = plan.edit::<pg_sys::AlterTableStmt>();
        // SAFETY: the statement is a private copy, in the memory context of the new name.
        unsafe { (*copy.as_ptr()).relation = target.as_ptr() };
    }
    let altered = target.map_or(relation, syntax::resolve);
    if commands.iter().any(may_number_rows)
        && alter.relation().is_some_and(|range| range.inh())
        && role(altered).is_some_and(|(_, role)| role == Role::Whole)
    {
        queue_cold_partition_first(plan, altered);
    }
}

/// Examines the rows of a table that is about to become a partition somewhere below a tiered table.
fn check_generated_values(parent: pg_sys::Oid, partition: pg_sys::Oid) {
    let root = partition::with_ancestors(parent).last().unwrap_or(parent);
    let is_own = |table| {
        matches!(catalog::relation_kind(table), b'r' | b'p')
            && privilege::owns_relation(table, privilege::current_user())
    };
    if role(root).is_some_and(|(_, role)| role == Role::Whole) && is_own(parent) && is_own(partition) {
        let query = "SELECT coldfront._note_wrong_generated_values($1::pg_catalog.regclass) \
                      WHERE coldfront._has_wrong_generated_values($2::pg_catalog.regclass)";
        xact::with_snapshot(|| {
            installation::check_version().is_ok().then(|| call::<()>(root, query, &[partition.into()]))
        });
    }
}

/// Whether a command adds a column whose values may depend on the order in which the rows are visited.
fn may_number_rows(command: Tree<pg_sys::AlterTableCmd>) -> bool {
    use pg_sys::ConstrType::{CONSTR_DEFAULT, CONSTR_IDENTITY};
    let is_added = command.subtype() == At::AT_AddColumn;
    let Some(column) = is_added.then(|| command.column()) else { return false };
    let is_computed = |constraint: Tree<pg_sys::Constraint>| match constraint.contype() {
        CONSTR_DEFAULT => {
            constraint.raw_expr().is_some_and(|value| ![Tag::T_A_Const, Tag::T_TypeCast].contains(&value.tag()))
        }
        kind => kind == CONSTR_IDENTITY,
    };
    column.type_name().is_some_and(|ty| ty.names().iter().any(|name| name.sval().contains("serial")))
        || column.constraints().iter().any(is_computed)
}

/// PostgreSQL rewrites partitions in the order in which a statement first reaches them. ADD COLUMN descends into the hot table
/// before it reaches the cold partition, whereas SET STORAGE goes level by level. That command changes nothing here, because
/// every type of time column has plain storage.
fn queue_cold_partition_first(plan: &mut Plan, table: pg_sys::Oid) {
    let Some(key) = partition::key_column(table) else { return };
    // SAFETY: the statement is an AlterTableStmt, of which a copy is changed. The command is new.
    unsafe {
        let command = node::make::<pg_sys::AlterTableCmd>();
        ((*command).subtype, (*command).name) = (At::AT_SetStorage, node::c_string(&catalog::column_name(table, key)));
        (*command).def = pg_sys::makeString(node::c_string("plain")).cast();
        let alter = &mut *plan.edit::<pg_sys::AlterTableStmt>().as_ptr();
        alter.cmds = pg_sys::lappend(alter.cmds, command.cast());
    }
}

fn is_about_partitions(command: At::Type) -> bool {
    [At::AT_AttachPartition, At::AT_DetachPartition, At::AT_DetachPartitionFinalize, At::AT_SetTableSpace]
        .contains(&command)
}

fn is_about_rows(command: At::Type) -> bool {
    let columns =
        [At::AT_AddColumn, At::AT_DropColumn, At::AT_AlterColumnType, At::AT_ColumnDefault, At::AT_DropExpression];
    let constraints = [At::AT_SetNotNull, At::AT_DropNotNull, At::AT_AddConstraint, At::AT_DropConstraint];
    let others = [
        At::AT_ValidateConstraint,
        At::AT_AddIdentity,
        At::AT_SetIdentity,
        At::AT_DropIdentity,
        At::AT_EnableRowSecurity,
    ];
    [&columns[..], &constraints, &others].concat().contains(&command) || compat::sets_expression(command)
}

/// Returns the index of the hot table to which the index of a partition must be attached instead of `parent`. An index
/// that was created with ONLY gets its indexes on both tiers here.
fn hot_index(parent: pg_sys::Oid, index: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let [table, partition] = [parent, index].map(|index| catalog::table_of_index(index).unwrap_or_default());
    let (entry, _) = role(table).filter(|(_, role)| *role == Role::Whole)?;
    let hot = entry.hot().filter(|hot| partition::parent(partition) == Some(*hot))?;
    let arguments = [parent.into(), hot.into(), Table::real_table_of(entry.cold())?.into()];
    Spi::get_one_with_args("SELECT coldfront._hot_index($1, $2, $3)", &arguments)
        .map_err(|e| Error::value(sqlstate::INTERNAL, format!("coldfront: could not index {}: {e}", entry.relation())))
        .or_raise()
}
