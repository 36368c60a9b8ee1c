//! Records which databases use each table directory of the default warehouse, so that the record outlives a database.
//!
//! A *claim* is the empty directory `coldfront-claims/<system identifier>/<holder>/<hash of the table directory>` in the
//! warehouse. It goes through the WAL, so a promoted standby has it too. Claims only say which directories may be worth
//! removing. `worker/sweep.rs` has every database renew its claims before it removes anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use coldfront_core::{
    sqlstate,
    warehouse::{self, record::Part, redo::Warehouse},
};
use pgrx::pg_sys;

use super::{default_warehouse, log, stable_hash};
use crate::{
    error::{Error, Result},
    pg::{locks, process, wal},
};

const CLAIMS: &str = "coldfront-claims";
/// The entries of the warehouse that hold no table. The second has the marks of owners.
const NOT_TABLES: [&str; 3] = [CLAIMS, "coldfront", "lost+found"];
/// An entry among the claims of a database, followed by the time at which a sweep first found the database gone.
const DROPPED_AT: &str = "dropped-at-";

/// The key of the lock that a transaction shares if it creates, registers or moves a table.
pub const NEW_TABLES_LOCK: i64 = i64::from_be_bytes(*b"cf_newtb");
/// The key of the lock that is shared while a claim is made, and exclusive while a sweep decides and removes.
pub const CLAIMS_LOCK: i64 = i64::from_be_bytes(*b"cf_claim");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Database(u32),
    /// Holds the directories whose tables have a verified copy in another warehouse. While it exists, a sweep is due.
    Moved,
    /// Holds the directories that no database used at the last sweep, and whose origin is unknown.
    Unused,
}

impl Holder {
    pub fn this_database() -> Self {
        Self::Database(process::database().to_u32())
    }

    fn parse(name: &str) -> Option<Self> {
        match name {
            "moved" => Some(Self::Moved),
            "unused" => Some(Self::Unused),
            _ => name.parse().ok().map(Self::Database),
        }
    }

    /// Returns the name of its directory below the warehouse.
    fn name(self) -> String {
        match self {
            Self::Database(oid) => format!("{}/{oid}", of_this_cluster()),
            Self::Moved => format!("{}/moved", of_this_cluster()),
            Self::Unused => format!("{}/unused", of_this_cluster()),
        }
    }

    pub fn create(self) -> Result<()> {
        create(&self.name())
    }

    pub fn claim(self, directory: &str) -> Result<()> {
        create(&format!("{}/{}", self.name(), stable_hash(directory)))
    }

    pub fn release(self, directory: &str) -> Result<()> {
        remove(&[format!("{}/{}/", self.name(), stable_hash(directory))])
    }

    /// Releases all claims but those of these directories.
    pub fn retain(self, directories: &BTreeSet<String>) -> Result<()> {
        let kept: BTreeSet<_> = directories.iter().map(|directory| stable_hash(directory)).collect();
        let held = subdirectories(&self.name())?;
        remove(&held.difference(&kept).map(|claim| format!("{}/{claim}/", self.name())).collect::<Vec<_>>())
    }

    pub fn note_drop(self) -> Result<()> {
        create(&format!("{}/{DROPPED_AT}{}", self.name(), now().as_secs()))
    }

    /// Removes the holder with all its claims.
    pub fn forget(self) -> Result<()> {
        remove(&[format!("{}/", self.name())])
    }
}

/// The claims of all holders at one time.
pub struct Claims(BTreeMap<Holder, BTreeSet<String>>);

impl Claims {
    pub fn read() -> Result<Self> {
        let holders = subdirectories(&of_this_cluster())?.into_iter().filter_map(|name| Holder::parse(&name));
        holders.map(|holder| Ok((holder, subdirectories(&holder.name())?))).collect::<Result<_>>().map(Self)
    }

    pub fn holders(&self) -> impl Iterator<Item = Holder> {
        self.0.keys().copied()
    }

    pub fn holders_of(&self, directory: &str) -> Vec<Holder> {
        let claim = stable_hash(directory);
        self.0.iter().filter(|(_, held)| held.contains(&claim)).map(|(holder, _)| *holder).collect()
    }

    /// Returns how long a database has been known to be gone.
    pub fn time_since_drop(&self, holder: Holder) -> Option<Duration> {
        let times = self.0.get(&holder)?.iter().filter_map(|entry| entry.strip_prefix(DROPPED_AT)?.parse().ok());
        times.max().map(|seconds| now().saturating_sub(Duration::from_secs(seconds)))
    }
}

/// Keeps a sweep from judging the directories that this transaction creates before it has ended.
pub fn expect_new_table() {
    locks::advisory_xact_shared(NEW_TABLES_LOCK);
}

