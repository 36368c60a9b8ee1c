//! The files of a warehouse: in a directory, or in an object store.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use coldfront_core::checksum::seal;
use coldfront_core::frame::Lake;
use coldfront_core::warehouse::{INFIX, local_path};
use flate2::read::MultiGzDecoder;

use crate::embedded::contents::damaged;
use crate::embedded::directory::Directory;
use crate::embedded::objects::Objects;
use crate::embedded::{Error, Result, reserve};
use crate::store::Stores;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// Access to the files of a warehouse. Locations outside it are rejected.
#[derive(Clone)]
pub struct Files {
    pub(crate) root: String,
    /// Whether base backups copy the warehouse.
    pub is_in_data_directory: bool,
    /// The former warehouse, whose paths [`Self::resolve`] translates.
    pub(crate) former_root: Option<String>,
    backend: Backend,
    /// The warehouses of [`Lake::originals`], which only [`Self::read`] uses.
    originals: Vec<Files>,
}

#[derive(Clone)]
enum Backend {
    Directory(Directory),
    Objects(Box<Objects>),
}

impl Files {
    /// Opens the warehouse of an embedded lake, without any network access.
    ///
    /// This must be called inside a runtime. Later object store requests block on that runtime, so they must not be
    /// made from one of its async tasks.
    pub fn of(stores: &Arc<Stores>) -> Self {
        let lake = &stores.lake;
        let root = stores.standard_warehouse();
        let backend = match lake.has_directory() {
            true => Backend::Directory(Directory::new(Path::new(&root))),
            false => Backend::Objects(Box::new(Objects::new(stores))),
        };
        let is_in_data_directory =
            lake.has_directory() && Path::new(&root).ancestors().any(|directory| directory.join("PG_VERSION").exists());
        let original = |warehouse: &String| {
            let lake = Lake { warehouse: warehouse.clone(), originals: Vec::new(), ..lake.clone() };
            Self::of(&Arc::new(Stores::new(&lake, stores.profile)))
        };
        let originals = lake.originals.iter().map(original).collect();
        Self { root, is_in_data_directory, former_root: None, backend, originals }
    }

    /// Returns this warehouse as the copy of a former one, if any.
    pub fn copied_from(&self, former_root: Option<&str>) -> Self {
        Self { former_root: former_root.map(str::to_owned), ..self.clone() }
    }

    pub fn contains(&self, location: &str) -> bool {
        match &self.backend {
            Backend::Directory(directory) => directory.path(location).is_ok(),
            Backend::Objects(objects) => objects.contains(location),
        }
    }

    /// Reads a whole file, and verifies it if it is a manifest, a manifest list, a history file or a metadata file.
    pub fn read(&self, location: &str) -> Result<Vec<u8>> {
        let content = self.read_unverified(location)?;
        seal::verify(location, &content).map_err(|damage| Error::Lost(format!("{damage}; see coldfront.check()")))?;
        Ok(content)
    }

    /// Reads a whole file, and decompresses it if it is a gzipped metadata file. Spec, "Table Metadata and Snapshots".
    pub fn read_unverified(&self, location: &str) -> Result<Vec<u8>> {
        let holder = self.originals.iter().find(|original| original.contains(location)).unwrap_or(self);
        let content = match &holder.backend {
            Backend::Directory(directory) => directory.read(location),
            Backend::Objects(objects) => objects.read(location),
        }?;
        if !content.starts_with(GZIP_MAGIC) {
            return Ok(content);
        }
        let mut plain = Vec::new();
        MultiGzDecoder::new(content.as_slice()).read_to_end(&mut plain).map_err(|_| damaged(location))?;
        Ok(plain)
    }

    /// Creates a new file. It is durable only after [`Self::sync`].
    pub fn write(&self, location: &str, content: &[u8]) -> Result<()> {
        match &self.backend {
            Backend::Directory(directory) => directory.write(location, content),
            Backend::Objects(objects) => objects.write(location, content),
        }
    }

    /// Lets a commit that expires snapshots draw on the disk's reserve for its metadata file. Any other commit refills the reserve.
    pub(crate) fn adjust_reserve(&self, is_expiry: bool, bytes: u64) {
        let (Backend::Directory(_), root) = (&self.backend, Path::new(&self.root)) else { return };
        let adjusted = if is_expiry { reserve::make_room(root, bytes) } else { reserve::refill(root) };
        if let Err(error) = adjusted {
            // Not every file system can preallocate. If the disk is full, the write that follows reports it.
            tracing::debug!(%error, "could not adjust the reserve of the warehouse");
        }
    }

    /// Makes the files and their names durable. In an object store, every acknowledged write already is.
    pub fn sync(&self, locations: &BTreeSet<String>) -> Result<()> {
        match &self.backend {
            Backend::Directory(directory) => directory.sync(locations),
            Backend::Objects(_) => Ok(()),
        }
    }

    /// Creates the directories that DuckDB needs before it writes a table's first file.
    pub fn make_table(&self, location: &str) -> Result<()> {
        match &self.backend {
            Backend::Directory(directory) => directory.make_table(location),
            Backend::Objects(_) => Ok(()),
        }
    }

    /// Removes the directories of [`Self::make_table`] if they contain no files.
    pub fn remove_empty_table(&self, location: &str) {
        if let Backend::Directory(directory) = &self.backend {
            directory.remove_empty_table(location);
        }
    }

    /// Removes a file that will never be committed. A failure is only logged.
    pub fn forget(&self, location: &str) {
        if let Err(error) = self.remove(&BTreeSet::from([location.to_owned()])) {
            tracing::warn!(location, %error, "could not remove an unused file");
        }
    }

    /// Removes those of the files that exist and are inside the warehouse.
    pub fn remove(&self, locations: &BTreeSet<String>) -> Result<()> {
        let inside: Vec<&str> = locations.iter().map(String::as_str).filter(|file| self.contains(file)).collect();
        match &self.backend {
            Backend::Directory(directory) => inside.iter().try_for_each(|file| directory.remove(file)),
            Backend::Objects(objects) => objects.remove(&inside),
        }
    }

    /// Writes a file atomically, whether or not it exists. It is safe from a power cut only after [`Self::sync`].
    pub(crate) fn replace(&self, location: &str, content: &[u8]) -> Result<()> {
        match &self.backend {
            Backend::Directory(directory) => directory.replace(location, content),
            Backend::Objects(objects) => objects.write(location, content),
        }
    }
}

pub(crate) fn outside(location: &str, root: &str) -> Error {
    // A restored backup must not be sent to the files of its original.
    let advice = match location.contains(INFIX) {
        true if local_path(location).is_some() && local_path(root).is_none() => {
            "reset coldfront.warehouse, and then move the files to a bucket with coldfront.offload(); or copy them \
             and call coldfront.relocate_warehouse()"
        }
        true => {
            "the table has not been relocated to this warehouse; retry in a new session on the primary, or see coldfront.check()"
        }
        false => {
            "set coldfront.warehouse to the location that contains it, or copy the files and call coldfront.relocate_warehouse()"
        }
    };
    Error::Refused(format!("{location} is not in the warehouse {root}, so it cannot be opened: {advice}"))
}
