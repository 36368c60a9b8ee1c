//! Chooses and finds the socket of the engine that the server supervises.
//!
//! With the default of `coldfront.engine_socket`, that socket is in a directory to which other users may be able to write,
//! so only a socket of the server's own user counts.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use coldfront_core::engine_socket::{self, LAST_RESORT};

use super::socket::Socket;
use crate::{
    gucs,
    pg::{config, process},
};

/// Returns the path on which a supervised engine should listen.
pub fn supervised(configured: &str) -> PathBuf {
    if !gucs::is_default_socket(configured) {
        return configured.into();
    }
    candidates().into_iter().find(|path| is_usable(path)).unwrap_or_else(|| LAST_RESORT.into())
}

/// Tries the places of a supervised engine and then the configured one, because a reload can turn supervision on or off.
pub(super) fn connect(configured: &str) -> io::Result<Socket> {
    if gucs::is_default_socket(configured) {
        for path in candidates().into_iter().chain([PathBuf::from(LAST_RESORT)]) {
            // The file can be replaced after the first check. Without that check, another user could block the call.
            if is_own_socket(&path).unwrap_or(false)
                && let Ok(socket) = Socket::connect(&path)
                && socket.peer_uid() == Some(own_uid())
            {
                return Ok(socket);
            }
        }
    }
    Socket::connect(Path::new(configured))
}

/// Returns the path that an error should name.
pub(super) fn expected(configured: &str) -> String {
    if gucs::starts_engine() { supervised(configured).display().to_string() } else { configured.to_owned() }
}

fn candidates() -> Vec<PathBuf> {
    let directories = config::socket_directories();
    // The working directory of every process of the server is the data directory.
    engine_socket::candidates(&directories, Path::new("."))
}

/// Whether an engine can create a socket at this path, or replace one that a crash has left.
fn is_usable(path: &Path) -> bool {
    let can_create = path.parent().is_some_and(process::may_create_in);
    can_create && is_own_socket(path).unwrap_or_else(|error| error.kind() == ErrorKind::NotFound)
}

fn is_own_socket(path: &Path) -> io::Result<bool> {
    fs::symlink_metadata(path).map(|found| found.file_type().is_socket() && found.uid() == own_uid())
}

fn own_uid() -> libc::uid_t {
    // SAFETY: the call has no arguments and cannot fail.
    unsafe { libc::geteuid() }
}
