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
    plan::{Plan, edit},
    tier_roles::{Role, refuse_for_part, role},
};
use crate::{
    catalog::{extension_version, table::Table},
    error::{Error, OrRaise},
    legacy::older_views,
    pg::{catalog, compat, config, node, partition, privilege, xact},
    table,
};

fn name_of(relation: pg_sys::Oid) -> *mut RangeVar {
    let (schema, name) = catalog::schema_and_name(relation);
    // SAFETY: both names are palloc'd.
    unsafe { pg_sys::makeRangeVar(node::c_string(&schema), node::c_string(&name), -1) }
}

/// Returns the name of the tiered table if `range` names its hot table, without ONLY.
unsafe fn whole_for_hot(range: *mut RangeVar) -> Option<*mut RangeVar> {
    // SAFETY: `range` is null or a RangeVar.
    let (entry, _) = unsafe { role(catalog::resolve(range)).filter(|(_, role)| *role == Role::Hot && (*range).inh)? };
    if catalog::relation_kind(entry.view()) == b'v' {
        older_views::refuse_tiered(&entry);
    }
    Some(name_of(entry.view()))
}

/// Returns the name of the hot table if `range` names a tiered table.
unsafe fn hot_for_whole(range: *mut RangeVar) -> Option<*mut RangeVar> {
    // SAFETY: `range` is null or a RangeVar.
    let (entry, _) = role(unsafe { catalog::resolve(range) }).filter(|(_, role)| *role == Role::Whole)?;
    entry.hot().map(name_of)
}

/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn redirect(plan: &mut Plan) {
    // A dump names each relation of the tree itself.
    if table::is_loading_dump() || config::is_binary_upgrade() {
        return;
    }
    // SAFETY: each cast follows a check of the tag, and the statement is changed only in a copy.
    unsafe {
        let statement = (*plan.statement).utilityStmt;
        refuse_cold_branches(statement);
        match (*statement).type_ {
            Tag::T_CreateStmt => {
                let create = &*statement.cast::<pg_sys::CreateStmt>();
                let Some(&parent) = node::members::<RangeVar>(create.inhRelations).first() else { return };
                let Some((entry, _)) = role(catalog::resolve(parent)).filter(|_| !create.partbound.is_null()) else {
                    return;
                };
                let create = edit::<pg_sys::CreateStmt>(plan);
                create.inhRelations = node::list(entry.hot().map(name_of));
                // The default access method may be iceberg.
                if create.accessMethod.is_null() && create.partspec.is_null() {
                    create.accessMethod = node::c_string("heap");
                }
            }
            Tag::T_AlterTableStmt => redirect_alter(plan),
            Tag::T_RenameStmt => {
                let rename = &*statement.cast::<pg_sys::RenameStmt>();
                let kinds = [pg_sys::ObjectType::OBJECT_COLUMN, pg_sys::ObjectType::OBJECT_TABCONSTRAINT];
                if let Some(whole) =
                    kinds.contains(&rename.renameType).then(|| whole_for_hot(rename.relation)).flatten()
                {
                    edit::<pg_sys::RenameStmt>(plan).relation = whole;
                }
            }
            _ => {}
        }
    }
}

