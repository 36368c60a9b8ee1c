//! A warehouse in a local directory. Locations outside it are rejected.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};

use coldfront_core::warehouse::stub_file;

use crate::embedded::files::outside;
use crate::embedded::layout::{descendants, entries};
use crate::embedded::{Error, Result};

/// Directories of each table.
pub const PARTS: [&str; 2] = ["data", "metadata"];

/// File access that is confined to one directory.
#[derive(Clone)]
pub struct Directory {
    root: PathBuf,
}

impl Directory {
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// Reads a whole file.
    pub fn read(&self, location: &str) -> Result<Vec<u8>> {
        let path = self.path(location)?;
        let real = fs::canonicalize(&path).map_err(|e| unreadable(&path, &e))?;
        // A link may lead out of the warehouse.
        if !fs::canonicalize(&self.root).is_ok_and(|root| real.starts_with(root)) {
            return Err(self.outside(location));
        }
        fs::read(&real).map_err(|e| unreadable(&path, &e))
    }

    /// Creates a new file. It is durable only after [`Self::sync`].
    pub fn write(&self, location: &str, content: &[u8]) -> Result<()> {
        let path = self.path(location)?;
        // A table that another program created may have its earlier metadata files elsewhere.
        path.parent().map_or(Ok(()), fs::create_dir_all).map_err(|e| unwritable(&path, &e))?;
        let written = File::create_new(&path).and_then(|mut file| file.write_all(content));
        written.map_err(|e| {
            // Remove the partial file, which also frees space if the disk is full.
            let _ = fs::remove_file(&path);
            unwritable(&path, &e)
        })
    }

    /// Syncs the files and their parent directories.
    pub fn sync(&self, locations: &BTreeSet<String>) -> Result<()> {
        let mut directories = BTreeSet::new();
        for location in locations {
            let path = self.path(location)?;
            // A stub file has been synced before it has replaced its data file.
            if let Err(error) = File::open(&path).and_then(|file| file.sync_all())
                && !(error.kind() == io::ErrorKind::NotFound && stub_file::exists_for(&path))
            {
                return Err(unwritable(&path, &error));
            }
            let above = path.ancestors().skip(1).take_while(|directory| directory.starts_with(&self.root));
            directories.extend(above.map(Path::to_owned));
        }
        for directory in directories {
            sync_directory(&directory)?;
        }
        Ok(())
    }

    /// Creates the directories of a table, because DuckDB expects them to exist.
    pub fn make_table(&self, location: &str) -> Result<()> {
        let path = self.path(location)?;
        let above = self.root.ancestors().skip(1).find(|directory| directory.exists()).map(Path::to_owned);
        for part in PARTS {
            let directory = path.join(part);
            DirBuilder::new().recursive(true).create(&directory).map_err(|e| unwritable(&directory, &e))?;
        }
        // Sync any new directories above the root. Each commit syncs those below it.
        let new = above.into_iter().flat_map(|above| {
            let (root, above) = (self.root.clone(), above);
            root.ancestors().skip(1).take_while(|d| d.starts_with(&above)).map(Path::to_owned).collect::<Vec<_>>()
        });
        new.into_iter().try_for_each(|directory| sync_directory(&directory))
    }

