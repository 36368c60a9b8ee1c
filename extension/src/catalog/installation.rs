//! Tells whether this database has the extension, and whether its SQL objects match the loaded library. They can differ
//! because a package upgrade replaces the library, while only `ALTER EXTENSION` updates the objects.
//!
//! The existence of a table or a schema proves nothing. Without the extension, any role may have created one of that name.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{catalog, inval, process, tuples},
};

/// The required extension version, which is that of the library.
pub const NEEDED_VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Clone)]
enum State {
    Absent,
    /// This transaction is installing or updating the extension.
    Changing,
    Outdated(String),
    Current,
}

thread_local! {
    /// Each script of the extension changes a relation, and so does its removal.
    static KNOWN: inval::Cache<(), State> = const { inval::Cache::new() };
}

fn state() -> State {
    if process::is_creating_extension() && catalog::extension_oid(c"coldfront") == Some(process::created_extension()) {
        return State::Changing;
    }
    KNOWN.with(|known| known.get((), || Some(read()))).unwrap_or(State::Absent)
}

fn read() -> State {
    let Some(extension) = catalog::extension_oid(c"coldfront") else { return State::Absent };
    let extensions = (pg_sys::ExtensionRelationId, pg_sys::ExtensionOidIndexId.into());
    let versions = tuples::matching(extensions, (pg_sys::Anum_pg_extension_oid as i16, extension), None, |row| {
        let version = row.get(pg_sys::Anum_pg_extension_extversion as i16);
        // SAFETY: the column has the type `text`.
        version.and_then(|version| unsafe { pgrx::FromDatum::from_datum(version, false) })
    });
    match versions.into_iter().flatten().next() {
        None => State::Absent,
        Some(version) if version == NEEDED_VERSION => State::Current,
        Some(version) => State::Outdated(version),
    }
}

/// Whether the database has any version of the extension. Its script may not have created all objects yet.
pub fn is_present() -> bool {
    !matches!(state(), State::Absent)
}

/// Whether all SQL objects of this library's version exist.
pub fn is_current() -> bool {
    matches!(state(), State::Current)
}

/// Fails if a different version of the extension is installed in this database.
pub fn check_version() -> Result<()> {
    let State::Outdated(found) = state() else { return Ok(()) };
    Err(Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!(
            "coldfront: this database has extension version {found}, but the server has loaded library version {NEEDED_VERSION}"
        ),
        "Run ALTER EXTENSION coldfront UPDATE in this database.",
    ))
}
