//! Decides who may read the past states of a table, which have rows that were deleted since.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::pg_sys::{self, Oid};

use super::registry;
use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        handles::{OpenRel, Snapshot},
        privilege,
        scans::KeyScan,
    },
};

/// The attribute numbers of `coldfront.time_travel_grant`. The OID zero stands for all tables, and for PUBLIC.
const RELATION: i16 = 1;
const GRANTEE: i16 = 2;

/// Whether the current user may read past rows, provided that it may read the table at all.
pub fn is_allowed(relation: Oid) -> bool {
    let (user, grants) = (privilege::current_user(), catalog::relation_oid("coldfront", "time_travel_grant"));
    let applies = |role: Oid| role == pg_sys::InvalidOid || privilege::has_privileges_of(user, role);
    // Until the extension is updated there is no such table, and no restriction.
    grants == 0
        || privilege::owns_relation(relation, user)
        || privilege::is_administrator()
        || grantees(grants.into(), relation).into_iter().any(applies)
}

/// Fails unless [`is_allowed`]. Plans are shared among roles and outlive grants, so each scan calls this as it opens.
pub fn require(table: &TableRef) -> Result<()> {
    let name = table.to_string();
    let relation = registry::entry(|entry| entry.iceberg_table == name).map(|entry| entry.view());
    if relation.is_some_and(is_allowed) {
        return Ok(());
    }
    // SAFETY: the current user exists, and its name is a palloc'd C string.
    let role = unsafe { catalog::text(pg_sys::GetUserNameFromId(privilege::current_user(), false)) };
    let quoted = |(schema, name)| pgrx::spi::quote_qualified_identifier::<String>(schema, name);
    let name = relation.map(catalog::schema_and_name).map_or(name, quoted);
    let literal = |text: &str| pgrx::spi::quote_literal(text);
    Err(Error::refused(
        sqlstate::INSUFFICIENT_PRIVILEGE,
        format!("coldfront: permission denied to read past states of {name}"),
        format!(
            "Its owner can allow that: SELECT coldfront.grant_time_travel({}, {});",
            literal(&name),
            literal(&role)
        ),
    ))
}

/// Like a privilege, a grant takes effect when it is committed, whatever the transaction's snapshot is.
fn grantees(grants: Oid, relation: Oid) -> Vec<Oid> {
    let grants = OpenRel::open(grants, pg_sys::AccessShareLock);
    let scan = KeyScan::begin(grants.get(), None, Some(Snapshot::including_own_changes()), &[]);
    let all = scan.collect(|row| (row.oid(RELATION), row.oid(GRANTEE)));
    all.into_iter().filter(|(on, _)| [relation, pg_sys::InvalidOid].contains(on)).map(|(_, grantee)| grantee).collect()
}
