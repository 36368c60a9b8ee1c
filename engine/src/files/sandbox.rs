//! Rejects local paths that the engine's sandbox has replaced, hidden or made read-only.
//!
//! A file in a private directory would seem to be written, but PostgreSQL could not see it, and it would disappear when
//! the service stops.

use coldfront_core::frame::Failure;
use coldfront_core::landmark::Landmark;
use coldfront_core::sqlstate;
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::with_hint;
use crate::error::failure;

/// Fails unless the engine finds the landmarks that a backend has found for `path`.
pub fn require_visible(path: &str, landmarks: &[Landmark]) -> Result<(), Failure> {
    let Some(hidden) = landmarks.iter().find(|landmark| !landmark.is_visible()) else { return Ok(()) };
    let message =
        format!("the engine cannot use \"{path}\", because it does not see the same \"{}\" as PostgreSQL", hidden.path);
    let hint =
        "Use a directory that both can see, or turn off PrivateTmp or ProtectHome in the systemd unit that hides it.";
    Err(with_hint(failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message), hint))
}

/// Fails if `path` would be created on a read-only file system.
pub fn require_writable(path: &str, landmarks: &[Landmark]) -> Result<(), Failure> {
    let is_read_only = |landmark: &Landmark| {
        statvfs(landmark.path.as_str()).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY))
    };
    if !landmarks.iter().any(is_read_only) {
        return Ok(());
    }
    let message = format!("could not write file \"{path}\": the file system is read-only for the engine");
    let hint =
        "Use another directory. If the engine runs as a service, you can add this one to ReadWritePaths in its unit.";
    Err(with_hint(failure(sqlstate::IO_ERROR, message), hint))
}
