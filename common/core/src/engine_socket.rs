//! Where the socket of a supervised engine can be.
//!
//! It does not belong in the data directory, because WAL-G and other backup tools fail on a socket there. The supervisor
//! and the backends derive the same candidates independently, so no file has to tell the place, and no copy of such a
//! file can lead to the engine of another server.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Linux allows no longer path for a socket.
const PATH_MAX_BYTES: usize = 107;
/// This place in the data directory is used if no other is writable. Backup tools skip it.
pub const LAST_RESORT: &str = "coldfront/pgsql_tmp/engine.sock";

/// Returns the places outside a data directory, best first. `server_directories` is `unix_socket_directories`.
pub fn candidates(server_directories: &str, data: &Path) -> Vec<PathBuf> {
    let (Ok(identity), Ok(data)) = (fs::metadata(data), data.canonicalize()) else { return Vec::new() };
    // Unlike the port, the path or the system identifier, these differ between any two clusters of a machine, including
    // copies and those in containers that share a directory.
    let name = format!(".s.coldfront.{:x}.{:x}", identity.dev(), identity.ino());
    let is_outside = |directory: &Path| directory.canonicalize().is_ok_and(|real| !real.starts_with(&data));
    let listed = server_directories.split(',').map(|directory| directory.trim().trim_matches('"'));
    let directories = listed.chain(["/tmp"]).map(Path::new).filter(|path| path.is_absolute() && is_outside(path));
    directories.map(|directory| directory.join(&name)).filter(|path| path.as_os_str().len() <= PATH_MAX_BYTES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directories(setting: &str) -> Vec<String> {
        let found = candidates(setting, Path::new("/proc"));
        found.iter().map(|path| path.parent().unwrap().display().to_string()).collect()
    }

    #[test]
    fn the_directories_of_the_server_come_first() {
        assert_eq!(directories("/dev, \"/usr\""), ["/dev", "/usr", "/tmp"]);
        assert_eq!(directories(""), ["/tmp"]);
    }

    #[test]
    fn a_directory_that_cannot_serve_is_left_out() {
        let long = format!("/usr{}", "/../usr".repeat(14));
        assert_eq!(directories(&format!("@abstract, ., /missing, /proc, /proc/self, {long}")), ["/tmp"]);
    }

    #[test]
    fn each_data_directory_has_its_own_name() {
        let of = |data: &str| candidates("", Path::new(data));
        assert_ne!(of("/proc"), of("/usr"));
        assert_eq!(of("/usr"), of("/usr/../usr"));
    }
}
