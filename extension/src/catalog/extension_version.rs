//! Whether a database has the objects that this library works with: those are updated by `ALTER EXTENSION`, the library by
//! whoever installs packages.

use coldfront_core::sqlstate;
use pgrx::Spi;

use crate::error::{Error, Result};

/// The version of the objects, which is the library's own.
const NEEDED: &str = env!("CARGO_PKG_VERSION");

/// Refuses to work with objects of another version. Runs SQL.
pub fn check() -> Result<()> {
    let query = "SELECT extversion FROM pg_catalog.pg_extension WHERE extname = 'coldfront'";
    // Not `Spi::get_one`: that takes a transaction number, which a standby has none of.
    let found = Spi::connect(|client| client.select(query, Some(1), &[])?.first().get_one::<String>());
    match found.ok().flatten() {
        Some(found) if found != NEEDED => Err(Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: this database has the objects of version {found}, and the server the library of {NEEDED}"
            ),
            "Run ALTER EXTENSION coldfront UPDATE; in this database.",
        )),
        _ => Ok(()),
    }
}
