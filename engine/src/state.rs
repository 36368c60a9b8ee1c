//! Locks the state directory for one engine, and removes spill files left by a crash.
//!
//! The directory is normally in the data directory, so whatever is large and disposable goes below [`DISPOSABLE`].

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Backup tools and `pg_rewind` skip a directory of this name. Some of them do not skip a name that only begins with it.
const DISPOSABLE: &str = "pgsql_tmp";

/// A backup tool may read the data directory as a member of its group. Unless the cluster allows that, the server's umask
/// removes the group's permissions from these modes.
const DIRECTORY_MODE: u32 = 0o750;
const FILE_MODE: u32 = 0o640;
/// Spill files contain user data, and no backup needs them.
const PRIVATE_MODE: u32 = 0o700;

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("another engine uses the state directory {path}")]
    InUse { path: PathBuf },
    #[error("could not use {path} in the state directory")]
    Io { path: PathBuf, source: io::Error },
}

/// The state directory, which stays locked until this value is dropped.
#[derive(Debug)]
pub struct StateDir {
    root: PathBuf,
    /// Closing the file releases the lock.
    _lock: File,
}

impl StateDir {
    /// Creates the directory if need be, locks it, and empties the spill directory.
    pub fn open(root: &Path) -> Result<Self, StateError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| StateError::Io { path, source }
        };
        make_directory(root, DIRECTORY_MODE).map_err(failed(root))?;
        let path = root.join("lock");
        let open = OpenOptions::new().create(true).truncate(false).write(true).mode(FILE_MODE).open(&path);
        let lock = open.map_err(failed(&path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(StateError::InUse { path: root.to_owned() }),
            Err(TryLockError::Error(source)) => return Err(failed(&path)(source)),
        }
        let disposable = root.join(DISPOSABLE);
        make_directory(&disposable, DIRECTORY_MODE).map_err(failed(&disposable))?;
        let state = Self { root: root.to_owned(), _lock: lock };
        let spill = state.spill_dir();
        match fs::remove_dir_all(&spill) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(&spill)(error)),
            _ => {}
        }
        for (path, mode) in [(spill, PRIVATE_MODE), (state.journal_dir(), DIRECTORY_MODE)] {
            make_directory(&path, mode).map_err(failed(&path))?;
        }
        Ok(state)
    }

    pub fn spill_dir(&self) -> PathBuf {
        self.root.join(DISPOSABLE).join("spill")
    }

    pub fn cache_dir(&self) -> PathBuf {
        self.root.join(DISPOSABLE).join("cache")
    }

    pub fn index_dir(&self) -> PathBuf {
        self.root.join(DISPOSABLE).join("index")
    }

    /// Returns where releases up to 0.4.0 kept the cache and the indexes. These directories are only emptied.
    pub fn former_dirs(&self) -> [PathBuf; 2] {
        ["pgsql_tmp_cache", "pgsql_tmp_index"].map(|name| self.root.join(name))
    }

    /// The findings describe this server's disk, so a base backup must not take them to another one.
    pub fn findings_file(&self) -> PathBuf {
        self.root.join(DISPOSABLE).join("findings.json")
    }

    pub fn journal_dir(&self) -> PathBuf {
        self.root.join("journal")
    }
}

fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, name: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }

    #[test]
    fn only_one_engine_gets_the_directory_and_old_spill_files_go() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), "pgsql_tmp/spill/left-over");
        let state = StateDir::open(root.path()).unwrap();
        assert_eq!(fs::read_dir(state.spill_dir()).unwrap().count(), 0);
        assert!(matches!(StateDir::open(root.path()), Err(StateError::InUse { .. })));
        drop(state);
        StateDir::open(root.path()).unwrap();
    }
}
