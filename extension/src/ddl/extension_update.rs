//! Locks all tables and views of the extension before `ALTER EXTENSION coldfront UPDATE`.
//!
//! The script would lock them one by one, and deadlock with a worker or a session that reads them in another order.

use std::time::Duration;

use pgrx::{Spi, pg_sys};

use crate::{
    catalog::extension_version,
    error::Error,
    pg::{catalog, locks, node, privilege, xact},
};

/// A session that queues behind the update must get its turn before the default `deadlock_timeout`.
const QUEUE_TIME: Duration = Duration::from_millis(500);
/// Readers lock a view before its tables. The result is null if the extension already has the version `$1`.
const MEMBERS: &str = "
    SELECT array_agg(c.oid ORDER BY c.relkind DESC, c.oid)
      FROM pg_extension AS e
      JOIN pg_depend AS d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
      JOIN pg_class AS c ON (c.tableoid, c.oid) = (d.classid, d.objid)
     WHERE e.extname = 'coldfront' AND e.extversion <> $1 AND c.relkind IN ('r', 'v')";

/// # Safety
/// The statement comes from the parser.
pub(super) unsafe fn lock_members(statement: &pg_sys::AlterExtensionStmt) {
    // SAFETY: the statement has a name, and its only possible option is the new version.
    let (name, version) = unsafe {
        let option = node::members::<pg_sys::DefElem>(statement.options).pop();
        (catalog::text(statement.extname), option.map(|option| catalog::text(pg_sys::defGetString(option))))
    };
    // PostgreSQL is going to refuse the statement of any other role, and on a standby.
    if name != "coldfront" || !privilege::is_superuser() || xact::is_on_standby() {
        return;
    }
    let version = version.as_deref().unwrap_or(extension_version::NEEDED);
    let members = privilege::with_safe_search_path(|| {
        Spi::connect(|client| client.select(MEMBERS, None, &[version.into()])?.first().get_one::<Vec<pg_sys::Oid>>())
    });
    let Some(members) = members.unwrap_or_else(|error| pgrx::error!("{error}")) else { return };
    if let Err(blocker) = locks::request_relations(&members, &[], pg_sys::AccessExclusiveLock, QUEUE_TIME, &|| true) {
        let message = format!("coldfront: could not lock the extension for its update because {blocker}");
        Error::refused("55P03", message, "Look for long transactions in pg_stat_activity, and try again.").raise();
    }
}
