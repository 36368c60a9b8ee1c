//! Facts about data directories that tell a copy of a server from its successor. See `sql/lake/server_identity.sql`.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path, sync::OnceLock, time::UNIX_EPOCH};

use coldfront_core::{commit::Server, sqlstate};
use pgrx::{Spi, pg_extern};

use super::embedded;
use crate::{
    error::{Error, OrRaise, Result},
    pg::{privilege, process, xact},
};

/// Holds the stamp of the data directory if its most recent recovery was that of a standby.
const STANDBY_FILE: &str = "coldfront.standby";
/// Holds an addition to the stamp, once the server has found that it is a clone.
const CLONE_FILE: &str = "coldfront.clone";
/// Holds the identity of a promoted or upgraded server that has been declared a copy.
const COPY_FILE: &str = "coldfront.copy";

/// The postmaster chooses this, and all its processes inherit it.
static RUN: OnceLock<u64> = OnceLock::new();

static MACHINE: OnceLock<String> = OnceLock::new();

/// Identifies the machine on which the server has started. Machines from one image can share either part.
#[pg_extern]
fn _machine() -> &'static str {
    let read = |file| fs::read_to_string(file).unwrap_or_default().trim().to_owned();
    MACHINE.get_or_init(|| ["/etc/machine-id", "/proc/sys/kernel/hostname"].map(read).join("/"))
}

/// Identifies a data directory by the creation time of a file, which no copy preserves. Renaming the directory keeps the stamp.
#[pg_extern]
fn _directory_stamp(directory: &str) -> Option<String> {
    let file = fs::metadata(Path::new(directory).join("PG_VERSION")).ok()?;
    let created =
        file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).filter(|age| !age.is_zero());
    let stamp = created.map_or_else(|| format!("inode{}", file.ino()), |age| age.as_nanos().to_string());
    Some(stamp + fs::read_to_string(Path::new(directory).join(CLONE_FILE)).unwrap_or_default().trim())
}

/// Identifies the mounted data directory until the machine restarts. Unlike the stamp, no clone of the volume has the same.
#[pg_extern]
fn _mount_id() -> String {
    let (boot, directory) = (fs::read_to_string("/proc/sys/kernel/random/boot_id"), fs::metadata("."));
    match (boot, directory) {
        (Ok(boot), Ok(directory)) => format!("{}/{}/{}", boot.trim(), directory.dev(), directory.ino()),
        _ => _run_id(),
    }
}

/// Returns the random ID that the server has until it is stopped.
#[pg_extern]
fn _run_id() -> String {
    format!("{:016x}", RUN.get().copied().unwrap_or_default())
}

/// Gives the data directory of a block-level clone a stamp of its own, which makes it a copy like any other.
#[pg_extern]
fn _renew_directory_stamp() {
    replace_file(CLONE_FILE, &format!("-{}-{}\n", _run_id(), xact::now()));
}

#[pg_extern]
fn _declare_copy(server: &str) {
    replace_file(COPY_FILE, server);
}

#[pg_extern]
fn _declared_copy() -> Option<String> {
    let failed =
        |error| Error::value(sqlstate::IO_ERROR, format!("coldfront: could not read file \"{COPY_FILE}\": {error}"));
    match fs::read_to_string(COPY_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(read.map_err(failed).or_raise()),
    }
}

/// Writes a file of the data directory atomically and durably.
fn replace_file(name: &str, content: &str) {
    // Base backups skip names with this prefix.
    let temporary = format!("pgsql_tmp.identity.{}", std::process::id());
    let write = || {
        fs::write(&temporary, content)?;
        fs::File::open(&temporary)?.sync_all()?;
        fs::rename(&temporary, name)?;
        fs::File::open(".")?.sync_all()
    };
    let failed = |error| format!("coldfront: could not write file \"{name}\": {error}");
    write().map_err(|error: io::Error| Error::value(sqlstate::IO_ERROR, failed(error))).or_raise();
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
    let mut random = [0; 8];
    if !process::fill_randomly(&mut random) {
        pgrx::error!("coldfront: could not generate a random ID for this run of the server");
    }
    RUN.get_or_init(|| u64::from_ne_bytes(random));
    _machine();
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
    /// The stamp that the data directory had then.
    static STAMP: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

/// Determines the identity that [`server`] returns, unless it is known. Only a promotion changes it. Runs SQL.
pub fn load() -> Result<()> {
    let is_standby = xact::is_on_standby();
    if SERVER.with_borrow(|known| known.as_ref().is_some_and(|known| known.0 == is_standby)) || embedded::is_used() {
        return Ok(());
    }
    STAMP.set(_directory_stamp("."));
    let query = "SELECT coldfront._commit_identity()";
    let read = || Spi::connect(|client| client.select(query, None, &[])?.first().get_one::<String>());
    let text = privilege::as_bootstrap_superuser(read).ok().flatten().unwrap_or_default();
    let invalid =
        |cause| Error::value(sqlstate::INTERNAL, format!("coldfront: could not identify the server: {cause}"));
    SERVER.set(Some((is_standby, serde_json::from_str(&text).map_err(invalid)?)));
    Ok(())
}

/// Loads the identity again if the server has turned out to be a clone since. Returns a text that changes whenever the
/// server becomes a copy.
pub fn refresh() -> Result<String> {
    let stamp = _directory_stamp(".");
    if STAMP.with_borrow(|known| *known != stamp) {
        SERVER.set(None);
    }
    load().map(|()| [stamp, _declared_copy()].map(Option::unwrap_or_default).concat())
}

/// Returns this database's identity in the commit protocol. Connecting to the engine loads it.
pub fn server() -> Server {
    SERVER.with_borrow(|known| known.clone().unwrap_or_default().1)
}
