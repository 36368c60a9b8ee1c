//! Reads files of tables that are in a local directory, on the calling thread.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coldfront_core::frame::Lake;
use coldfront_core::warehouse::{self, stub_file};
use coldfront_lake::store::object_url;
use coldfront_lake::{LakeError, Result};

/// Returns the path of a location, unless it is in an object store.
pub fn path(url: &str) -> Option<&Path> {
    warehouse::local_path(url).map(Path::new)
}

pub fn is_local(url: &str) -> bool {
    path(url).is_some()
}

/// Whether the bytes of a file of a table are on this machine, and not in a store or in a bucket behind the warehouse.
pub fn is_on_disk(lake: &Lake, url: &str) -> bool {
    is_local(url)
        && (lake.buckets.is_empty() || !path(&object_url::resolve(lake, url)).is_some_and(stub_file::is_offloaded))
}

/// Reads a range, or the part of it that the file has.
pub fn read(url: &str, path: &Path, range: Range<u64>) -> Result<Bytes> {
    let read = || {
        let mut file = File::open(path)?;
        let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
        let mut bytes = vec![0; length as usize];
        file.seek(SeekFrom::Start(range.start))?;
        file.read_exact(&mut bytes)?;
        Ok(bytes.into())
    };
    read().map_err(|cause| unreadable(url, cause))
}

pub fn open(url: &str, path: &Path) -> Result<File> {
    File::open(path).map_err(|cause| unreadable(url, cause))
}

/// Like [`read`], with a single system call unless the file ends within the range.
pub fn read_at(url: &str, file: &File, range: Range<u64>) -> Result<Bytes> {
    let (mut bytes, mut filled) = (vec![0; (range.end - range.start) as usize], 0);
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], range.start + filled as u64) {
            Ok(0) => bytes.truncate(filled),
            Ok(count) => filled += count,
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            Err(cause) => return Err(unreadable(url, cause)),
        }
    }
    Ok(bytes.into())
}

/// Keeps an embedded lake inside its warehouse. Any role that may write its catalog chooses the paths that are opened.
pub fn confine(lake: &Lake, url: &str) -> Result<()> {
    if !lake.is_embedded() {
        return Ok(());
    }
    for warehouse in [&lake.warehouse].into_iter().chain(&lake.originals) {
        if is_inside(url, warehouse)? {
            return Ok(());
        }
    }
    Err(LakeError::Outside { url: url.to_owned(), warehouse: lake.warehouse.clone() })
}

fn is_inside(url: &str, warehouse: &str) -> Result<bool> {
    Ok(match path(url) {
        // A symbolic link may lead out of the warehouse.
        Some(path) => match real_path(path) {
            Ok(real) => Path::new(warehouse).canonicalize().is_ok_and(|root| real.starts_with(root)),
            Err(cause) if path.starts_with(warehouse) => return Err(unreadable(url, cause)),
            Err(_) => false,
        },
        None => object_url::below(url, warehouse).is_some(),
    })
}

/// An offloaded file is where its stub file is. The file is tried twice, because it may be returning just now.
fn real_path(path: &Path) -> io::Result<PathBuf> {
    let of_stub = |error| stub_file::path_for(path).ok_or(error)?.canonicalize();
    path.canonicalize().or_else(of_stub).or_else(|_| path.canonicalize())
}

fn unreadable(url: &str, cause: io::Error) -> LakeError {
    let error = match cause.kind() {
        io::ErrorKind::NotFound => object_store::Error::NotFound { path: url.to_owned(), source: cause.into() },
        _ => object_store::Error::Generic { store: "file system", source: cause.into() },
    };
    LakeError::Store { action: "read", what: url.to_owned(), error }
}