/// Claims the directory of a table that the catalog of this database has gained.
pub fn claim_table(metadata: &str) -> Result<()> {
    let Some(directory) = name_of(metadata).and_then(|name| table_directory(&name)) else { return Ok(()) };
    expect_new_table();
    locks::with_advisory_shared(CLAIMS_LOCK, || Holder::this_database().claim(&directory))
}

/// Returns the name below the default warehouse that a location has or will have after its relocation.
pub fn name_of(location: &str) -> Option<String> {
    let (path, root) = (warehouse::local_path(location)?, default_warehouse());
    if let Some(name) = warehouse::name_below(path, &root).or_else(|| warehouse::name_elsewhere(path, &root)) {
        return Some(name.to_owned());
    }
    // A database can be configured to reach the same directory through a link.
    let real = Path::new(path).canonicalize().ok()?;
    Some(real.strip_prefix(Path::new(&root).canonicalize().ok()?).ok()?.to_str()?.to_owned())
}

/// Returns the one of the [`table_directories`] that is or contains a name.
pub fn table_directory(name: &str) -> Option<String> {
    let ends = name.match_indices('/').map(|(end, _)| end).chain([name.len()]);
    let mut above = ends.map(|end| &name[..end]).take_while(|directory| !NOT_TABLES.contains(directory));
    above.find(|directory| is_table(directory)).map(str::to_owned)
}

/// Lists the outermost directories that have the layout of a table.
pub fn table_directories() -> Result<Vec<String>> {
    let may_have_tables = |name: &String| !NOT_TABLES.contains(&name.as_str()) && !name.starts_with("pgsql_tmp");
    let (mut tables, mut pending) =
        (Vec::new(), Vec::from_iter(subdirectories("")?.into_iter().filter(may_have_tables)));
    while let Some(directory) = pending.pop() {
        if is_table(&directory) {
            tables.push(directory);
        } else {
            pending.extend(subdirectories(&directory)?.iter().map(|name| format!("{directory}/{name}")));
        }
    }
    Ok(tables)
}

pub fn has_files(directory: &str) -> bool {
    let mut entries = fs::read_dir(root().join(directory)).into_iter().flatten().flatten();
    entries.any(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => has_files(&format!("{directory}/{}", entry.file_name().to_string_lossy())),
        _ => true,
    })
}

/// Removes a table directory with all its files, also from the standbys. Returns the number of files.
pub fn remove_table_directory(directory: &str) -> Result<usize> {
    let mut names = local().files_below(directory).map_err(|error| failed("list", directory, &error))?;
    let count = names.len();
    names.push(format!("{directory}/"));
    remove(&names).map(|()| count)
}

/// Whether the warehouse is reached through a link, and so may serve another cluster too.
pub fn may_be_shared() -> bool {
    root().is_symlink() || root().parent().is_some_and(Path::is_symlink)
}

fn is_table(directory: &str) -> bool {
    ["data", "metadata"].iter().any(|part| root().join(directory).join(part).is_dir())
}

/// The claims of another cluster come with its files, and with `pg_upgrade`. Their OIDs mean nothing here.
fn of_this_cluster() -> String {
    // SAFETY: every process that can run a transaction has the control file in shared memory.
    format!("{CLAIMS}/{}", unsafe { pg_sys::GetSystemIdentifier() })
}

fn root() -> &'static Path {
    Path::new(warehouse::DIRECTORY)
}

fn local() -> Warehouse<'static> {
    Warehouse { root: root(), syncs: wal::syncs_files() }
}

/// A missing directory has none. Links are left out, and so are names that cannot be logged.
fn subdirectories(directory: &str) -> Result<BTreeSet<String>> {
    let list = || -> io::Result<BTreeSet<String>> {
        let entries = fs::read_dir(root().join(directory))?.collect::<io::Result<Vec<_>>>()?;
        let directories = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        Ok(directories.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    };
    match list() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
        listed => listed.map_err(|error| failed("list", directory, &error)),
    }
}

fn create(directory: &str) -> Result<()> {
    if root().join(directory).is_dir() {
        return Ok(());
    }
    let name = format!("{directory}/");
    let part = Part { name: &name, offset: 0, file_bytes: 0, content: &[] };
    local().write(&part).map_err(|error| failed("create", directory, &error))?;
    log::committed(&[format!("{}/{name}", default_warehouse())], || false)
}

fn remove(names: &[String]) -> Result<()> {
    let root = default_warehouse();
    log::removal(&names.iter().map(|name| format!("{root}/{name}")).collect::<Vec<_>>());
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let failures = local().remove(&names).map_err(|error| failed("remove files from", "", &error))?;
    failures.first().map_or(Ok(()), |(name, error)| Err(failed("remove", name, error)))
}

fn failed(action: &str, name: &str, error: &io::Error) -> Error {
    Error::value(sqlstate::IO_ERROR, format!("coldfront: could not {action} {}/{name}: {error}", default_warehouse()))
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
