//! Refuses to remove a partition by a name whose rows have been archived.
//!
//! The archiver drops a partition once its rows are cold. An application's `DROP TABLE IF EXISTS` would then succeed, and keep
//! the rows that it was meant to delete. `sql/tiering/partitions/archived_names.sql` records the names and makes the
//! decision.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use crate::{
    catalog::{installation, registry},
    ddl::{
        call::call,
        tier_roles::{Role, role},
    },
    error::{Error, OrRaise},
    pg::{
        catalog, locks, node, own_code, partition, privilege,
        switch::{self, Switch},
        syscache,
        tree::Tree,
        xact,
    },
};

const FIND_TABLE: &str = "SELECT coldfront._table_of_archived_name($1::pg_catalog.name, $2)::pg_catalog.oid";
const REFUSE: &str =
    "SELECT coldfront._refuse_archived_name($1::pg_catalog.regclass, $2::pg_catalog.name, $3, $4, $5, $6)";

/// Examines the names that a statement drops, truncates or detaches. `tables` has the relation of each, or the invalid OID.
pub fn refuse(names: &[Tree<pg_sys::RangeVar>], tables: &[pg_sys::Oid], is_drop: bool) {
    // The archiver removes the same partitions, and PostgreSQL refuses a read-only transaction itself.
    if own_code::is_running() || switch::innermost() != Switch::None || xact::is_read_only() {
        return;
    }
    for (name, relation) in names.iter().zip(tables.iter().copied()) {
        if !may_have_been_archived(relation, is_drop) {
            continue;
        }
        let (name, schemas) = match syscache::class(relation) {
            Some(class) => (catalog::name(&class.relname), vec![class.relnamespace]),
            None => (name.relname(), schemas_of(*name)),
        };
        // The statement may remove the whole table too.
        let Some(table) = find_table(&name, &schemas).filter(|table| !tables.contains(table)) else { continue };
        let is_owner = privilege::owns_relation(table, privilege::current_user());
        if !is_owner && relation != pg_sys::InvalidOid && !may_remove(relation) {
            privilege::require(relation, pg_sys::ACL_TRUNCATE);
        }
        let arguments = [name.as_str().into(), schemas.into(), relation.into(), is_drop.into(), is_owner.into()];
        xact::with_snapshot(|| call::<()>(table, REFUSE, &arguments));
    }
}

/// The owner of its schema can drop a partition too, and that of its parent can detach it.
fn may_remove(relation: pg_sys::Oid) -> bool {
    let user = privilege::current_user();
    [relation].into_iter().chain(partition::parent(relation)).any(|table| privilege::owns_relation(table, user))
        || privilege::owns(pg_sys::NamespaceRelationId, catalog::schema_of(relation), user)
}

/// A test that needs no query. For a partition in a hot tier, it also keeps a cutover from archiving that partition while
/// the statement waits for its lock.
fn may_have_been_archived(relation: pg_sys::Oid, is_drop: bool) -> bool {
    // An update of the extension drops tables of its own before it has created the functions that this module calls.
    let has_tiers = || installation::is_current() && registry::entry(|entry| entry.hot().is_some()).is_some();
    let Some(class) = syscache::class(relation) else { return has_tiers() };
    if class.relkind as u8 != b'r' {
        return false;
    }
    // A partition that has been archived and detached, but not dropped yet, still has the archiver's triggers.
    if !class.relispartition {
        return is_drop && class.relhastriggers && has_tiers();
    }
    let mut ancestors = partition::with_ancestors(relation).skip(1);
    let Some((table, _)) = ancestors.find_map(|table| role(table).filter(|(_, role)| *role == Role::Hot)) else {
        return false;
    };
    if privilege::owns_relation(relation, privilege::current_user()) {
        locks::relation_to_read(table.view());
    }
    has_tiers()
}

/// Returns the schemas in which PostgreSQL has looked for a name.
fn schemas_of(name: Tree<pg_sys::RangeVar>) -> Vec<pg_sys::Oid> {
    match std::ffi::CString::new(name.schema()).unwrap_or_default() {
        // SAFETY: a transaction is in progress, and the function returns a list of OIDs.
        schema if schema.is_empty() => unsafe { node::oids(pg_sys::fetch_search_path(false)) },
        schema => Vec::from_iter(catalog::schema_oid(&schema)),
    }
}

fn find_table(name: &str, schemas: &[pg_sys::Oid]) -> Option<pg_sys::Oid> {
    let arguments = [name.into(), schemas.to_vec().into()];
    let find = || Spi::connect(|client| client.select(FIND_TABLE, None, &arguments)?.first().get_one());
    let failed = |cause| format!("coldfront: could not tell whether {name} is an archived partition: {cause}");
    xact::with_snapshot(|| privilege::as_bootstrap_superuser(find))
        .map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause)))
        .or_raise()
}
