//! `CREATE TABLE … USING iceberg [WITH (partition_by = 'month(ts), a')]`, including the LIKE and AS forms. Applications that
//! cannot emit USING get the same result from a plain CREATE TABLE if `default_table_access_method` is `iceberg`.
//!
//! The result is a real table ([`super::real_tables`]). Without `coldfront.real_tables`, that table is then
//! put behind a view.

use coldfront_core::sqlstate;
use pgrx::{Spi, is_a, pg_sys};

use super::{
    analyze,
    layout::Layout,
    new_tables,
    plan::{Drops, Plan},
    real_statements,
};
use crate::{
    catalog::{extension_version, table::Table},
    error::{Error, OrRaise},
    gucs,
    legacy::older_views::{self, has_older_members},
    mesh,
    pg::{
        catalog,
        node::{self, c_string},
        privilege,
    },
};

/// Name of the access method.
const ICEBERG: &str = "iceberg";

/// # Safety
/// The plan's statement is a PlannedStmt of a utility statement.
pub unsafe fn handle(plan: &mut Plan) {
    // SAFETY: casts follow tag checks; the tree is only changed in a copy, because the original may be cached.
    unsafe {
        let Some(original) = creation(plan.statement) else { return };
        new_tables::take_options();
        let named = *method(original);
        let requested = if named.is_null() { pg_sys::default_table_access_method } else { named };
        if catalog::text(requested) != ICEBERG {
            return;
        }
        let statement: *mut pg_sys::PlannedStmt = node::copy(plan.statement);
        let Some(utility) = creation(statement) else { return };
        *method(utility) = c_string("heap");
        let (relation, options, if_not_exists, is_plain) = match node::cast::<pg_sys::CreateStmt>(utility) {
            Some(create) => {
                let is_plain = (*create).partspec.is_null()
                    && (*create).partbound.is_null()
                    && (*create).inhRelations.is_null()
                    && (*create).ofTypename.is_null();
                ((*create).relation, &mut (*create).options, (*create).if_not_exists, is_plain)
            }
            None => {
                let create = utility.cast::<pg_sys::CreateTableAsStmt>();
                let into = (*create).into;
                let is_plain = (*create).objtype == pg_sys::ObjectType::OBJECT_TABLE;
                ((*into).rel, &mut (*into).options, (*create).if_not_exists, is_plain)
            }
        };
        let schema = pg_sys::RangeVarGetCreationNamespace(relation);
        let is_permanent = (*relation).relpersistence as u8 == b'p' && !pg_sys::isAnyTempNamespace(schema);
        let is_table = is_plain || is_a(utility, pg_sys::NodeTag::T_CreateStmt);
        let is_parent = node::cast::<pg_sys::CreateStmt>(utility).is_some_and(|create| !(*create).partspec.is_null());
        let is_real =
            real_statements::has_mark(*options) || (gucs::tables::creates_real_tables() && !has_older_members());
        // A mesh cannot share partitions and inheritance children.
        let takes_default = real_statements::has_mark(*options)
            || (is_permanent && (is_plain || (is_table && !mesh::is_member())) && !is_internal(relation));
        plan.statement = statement;
        if named.is_null() && !(takes_default && (is_real || is_plain)) {
            *options = Layout::default().take(*options, false);
            // A partitioned table has no access method, and each of its partitions is considered when it is created.
            if is_parent {
                *method(utility) = named;
            }
            return;
        }
        // The search path may find a different table of this name, such as a temporary one.
        let created = pg_sys::makeRangeVar(pg_sys::get_namespace_name(schema), (*relation).relname, -1);
        let is_skipped = if_not_exists && catalog::resolve(created) != pg_sys::InvalidOid;
        if !is_real && !is_skipped {
            if !(is_plain && is_permanent) {
                Error::refused(
                    sqlstate::FEATURE_NOT_SUPPORTED,
                    format!(
                        "coldfront: {} must be an ordinary table to be created with USING iceberg",
                        catalog::text((*relation).relname)
                    ),
                    "Omit TEMPORARY, UNLOGGED, PARTITION, INHERITS, OF and MATERIALIZED. \
                     To partition the Iceberg table, use WITH (partition_by = '…').",
                )
                .raise();
            }
            plan.to_hide = created;
        }
        *method(utility) = named;
        // PostgreSQL rejects all options of a partitioned table, which has no Iceberg table of its own.
        if !is_parent {
            *options = real_statements::before_create(*options);
        }
    }
}

