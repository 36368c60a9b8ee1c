//! The files of a warehouse: in a directory, or in an object store.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use flate2::read::MultiGzDecoder;

use crate::embedded::contents::damaged;
use crate::embedded::directory::Directory;
use crate::embedded::objects::Objects;
use crate::embedded::{Error, Result, reserve};
use crate::store::Stores;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// Nothing outside of the warehouse is opened, whatever a location says.
pub struct Files {
    pub(crate) root: String,
    /// Whether base backups copy the warehouse.
    pub(crate) is_in_data_directory: bool,
    place: Place,
}

enum Place {
    Directory(Directory),
    Objects(Box<Objects>),
}

impl Files {
    /// The files of an embedded lake. Contacts nothing.
    ///
    /// Has to be called inside a runtime. That one works for requests to a store, which wait for it: none may come from a
    /// task of its.
    pub fn of(stores: &Arc<Stores>) -> Self {
        let lake = &stores.lake;
        let root = lake.warehouse.clone();
        let place = match lake.has_directory() {
            true => Place::Directory(Directory::new(Path::new(&root))),
            false => Place::Objects(Box::new(Objects::new(stores))),
        };
        let is_in_data_directory =
            lake.has_directory() && Path::new(&root).ancestors().any(|directory| directory.join("PG_VERSION").exists());
        Self { root, is_in_data_directory, place }
    }

    pub fn contains(&self, location: &str) -> bool {
        match &self.place {
            Place::Directory(directory) => directory.path(location).is_ok(),
            Place::Objects(objects) => objects.contains(location),
        }
    }

    /// Reads a whole file, and decompresses it if it is a gzipped metadata file. Spec, "Table Metadata and Snapshots".
    pub fn read(&self, location: &str) -> Result<Vec<u8>> {
        let content = match &self.place {
            Place::Directory(directory) => directory.read(location),
            Place::Objects(objects) => objects.read(location),
        }?;
        if !content.starts_with(GZIP_MAGIC) {
            return Ok(content);
        }
        let mut plain = Vec::new();
        MultiGzDecoder::new(content.as_slice()).read_to_end(&mut plain).map_err(|_| damaged(location))?;
        Ok(plain)
    }

    /// Writes a file that is not there yet. It is safe from a power cut only after [`Self::sync`].
    pub fn write(&self, location: &str, content: &[u8]) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => directory.write(location, content),
            Place::Objects(objects) => objects.write(location, content),
        }
    }

    /// Lets a commit that expires snapshots draw on the disk's reserve for its metadata file. Any other commit refills the reserve.
    pub(crate) fn adjust_reserve(&self, is_expiry: bool, bytes: u64) {
        let (Place::Directory(_), root) = (&self.place, Path::new(&self.root)) else { return };
        let adjusted = if is_expiry { reserve::make_room(root, bytes) } else { reserve::refill(root) };
        if let Err(error) = adjusted {
            // Not every file system can preallocate. If the disk is full, the write that follows reports it.
            tracing::debug!(%error, "cannot adjust the reserve of the warehouse");
        }
    }

    /// Waits until the files are safe, and their names too. What a store has acknowledged is.
    pub fn sync(&self, locations: &BTreeSet<String>) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => directory.sync(locations),
            Place::Objects(_) => Ok(()),
        }
    }

    /// Makes what DuckDB expects to be there before it writes a table's first file.
    pub fn make_table(&self, location: &str) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => directory.make_table(location),
            Place::Objects(_) => Ok(()),
        }
    }

    /// Removes what [`Self::make_table`] made, unless there is something in it.
    pub fn remove_empty_table(&self, location: &str) {
        if let Place::Directory(directory) = &self.place {
            directory.remove_empty_table(location);
        }
    }

    /// Removes a file that no transaction of PostgreSQL will ever know.
    pub fn forget(&self, location: &str) {
        if let Err(error) = self.remove(&BTreeSet::from([location.to_owned()])) {
            tracing::warn!(location, %error, "cannot remove a file that no table uses");
        }
    }

    /// Removes those of the files that exist and are inside the warehouse.
    pub(crate) fn remove(&self, locations: &BTreeSet<String>) -> Result<()> {
        let inside: Vec<&str> = locations.iter().map(String::as_str).filter(|file| self.contains(file)).collect();
        match &self.place {
            Place::Directory(directory) => inside.iter().try_for_each(|file| directory.remove(file)),
            Place::Objects(objects) => objects.remove(&inside),
        }
    }

    /// Writes a file atomically, whether or not it exists. It is safe from a power cut only after [`Self::sync`].
    pub(crate) fn replace(&self, location: &str, content: &[u8]) -> Result<()> {
        match &self.place {
            Place::Directory(directory) => directory.replace(location, content),
            Place::Objects(objects) => objects.write(location, content),
        }
    }
}

pub(crate) fn outside(location: &str, root: &str) -> Error {
    // A restored backup must not be sent to the files of its original.
    let advice = match location.contains(crate::embedded::layout::DEFAULT_WAREHOUSE) {
        true => {
            "the table has not been relocated to this warehouse; retry in a new session on the primary, or see coldfront.check()"
        }
        false => "set coldfront.warehouse to the place that has it",
    };
    Error::Refused(format!("{location} is not in the warehouse {root}, and nothing else is opened: {advice}"))
}
