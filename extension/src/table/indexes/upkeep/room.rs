//! Estimates the disk space for indexes that may never be used. It errs on the side of not building them.

use std::{
    ffi::CString,
    fs,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use coldfront_core::{
    free_space,
    index::{Definition, Keys},
};

use crate::{gucs, pg::floor};

/// The engine abridges plain keys to a few bytes, and stores computed keys and included columns in full.
const PLAIN_BYTES_PER_ROW: u64 = 32;
const OTHER_BYTES_PER_ROW: u64 = 128;

/// Returns the bytes that it takes to index some rows, including the temporary files.
pub fn estimate(index: &Definition, rows: u64) -> u64 {
    let is_plain = matches!(index.keys, Keys::Stored(_)) && index.included.is_empty();
    rows.saturating_mul(if is_plain { PLAIN_BYTES_PER_ROW } else { OTHER_BYTES_PER_ROW })
}

/// Returns how much can be added before the indexes take half of what the engine allows them. See `limit` in
/// `engine/src/index/store.rs`.
pub fn spare_bytes() -> u64 {
    let root = match gucs::engine_cache_dir() {
        configured if configured.is_empty() => Path::new(&gucs::engine_socket()).with_file_name("pgsql_tmp"),
        configured => PathBuf::from(configured),
    };
    let measure = |path: &Path| floor::measure(&CString::new(path.as_os_str().as_bytes()).ok()?).ok();
    let Some(disk) = root.ancestors().find_map(measure) else { return 0 };
    let (total, free) = (disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize));
    let floor_mb = gucs::maintenance::min_free_space_mb().map(|mb| mb.unsigned_abs().into());
    let used = used_bytes(&root);
    let available = (free + used).saturating_sub(free_space::floor_bytes(total, floor_mb).saturating_mul(2));
    let limit = gucs::indexes::size_mb().map_or(total / 10, |mb| mb << 20).min(available / 2);
    (limit / 2).saturating_sub(used)
}

/// In a cache directory that several servers share, this counts the indexes of all.
fn used_bytes(root: &Path) -> u64 {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().collect::<Vec<_>>();
    let has_indexes = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name == "index" || name.as_bytes().starts_with(b"pgsql_tmp_index_")
    };
    let files = entries(root).into_iter().filter(has_indexes).flat_map(|directory| entries(&directory.path()));
    files.filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum()
}
