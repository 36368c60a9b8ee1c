//! Checks that the extension's SQL objects match the loaded library. They can differ because a package upgrade replaces
//! the library, while only `ALTER EXTENSION` updates the objects.

use coldfront_core::sqlstate;
use pgrx::Spi;

use crate::{
    error::{Error, Result},
    pg::{catalog, process},
};

/// The required extension version, which is that of the library.
pub const NEEDED: &str = env!("CARGO_PKG_VERSION");

/// Fails if a different version of the extension is installed in this database. Runs SQL.
pub fn check() -> Result<()> {
    let created = process::created_extension();
    // An update to an older release runs the scripts of that release.
    if process::is_creating_extension() && catalog::extension_oid(c"coldfront") == Some(created) {
        return Ok(());
    }
    let query = "SELECT extversion FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'coldfront'";
    // `Spi::get_one` would assign a transaction ID, which is impossible on a standby.
    let found = Spi::connect(|client| client.select(query, Some(1), &[])?.first().get_one::<String>());
    match found.ok().flatten() {
        Some(found) if found != NEEDED => Err(Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: this database has extension version {found}, but the server has loaded library version {NEEDED}"
            ),
            "Run ALTER EXTENSION coldfront UPDATE in this database.",
        )),
        _ => Ok(()),
    }
}
