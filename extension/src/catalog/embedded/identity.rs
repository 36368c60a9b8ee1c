//! Tells a warehouse in a local directory from the empty mount point that its missing disk leaves behind.
//!
//! The warehouse has a *marker*, which is an empty directory with a random name, much as a tablespace has one. A *record*
//! in the data directory holds that name, and nothing writes to a warehouse that lacks the recorded marker.
//!
//! Each server makes its own record, so none of this is in the WAL. The record is written after the marker, and lies
//! above it. A backup lists a directory before it descends, and so has the marker if it has the record.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use coldfront_core::{sqlstate, warehouse};
use pgrx::Spi;

use super::{default_warehouse, is_used, stable_hash, warehouse};
use crate::{
    error::{Error, Result},
    pg::{privilege, process, xact},
};

const MARKER_PREFIX: &str = "coldfront-identity-";
/// The record of the default warehouse, whose name must not depend on the place of the data directory. It is not
/// below `coldfront`, because that directory may be the mount point too.
const DEFAULT_RECORD: &str = "coldfront.identity";

/// A warehouse in a local directory.
pub struct Directory {
    root: PathBuf,
    record: PathBuf,
}

impl Directory {
    /// Returns the default warehouse of a data directory.
    pub fn in_data_directory(data: &Path) -> Self {
        Self { root: data.join(warehouse::DIRECTORY), record: data.join(DEFAULT_RECORD) }
    }

    pub fn default_warehouse() -> Self {
        Self { root: default_warehouse().into(), record: DEFAULT_RECORD.into() }
    }

    /// Returns the warehouse that the settings select, if it is a directory.
    pub fn configured() -> Option<Self> {
        let root = Some(warehouse()).filter(|root| is_used() && root.starts_with('/'))?;
        let record = match root == default_warehouse() {
            true => DEFAULT_RECORD.into(),
            false => format!("coldfront/warehouse-{}.identity", stable_hash(&root)).into(),
        };
        Some(Self { root: root.into(), record })
    }

    /// Returns the default or the configured warehouse if it contains a location.
    pub fn containing(location: &str) -> Option<Self> {
        let path = Path::new(warehouse::local_path(location)?);
        [Some(Self::default_warehouse()), Self::configured()]
            .into_iter()
            .flatten()
            .find(|it| path.starts_with(&it.root))
    }

