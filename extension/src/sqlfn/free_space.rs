//! Measures disks for `extension/sql/lake/free_space.sql` and `coldfront.check()`. A relative path is resolved against
//! the data directory.

use std::{
    ffi::CString,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use coldfront_core::{free_space, sqlstate};
use pgrx::pg_extern;

use crate::{
    error::{Error, OrRaise},
    gucs,
    pg::floor::{self, Disk},
};

/// Returns the available and the total bytes of the file system that contains a path, likewise its inodes, and the number
/// of its device.
#[pg_extern]
fn _disk_space(path: &str) -> Vec<i64> {
    let unusable = |cause| {
        Error::value(sqlstate::IO_ERROR, format!("coldfront: could not determine the free space in {path}: {cause}"))
    };
    disk_space(path).map_err(unusable).or_raise()
}

fn disk_space(path: &str) -> io::Result<Vec<i64>> {
    let found = floor::measure(&CString::new(path)?)?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(found.f_frsize)).unwrap_or(i64::MAX);
    let numbers = [found.f_favail, found.f_files, fs::metadata(path)?.dev()].map(u64::cast_signed);
    Ok([bytes(found.f_bavail), bytes(found.f_blocks)].into_iter().chain(numbers).collect())
}

#[pg_extern]
fn _free_space_floor(disk_bytes: i64) -> i64 {
    let configured_mb = gucs::maintenance::min_free_space_mb().map(|mb| mb.unsigned_abs().into());
    free_space::floor_bytes(disk_bytes.unsigned_abs(), configured_mb).cast_signed()
}

#[pg_extern]
fn _watch_disks(work: &str, paths: Vec<String>, kept_bytes: Vec<i64>, lake_kept_bytes: i64) {
    let disk =
        |(path, kept): (String, i64)| Some(Disk { path: CString::new(path).ok()?, kept_bytes: kept.try_into().ok()? });
    floor::hold(work, paths.into_iter().zip(kept_bytes).filter_map(disk).collect(), lake_kept_bytes.try_into().ok());
}

/// Returns the size of the engine's cache and indexes on a device. The engine removes them as that disk fills.
#[pg_extern]
fn _disposable_bytes(device: i64) -> i64 {
    let home = Path::new(&gucs::engine_socket()).parent().map(|home| home.join("pgsql_tmp"));
    let roots = home.into_iter().flat_map(|home| [home.join("cache"), home.join("index")]);
    let configured = Some(PathBuf::from(gucs::engine_cache_dir())).filter(|path| !path.as_os_str().is_empty());
    roots.chain(configured).map(|root| bytes_below(&root, device.cast_unsigned())).sum::<u64>().cast_signed()
}

/// The files of the cache are sparse, so this counts blocks. A file that vanishes meanwhile counts as empty.
fn bytes_below(directory: &Path, device: u64) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata().ok().filter(|found| found.dev() == device) {
        Some(found) if found.is_dir() => bytes_below(&entry.path(), device),
        found => found.map_or(0, |found| found.blocks() * 512),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}
