//! Facts about data directories that tell a copy of a server from its successor. See `sql/lake/server_identity.sql`.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path, time::UNIX_EPOCH};

use coldfront_core::{commit::Server, sqlstate};
use pgrx::{Spi, pg_extern};

use crate::{
    error::{Error, Result},
    pg::{privilege, xact},
};

use super::embedded;

/// Holds the stamp of the data directory if its most recent recovery was that of a standby.
const STANDBY_FILE: &str = "coldfront.standby";

/// Identifies a data directory by the creation time of a file, which no copy preserves. Renaming the directory keeps the stamp.
#[pg_extern]
fn _directory_stamp(directory: &str) -> Option<String> {
    let file = fs::metadata(Path::new(directory).join("PG_VERSION")).ok()?;
    let created =
        file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).filter(|age| !age.is_zero());
    Some(created.map_or_else(|| format!("inode{}", file.ino()), |age| age.as_nanos().to_string()))
}

#[pg_extern]
fn _was_standby() -> bool {
    fs::read_to_string(STANDBY_FILE).is_ok_and(|stamp| Some(stamp) == _directory_stamp("."))
}

/// Whether a primary server is running in a data directory on this machine.
#[pg_extern]
fn _primary_runs_in(directory: &str) -> bool {
    let directory = Path::new(directory);
    let lock = fs::read_to_string(directory.join("postmaster.pid")).unwrap_or_default();
    let Some(pid) = lock.lines().next().and_then(|pid| pid.parse::<u32>().ok()) else { return false };
    let working_directory = fs::read_link(format!("/proc/{pid}/cwd"));
    working_directory.is_ok_and(|found| Some(found) == directory.canonicalize().ok())
        && !directory.join("standby.signal").exists()
}

/// Records how the server was started, because promotion removes the signal files. Runs once, in the data directory.
pub fn init() {
    let recorded = if Path::new("standby.signal").exists() {
        record_standby()
    } else if Path::new("recovery.signal").exists() && Path::new(STANDBY_FILE).exists() {
        fs::remove_file(STANDBY_FILE)
    } else {
        Ok(())
    };
    if let Err(error) = recorded {
        pgrx::warning!("coldfront: could not update file \"{STANDBY_FILE}\": {error}");
    }
}

fn record_standby() -> io::Result<()> {
    if !_was_standby() {
        fs::write(STANDBY_FILE, _directory_stamp(".").unwrap_or_default())?;
        fs::File::open(STANDBY_FILE)?.sync_all()?;
    }
    Ok(())
}

#[pg_extern]
fn _warehouse_is_in_data_directory() -> bool {
    let resolved = (fs::canonicalize(embedded::warehouse()), fs::canonicalize("."));
    embedded::is_used() && matches!(resolved, (Ok(warehouse), Ok(data)) if warehouse.starts_with(&data))
}

thread_local! {
    /// The server's identity, and whether it was a standby when that was determined.
    static SERVER: std::cell::RefCell<Option<(bool, Server)>> = const { std::cell::RefCell::new(None) };
}

/// Determines the identity that [`server`] returns, unless it is known. Only a promotion changes it. Runs SQL.
pub fn load() -> Result<()> {
    let is_standby = xact::is_on_standby();
    if SERVER.with_borrow(|known| known.as_ref().is_some_and(|known| known.0 == is_standby)) || embedded::is_used() {
        return Ok(());
    }
    let query = "SELECT coldfront._commit_identity()";
    let read = || Spi::connect(|client| client.select(query, None, &[])?.first().get_one::<String>());
    let text = privilege::as_bootstrap_superuser(read).ok().flatten().unwrap_or_default();
    let invalid =
        |cause| Error::value(sqlstate::INTERNAL, format!("coldfront: could not identify the server: {cause}"));
    SERVER.set(Some((is_standby, serde_json::from_str(&text).map_err(invalid)?)));
    Ok(())
}

/// Returns this database's identity in the commit protocol. Connecting to the engine loads it.
pub fn server() -> Server {
    SERVER.with_borrow(|known| known.clone().unwrap_or_default().1)
}
