//! Validates the keys of a real table against rows that did not pass through the executor.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use crate::{
    error::{Error, Result},
    pg::{catalog, node},
};

/// Raises PostgreSQL's error if the rows violate a foreign key from or to the table or one of its parents.
pub fn check_foreign_keys(table: pg_sys::Oid) -> Result<()> {
    let keys = Spi::connect(|client| {
        let rows = client.select(include_str!("../../sql/query/foreign_keys.sql"), None, &[table.into()])?;
        rows.map(|row| Ok((row.get(1)?, row.get::<String>(2)?, row.get(3)?, row.get(4)?)))
            .collect::<pgrx::spi::Result<Vec<_>>>()
    });
    for key in keys.map_err(|error| Error::value(sqlstate::INTERNAL, error.to_string()))? {
        let (Some(tgconstraint), Some(name), Some(child), Some(parent)) = key else { continue };
        let lock = pg_sys::ShareRowExclusiveLock;
        let is_checked = catalog::with_relation(child, lock, |child| {
            catalog::with_relation(parent, lock, |parent| {
                // SAFETY: both tables are open. Like ALTER TABLE, this describes the constraint by a trigger.
                unsafe {
                    let (tgname, tgconstrrelid) = (node::c_string(&name), (*parent).rd_id);
                    let mut trigger = pg_sys::Trigger { tgname, tgconstraint, tgconstrrelid, ..Default::default() };
                    pg_sys::RI_Initial_Check(&raw mut trigger, child, parent)
                }
            })
        });
        if !is_checked {
            let message = format!("coldfront: permission denied to validate the foreign key \"{name}\"");
            return Err(Error::refused(
                sqlstate::INSUFFICIENT_PRIVILEGE,
                message,
                "The role must see all rows of both tables.",
            ));
        }
    }
    Ok(())
}