    /// Writes a file atomically, whether or not it exists. Its name is safe from a power cut only after [`Self::sync`].
    pub fn replace(&self, location: &str, content: &[u8]) -> Result<()> {
        let path = self.path(location)?;
        // Base backups skip names with this prefix.
        let temporary = path.with_file_name(format!("pgsql_tmp.{}", uuid::Uuid::new_v4().simple()));
        let write = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file = File::create_new(&temporary)?;
            file.write_all(content)?;
            if path.exists() {
                file.sync_all()?;
            }
            fs::rename(&temporary, &path)
        };
        write().map_err(|error| {
            let _ = fs::remove_file(&temporary);
            unwritable(&path, &error)
        })
    }

    /// Removes a file if it exists, and its stub file.
    pub fn remove(&self, location: &str) -> Result<()> {
        let path = self.path(location)?;
        // A link may lead out of the warehouse.
        if let (Some(Ok(parent)), Ok(root)) = (path.parent().map(fs::canonicalize), fs::canonicalize(&self.root))
            && !parent.starts_with(root)
        {
            return Ok(());
        }
        stub_file::path_for(&path).into_iter().chain([path]).try_for_each(|path| match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unwritable(&path, &error)),
            _ => Ok(()),
        })
    }

    /// Removes the directories of a table if they hold no file. Another table in the same location needs even the empty ones.
    pub fn remove_empty_table(&self, location: &str) {
        if let Ok(path) = self.path(location)
            && path != self.root
            && descendants(&path).is_ok_and(|files| files.is_empty())
        {
            remove_empty_directories(&path);
        }
    }

    /// Converts a location to a path inside the warehouse.
    pub fn path(&self, location: &str) -> Result<PathBuf> {
        let path = local(location);
        let is_plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
        match is_plain && path.starts_with(&self.root) {
            true => Ok(path.to_owned()),
            false => Err(self.outside(location)),
        }
    }

    fn outside(&self, location: &str) -> Error {
        outside(location, &self.root.display().to_string())
    }
}

/// The path of a location, which clients write as `/path`, `file:/path` or `file:///path`.
pub fn local(location: &str) -> &Path {
    Path::new(location.strip_prefix("file://").or_else(|| location.strip_prefix("file:")).unwrap_or(location))
}

pub fn remove_empty_directories(directory: &Path) {
    entries(directory).unwrap_or_default().iter().for_each(|entry| remove_empty_directories(entry));
    let _ = fs::remove_dir(directory);
}

fn sync_directory(path: &Path) -> Result<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(|e| unwritable(path, &e))
}

pub fn unreadable(path: &Path, error: &io::Error) -> Error {
    let message = format!("could not read {} in the warehouse: {}", path.display(), reason(error));
    match error.kind() {
        io::ErrorKind::NotFound => Error::Lost(format!("{message}; see coldfront.check()")),
        _ => Error::Broken(message),
    }
}

pub fn unwritable(path: &Path, error: &io::Error) -> Error {
    Error::Broken(format!("could not write {} in the warehouse: {}", path.display(), reason(error)))
}

/// The files belong to the server's user, and a program may run as another one.
fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!("{error}; run the program as the owner of these files, as coldfront.supervise does")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_outside_of_the_warehouse_is_opened() {
        let place = tempfile::tempdir().unwrap();
        let root = place.path().join("warehouse");
        let files = Directory::new(&root);
        let at = |name: &str| root.join(name).display().to_string();
        files.make_table(&at("n/t")).unwrap();
        files.write(&at("n/t/metadata/1"), b"x").unwrap();
        files.sync(&BTreeSet::from([at("n/t/metadata/1")])).unwrap();
        assert_eq!(files.read(&format!("file://{}", at("n/t/metadata/1"))).unwrap(), b"x");
        assert!(files.write(&at("n/t/metadata/1"), b"y").is_err(), "never written twice");

        let secret = place.path().join("secret");
        fs::write(&secret, "s").unwrap();
        std::os::unix::fs::symlink(&secret, root.join("link")).unwrap();
        for location in [secret.display().to_string(), at("../secret"), at("link"), "s3://b/x".into(), "x".into()] {
            let error = files.read(&location).unwrap_err().to_string();
            assert!(error.contains("is not in the warehouse"), "{error}");
        }
    }

    #[test]
    fn a_permission_error_says_which_user_to_run_as() {
        let error = unreadable(Path::new("/lake/n/t/metadata/1"), &io::ErrorKind::PermissionDenied.into()).to_string();
        assert!(error.contains("as the owner of these files"), "{error}");
    }

    #[test]
    fn a_table_that_was_never_made_leaves_nothing() {
        let place = tempfile::tempdir().unwrap();
        let files = Directory::new(place.path());
        let location = place.path().join("n/t").display().to_string();
        files.make_table(&location).unwrap();
        files.remove_empty_table(&location);
        assert!(!Path::new(&location).exists());
    }
}
