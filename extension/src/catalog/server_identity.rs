//! Facts about data directories that tell a copy of a server from its successor. See `sql/34_server_identity.sql`.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path, time::UNIX_EPOCH};

use pgrx::pg_extern;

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