/// The CREATE TABLE or CREATE TABLE AS that a statement executes, also under EXPLAIN ANALYZE.
unsafe fn creation(statement: *mut pg_sys::PlannedStmt) -> Option<*mut pg_sys::Node> {
    use pg_sys::NodeTag::{T_CreateStmt, T_CreateTableAsStmt};
    // SAFETY: casts follow tag checks, which accept null.
    unsafe {
        let mut utility = (*statement).utilityStmt;
        if let Some(explain) = node::cast::<pg_sys::ExplainStmt>(utility)
            && analyze::has_analyze((*explain).options)
        {
            utility = (*node::cast::<pg_sys::Query>((*explain).query)?).utilityStmt;
        }
        (is_a(utility, T_CreateStmt) || is_a(utility, T_CreateTableAsStmt)).then_some(utility)
    }
}

/// Whether a table is created in one of the extension's schemas.
unsafe fn is_internal(relation: *mut pg_sys::RangeVar) -> bool {
    // SAFETY: `relation` is a RangeVar, whose schema name is null or a C string.
    unsafe { !(*relation).schemaname.is_null() && catalog::text((*relation).schemaname).starts_with("coldfront") }
}

/// Returns the access method field of a CREATE TABLE or CREATE TABLE AS.
unsafe fn method<'a>(statement: *mut pg_sys::Node) -> &'a mut *mut std::ffi::c_char {
    // SAFETY: casts follow tag checks.
    unsafe {
        if is_a(statement, pg_sys::NodeTag::T_CreateStmt) {
            &mut (*statement.cast::<pg_sys::CreateStmt>()).accessMethod
        } else {
            &mut (*(*statement.cast::<pg_sys::CreateTableAsStmt>()).into).accessMethod
        }
    }
}

/// Removes the views of decoupled tables from a DROP TABLE. [`drop`] drops them afterwards.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a DropStmt.
pub unsafe fn before_drop(plan: &mut Plan) {
    // SAFETY: `objects` has lists of names for tables. The tree is only changed in a copy.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::DropStmt>();
        let cascade = (*original).behavior == pg_sys::DropBehavior::DROP_CASCADE;
        if (*original).removeType != pg_sys::ObjectType::OBJECT_TABLE {
            return;
        }
        let (mut entries, mut others) = (Vec::new(), Vec::new());
        for name in node::members::<pg_sys::List>((*original).objects) {
            let relation = catalog::resolve(pg_sys::makeRangeVarFromNameList(name));
            let entry = Table::find_as(relation, b"v");
            if let Some(entry) = entry.as_ref().filter(|entry| entry.has_hot_table()) {
                older_views::refuse_tiered(entry);
            }
            match entry {
                Some(entry) => entries.push(entry),
                None => others.push(node::copy(name)),
            }
        }
        if entries.is_empty() {
            return;
        }
        plan.is_done = others.is_empty();
        if !plan.is_done {
            let statement: *mut pg_sys::PlannedStmt = node::copy(plan.statement);
            (*(*statement).utilityStmt.cast::<pg_sys::DropStmt>()).objects = node::list(others);
            plan.statement = statement;
        }
        plan.drops = Drops { entries, cascade };
    }
}

/// Drops decoupled tables and their Iceberg tables. The user must own each table or its schema. The guards stay
/// enabled, because CASCADE could reach another registered relation.
pub fn drop(drops: &Drops) {
    for entry in &drops.entries {
        extension_version::check().or_raise();
        privilege::require_owner(catalog::relation_oid(&entry.schema, &entry.table).into());
        let arguments = [entry.schema.as_str().into(), entry.table.as_str().into(), drops.cascade.into()];
        let drop = || Spi::run_with_args("SELECT coldfront._drop_relation($1, $2, NULL, $3)", &arguments);
        privilege::as_bootstrap_superuser(drop)
            .map_err(|e| {
                Error::value(sqlstate::INTERNAL, format!("coldfront: could not drop table {}: {e}", entry.relation()))
            })
            .or_raise();
    }
}