/// The cold rows of a table with two partition levels belong to no list partition, so they cannot leave with one.
unsafe fn refuse_cold_branches(statement: *mut pg_sys::Node) {
    // SAFETY: each cast follows a check of the tag, and the object type or the subtype tells how a table is named.
    let tables: Vec<_> = unsafe {
        let ranges = match (*statement).type_ {
            Tag::T_TruncateStmt => node::members((*statement.cast::<pg_sys::TruncateStmt>()).relations),
            Tag::T_DropStmt
                if (*statement.cast::<pg_sys::DropStmt>()).removeType == pg_sys::ObjectType::OBJECT_TABLE =>
            {
                let names = node::members((*statement.cast::<pg_sys::DropStmt>()).objects).into_iter();
                names.map(|name| pg_sys::makeRangeVarFromNameList(name)).collect()
            }
            Tag::T_AlterTableStmt => {
                node::members::<pg_sys::AlterTableCmd>((*statement.cast::<pg_sys::AlterTableStmt>()).cmds)
                    .into_iter()
                    .filter(|command| (**command).subtype == At::AT_DetachPartition)
                    .map(|command| (*(*command).def.cast::<pg_sys::PartitionCmd>()).name)
                    .collect()
            }
            _ => return,
        };
        ranges.into_iter().map(|range| catalog::resolve(range)).collect()
    };
    for table in tables.iter().copied().filter(|table| catalog::relation_kind(*table) == b'p') {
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

unsafe fn redirect_alter(plan: &mut Plan) {
    // SAFETY: the statement is an AlterTableStmt, and the subtype of a command determines the type of its definition.
    unsafe {
        let alter = &*(*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        let (relation, commands) =
            (catalog::resolve(alter.relation), node::members::<pg_sys::AlterTableCmd>(alter.cmds));
        let has = |is_wanted: &dyn Fn(At::Type) -> bool| commands.iter().any(|command| is_wanted((**command).subtype));
        if let [attach] = commands[..]
            && (*attach).subtype == At::AT_AttachPartition
        {
            check_generated_values(relation, catalog::resolve((*(*attach).def.cast::<pg_sys::PartitionCmd>()).name));
        }
        let target = match commands[..] {
            [attach] if (*attach).subtype == At::AT_AttachPartition && catalog::relation_kind(relation) == b'I' => {
                hot_index(relation, catalog::resolve((*(*attach).def.cast::<pg_sys::PartitionCmd>()).name)).map(name_of)
            }
            _ if !has(&|command| !is_about_partitions(command)) => hot_for_whole(alter.relation),
            _ if has(&|command| command == At::AT_SetAccessMethod) && Table::is_cold_partition(relation) => {
                role(relation).map(|(entry, _)| refuse_for_part("change the access method of", relation, &entry))
            }
            _ if has(&is_about_rows) => whole_for_hot(alter.relation),
            _ => None,
        };
        if let Some(target) = target {
            edit::<pg_sys::AlterTableStmt>(plan).relation = target;
        }
        let altered = target.map_or(relation, |target| catalog::resolve(target));
        if commands.iter().any(|command| may_number_rows(*command))
            && alter.relation.as_ref().is_some_and(|range| range.inh)
            && role(altered).is_some_and(|(_, role)| role == Role::Whole)
        {
            queue_cold_partition_first(plan, altered);
        }
    }
}

/// Examines the rows of a table that is about to become a partition somewhere below a tiered table.
fn check_generated_values(parent: pg_sys::Oid, partition: pg_sys::Oid) {
    let root = std::iter::successors(Some(parent), |table| partition::parent(*table)).last().unwrap_or(parent);
    let is_own = |table| {
        matches!(catalog::relation_kind(table), b'r' | b'p')
            && privilege::owns_relation(table, privilege::current_user())
    };
    if role(root).is_some_and(|(_, role)| role == Role::Whole) && is_own(parent) && is_own(partition) {
        let query = "SELECT coldfront._note_wrong_generated_values($1::pg_catalog.regclass) \
                      WHERE coldfront._has_wrong_generated_values($2::pg_catalog.regclass)";
        xact::with_snapshot(|| {
            extension_version::check().is_ok().then(|| call::<()>(root, query, &[partition.into()]))
        });
    }
}

/// Whether a command adds a column whose values may depend on the order in which the rows are visited.
unsafe fn may_number_rows(command: *mut pg_sys::AlterTableCmd) -> bool {
    use pg_sys::ConstrType::{CONSTR_DEFAULT, CONSTR_IDENTITY};
    // SAFETY: the subtype of a command determines the type of its definition, whose lists hold nodes of these types.
    unsafe {
        let is_added = (*command).subtype == At::AT_AddColumn;
        let Some(column) = is_added.then(|| &*(*command).def.cast::<pg_sys::ColumnDef>()) else { return false };
        let is_computed = |constraint: *mut pg_sys::Constraint| match (*constraint).contype {
            CONSTR_DEFAULT => ![Tag::T_A_Const, Tag::T_TypeCast].contains(&(*(*constraint).raw_expr).type_),
            kind => kind == CONSTR_IDENTITY,
        };
        catalog::text(pg_sys::NameListToString((*column.typeName).names)).contains("serial")
            || node::members(column.constraints).into_iter().any(is_computed)
    }
}

/// PostgreSQL rewrites partitions in the order in which a statement first reaches them. ADD COLUMN descends into the hot table
/// before it reaches the cold partition, whereas SET STORAGE goes level by level. That command changes nothing here, because
/// every type of time column has plain storage.
unsafe fn queue_cold_partition_first(plan: &mut Plan, table: pg_sys::Oid) {
    let Some(key) = partition::key_column(table) else { return };
    // SAFETY: the statement is an AlterTableStmt, of which a copy is changed. The command is new.
    unsafe {
        let command = node::make::<pg_sys::AlterTableCmd>();
        ((*command).subtype, (*command).name) = (At::AT_SetStorage, node::c_string(&catalog::column_name(table, key)));
        (*command).def = pg_sys::makeString(node::c_string("plain")).cast();
        let alter = edit::<pg_sys::AlterTableStmt>(plan);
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
    // SAFETY: the lookup accepts any OID.
    let [table, partition] = [parent, index].map(|index| unsafe { pg_sys::IndexGetRelation(index, true) });
    let (entry, _) = role(table).filter(|(_, role)| *role == Role::Whole)?;
    let hot = entry.hot().filter(|hot| partition::parent(partition) == Some(*hot))?;
    let arguments = [parent.into(), hot.into(), Table::real_table_of(entry.cold())?.into()];
    Spi::get_one_with_args("SELECT coldfront._hot_index($1, $2, $3)", &arguments)
        .map_err(|e| Error::value(sqlstate::INTERNAL, format!("coldfront: could not index {}: {e}", entry.relation())))
        .or_raise()
}
