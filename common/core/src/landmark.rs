//! Tells whether a local path means the same to two processes.
//!
//! The engine opens files on behalf of backends. As a service, it can have other mounts than they have, such as a private
//! `/tmp`. A backend therefore sends the identities of the directories that a path leads to, and the engine compares them
//! with its own.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::files::WILDCARDS;

/// The directories that systemd's `PrivateTmp` and `ProtectHome` replace.
const SANDBOXED: [&str; 5] = ["/tmp", "/var/tmp", "/home", "/root", "/run/user"];

/// What one process has found at a path, after it has followed all links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmark {
    pub path: String,
    device: u64,
    inode: u64,
}

impl Landmark {
    fn at(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self { path: path.to_str()?.to_owned(), device: found.dev(), inode: found.ino() })
    }

    /// Whether this process finds the same at the path.
    pub fn is_visible(&self) -> bool {
        Self::at(Path::new(&self.path)).as_ref() == Some(self)
    }
}

/// Returns the landmark of a directory, or else of the ancestor in which it would be created.
pub fn of_directory(directory: &Path) -> Option<Landmark> {
    directory.ancestors().find_map(Landmark::at)
}

/// Returns the landmarks of the files that an absolute path or pattern is to be read from.
pub fn of_sources(pattern: &str) -> Vec<Landmark> {
    let wildcard = pattern.find(WILDCARDS);
    let last_slash = pattern[..wildcard.unwrap_or(pattern.len())].rfind('/');
    let (directory, rest) = pattern.split_at(last_slash.map_or(0, |at| at + 1));
    let directory = Path::new(directory);
    // An ordinary file needs no landmark of its own, and may be replaced at any time. A link can lead anywhere.
    let mut others = Vec::new();
    if wildcard.is_some() {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let links = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()));
        others.extend(links.map(|link| link.path()));
    } else if Path::new(pattern).is_symlink() {
        others.push(pattern.into());
    }
    if rest.contains('/') || rest.contains("**") {
        others.extend(SANDBOXED.iter().map(Path::new).filter(|path| path.starts_with(directory)).map(Path::to_owned));
    }
    of_directory(directory).into_iter().chain(others.iter().filter_map(|path| Landmark::at(path))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(pattern: &str) -> Vec<String> {
        of_sources(pattern).into_iter().map(|landmark| landmark.path).collect()
    }

    #[test]
    fn a_path_has_its_nearest_existing_directory() {
        assert_eq!(paths("/dev/missing/too/a.parquet"), ["/dev"]);
        assert_eq!(paths("/dev/null"), ["/dev/"]);
        assert_eq!(paths("/dev/missing/*/a.parquet"), ["/dev"]);
    }

    #[test]
    fn links_and_the_sandboxed_directories_that_a_pattern_can_reach_are_included() {
        assert_eq!(paths("/proc/self/exe"), ["/proc/self/", "/proc/self/exe"]);
        assert!(paths("/proc/self/e*").contains(&"/proc/self/exe".to_owned()));
        let reaches_tmp = |pattern| paths(pattern).contains(&"/tmp".to_owned());
        assert_eq!(["/*/a.parquet", "/**", "/*.parquet", "/dev/**"].map(reaches_tmp), [true, true, false, false]);
    }

    #[test]
    fn another_directory_at_the_same_path_is_noticed() {
        let own = of_directory(Path::new("/dev")).unwrap();
        assert!(own.is_visible());
        assert!(!Landmark { path: "/proc".into(), ..own.clone() }.is_visible());
        assert!(!Landmark { path: "/dev/missing".into(), ..own }.is_visible());
    }
}
