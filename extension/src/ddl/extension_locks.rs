//! Locks all tables and views of the extension together before it is updated or dropped.
//!
//! Those statements would lock them one by one, and deadlock with a worker or a session that reads them in another order.

use std::time::Duration;

use pgrx::{
    PgLogLevel, PgSqlErrorCode, Spi,
    pg_sys::{self, panic::ErrorReport},
};

use super::{guard, syntax};
use crate::{
    catalog::{installation, registry},
    pg::{config, locks, privilege, tree::Tree, xact},
};

const NAME: &str = "coldfront";
/// A session that queues behind an attempt must get its turn before the default `deadlock_timeout`.
const QUEUE_TIME: Duration = Duration::from_millis(500);
/// After this time the statement queues for each lock as usual, so that overlapping transactions cannot starve it.
const PATIENCE: Duration = Duration::from_secs(15);
const KEEP_LIBRARY: &str =
    "coldfront: recovery, standbys and logical slots still need the library to read the existing WAL";
const ORDER_OF_REMOVAL: &str = "Before you change shared_preload_libraries, run CHECKPOINT here and then on each standby, and let \
                                all slots pass coldfront.last_wal_record. Keep the package for as long as any earlier backup. \
                                See \"Uninstall\" in the manual.";
/// Readers lock a view before its tables. The result is null if the extension already has the version `$1`.
const MEMBERS: &str = "
    SELECT array_agg(c.oid ORDER BY c.relkind DESC, c.oid)
      FROM pg_extension AS e
      JOIN pg_depend AS d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
      JOIN pg_class AS c ON (c.tableoid, c.oid) = (d.classid, d.objid)
     WHERE e.extname = 'coldfront' AND e.extversion IS DISTINCT FROM $1 AND c.relkind IN ('r', 'v')";

pub fn before_update(statement: Tree<pg_sys::AlterExtensionStmt>) {
    // The only possible option is the new version.
    let version = statement.options().last().map(|option| option.text());
    if statement.extname() == NAME {
        lock_members(version.as_deref().or(Some(installation::NEEDED_VERSION)));
    }
}

pub fn before_drop(statement: Tree<pg_sys::DropStmt>) {
    let names = || syntax::extension_names(statement);
    if statement.remove_type() == pg_sys::ObjectType::OBJECT_EXTENSION && names().iter().any(|name| name == NAME) {
        // The guard would refuse only after PostgreSQL has locked every table and its parts. That would stall the
        // application, and could deadlock with a drain.
        if statement.behavior() == pg_sys::DropBehavior::DROP_CASCADE
            && privilege::is_superuser()
            && !xact::is_read_only()
            && let Some(entry) = registry::entry(|entry| entry.view() != pg_sys::InvalidOid)
        {
            guard::refuse_drop(entry.view());
        }
        lock_members(None);
        if privilege::is_superuser() && !xact::is_read_only() && installation::is_present() {
            ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, KEEP_LIBRARY, pgrx::function_name!())
                .set_hint(ORDER_OF_REMOVAL)
                .report(PgLogLevel::NOTICE);
        }
    }
}

fn lock_members(new_version: Option<&str>) {
    // PostgreSQL is going to refuse the statement of any other role, and on a standby.
    if !privilege::is_superuser() || xact::is_on_standby() {
        return;
    }
    let members = config::with_safe_search_path(|| {
        Spi::connect(|client| {
            client.select(MEMBERS, None, &[new_version.into()])?.first().get_one::<Vec<pg_sys::Oid>>()
        })
    });
    let Some(members) = members.unwrap_or_else(|error| pgrx::error!("{error}")) else { return };
    config::with_lock_timeout(config::lock_timeout().unwrap_or(PATIENCE).min(PATIENCE), || {
        _ = locks::request_relations(&members, &[], pg_sys::AccessExclusiveLock, QUEUE_TIME, &|| true);
    });
}