    /// Says why this is not the warehouse that the server has used, or returns `None`. It runs no SQL.
    pub fn mismatch(&self) -> Option<String> {
        let marker = match fs::read(&self.record) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => return Some(format!("its record {} cannot be read: {error}", self.record.display())),
            Ok(text) => String::from_utf8_lossy(&text).trim().to_owned(),
        };
        // Any other error of the file system stops the writer too, with a more exact message.
        let is_missing = !marker.starts_with(MARKER_PREFIX) || !self.root.join(&marker).try_exists().unwrap_or(true);
        is_missing.then(|| format!("it lacks the directory \"{marker}\", which identifies it"))
    }

    /// Like [`Self::mismatch`]. Without a record, as after an upgrade, it also asks the catalog whether the directory may
    /// be empty.
    pub fn problem(&self) -> Option<String> {
        if self.record.exists() {
            return self.mismatch();
        }
        (self.is_empty() && self.has_tables()).then(|| "it is empty, although this database has tables in it".into())
    }

    /// Fails if the warehouse lacks the recorded marker. It runs no SQL.
    pub fn verify(&self) -> Result<()> {
        self.mismatch().map_or(Ok(()), |cause| Err(self.refusal(&cause)))
    }

    /// Must precede a write. The first one gives the warehouse its identity.
    pub fn require(&self) -> Result<()> {
        if let Some(cause) = self.problem() {
            return Err(self.refusal(&cause));
        }
        if !self.record.exists()
            && let Err(error) = self.accept()
        {
            // The write that follows reports a directory that is full or cannot be written.
            pgrx::log!("coldfront: could not record the identity of the warehouse {}: {error}", self.root.display());
        }
        Ok(())
    }

    /// Like [`Self::require`], for recovery, which has no catalog.
    pub fn require_for_replay(&self) -> io::Result<()> {
        let Some(cause) = self.mismatch() else { return if self.record.exists() { Ok(()) } else { self.accept() } };
        let hint = format!(
            "Mount its disk, and start the server again. If the disk is lost, copy the warehouse from the primary or a \
             backup, and remove the file {DEFAULT_RECORD} from the data directory."
        );
        Error::refused(sqlstate::IO_ERROR, self.message("cannot replay a change of", &cause), hint).raise()
    }

    /// Gives a warehouse that has files, but no record yet, its identity.
    pub fn adopt(&self) -> io::Result<()> {
        if self.record.exists() || self.is_empty() { Ok(()) } else { self.accept() }
    }

    /// Records the directory as it is now. It keeps a marker that another server or a backup has left in it.
    pub fn accept(&self) -> io::Result<()> {
        fs::create_dir_all(&self.root)?;
        let marker = match self.entries()?.into_iter().filter(|name| name.starts_with(MARKER_PREFIX)).min() {
            Some(marker) => marker,
            None => new_marker()?,
        };
        fs::create_dir_all(self.root.join(&marker))?;
        sync_upward(&self.root.join(&marker))?;
        // Base backups skip names with this prefix.
        let temporary = self.record.with_file_name(format!("pgsql_tmp.identity.{}", std::process::id()));
        self.record.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&temporary, marker + "\n")?;
        sync(&temporary)?;
        fs::rename(&temporary, &self.record)?;
        sync_upward(&self.record.canonicalize()?)
    }

    fn entries(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.root)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn is_empty(&self) -> bool {
        match self.entries() {
            Ok(names) => names.iter().all(|name| name == "lost+found"),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    fn has_tables(&self) -> bool {
        let query = include_str!("../../../sql/query/warehouse_has_tables.sql");
        let root = self.root.display().to_string();
        let select =
            || Spi::connect(|client| client.select(query, Some(1), &[root.into()]).map(|rows| !rows.is_empty()));
        let ask = || privilege::as_bootstrap_superuser(select).unwrap_or(true);
        xact::with_any_snapshot(ask)
    }

    fn message(&self, action: &str, cause: &str) -> String {
        format!("coldfront: {action} the warehouse {}, because {cause}", self.root.display())
    }

    fn refusal(&self, cause: &str) -> Error {
        let hint = "Mount its disk. If the disk is lost or was replaced, restore what you can of the warehouse, and run \
                    SELECT coldfront.accept_warehouse().";
        Error::refused(sqlstate::IO_ERROR, self.message("cannot use", cause), hint)
    }
}

/// Calls [`Directory::verify`] if the configured warehouse is a directory.
pub fn verify() -> Result<()> {
    Directory::configured().map_or(Ok(()), |directory| directory.verify())
}

/// Calls [`Directory::require`] if the configured warehouse is a directory.
pub fn require() -> Result<()> {
    Directory::configured().map_or(Ok(()), |directory| directory.require())
}

/// Identifies the default warehouse of an earlier release, before anything can copy or change it. Runs once, in the data
/// directory.
pub fn init() {
    if let Err(error) = Directory::default_warehouse().adopt() {
        pgrx::warning!("coldfront: could not record the identity of the default warehouse: {error}");
    }
}

fn new_marker() -> io::Result<String> {
    let mut random = [0; 8];
    match process::fill_randomly(&mut random) {
        true => Ok(format!("{MARKER_PREFIX}{:016x}", u64::from_ne_bytes(random))),
        false => Err(io::Error::other("could not generate a random name")),
    }
}

fn sync(path: &Path) -> io::Result<()> {
    if crate::pg::wal::syncs_files() { File::open(path)?.sync_all() } else { Ok(()) }
}

/// Syncs a path and the directories above it. One in which the server cannot write has no new entry.
fn sync_upward(path: &Path) -> io::Result<()> {
    let may_be_new = |directory: &&Path| process::may_create_in(directory);
    sync(path).and_then(|()| path.ancestors().skip(1).take_while(may_be_new).try_for_each(sync))
}
