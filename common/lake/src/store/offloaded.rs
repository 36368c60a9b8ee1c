//! Makes a data file that has been offloaded appear in its directory. See `docs/internals/offloading.md`.

use std::path::Path;

use coldfront_core::checksum::file;
use coldfront_core::warehouse::{self, stub_file, stub_file::StubFile};
use object_store::ObjectMeta;

use super::{StoreError, Stores, object_url};
use crate::error::{LakeError, Result};

impl Stores {
    /// Returns the stub file that a reader of this location has to follow, if any.
    pub fn stub_to_follow(&self, url: &str) -> Result<Option<StubFile>> {
        let url = self.own_url(url);
        let Some(path) = warehouse::local_path(&url).filter(|_| self.lake.is_embedded()) else { return Ok(None) };
        let stub = StubFile::to_follow(Path::new(path)).map_err(|error| file_error("read", &url, error))?;
        // The credentials may reach further than the buckets that an administrator has named.
        let is_named = |object: &str| {
            let mut names = self.lake.buckets.iter().filter_map(|bucket| object_url::below(object, bucket));
            names.any(warehouse::redo::is_valid_name)
        };
        match stub {
            Some(stub) if !is_named(&stub.url) => {
                Err(StoreError::UnnamedBucket { file: url.into_owned(), object: stub.url }.into())
            }
            stub => Ok(stub),
        }
    }

    /// Returns the stub files of these locations, which are removed together with them.
    pub(super) fn stub_files_of(&self, urls: &[String]) -> Vec<String> {
        let has_stub = |url: &&String| warehouse::local_path(url).map(Path::new).is_some_and(stub_file::exists_for);
        urls.iter().filter(has_stub).filter_map(|url| stub_file::name_for(url)).collect()
    }
}

/// Replaces a stub file in a listing with its data file, unless the listing has that too.
pub(super) fn as_listed(url: String, mut object: ObjectMeta) -> Option<(String, ObjectMeta)> {
    let Some(data_file) = stub_file::data_file_of(&url) else { return Some((url, object)) };
    let Some(path) = warehouse::local_path(&data_file).map(Path::new) else { return Some((url, object)) };
    if path.exists() {
        return None;
    }
    object.size = StubFile::of(path).ok().flatten().map_or(0, |stub| stub.bytes);
    Some((data_file, object))
}

/// Converts the error of a local file.
pub fn file_error(action: &'static str, url: &str, error: file::Error) -> LakeError {
    let error = match error {
        file::Error::Damaged(damage) => return damage.into(),
        file::Error::Io(cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            object_store::Error::NotFound { path: url.to_owned(), source: cause.into() }
        }
        file::Error::Io(cause) => object_store::Error::Generic { store: "file system", source: cause.into() },
    };
    LakeError::Store { action, what: url.to_owned(), error }
}
