//! Queries the kernel about the peer of a socket.

use std::io;
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Returns true if the peer has disconnected, even if unread frames remain.
pub fn is_gone(socket: &UnixStream) -> bool {
    let mut fds = [PollFd::new(socket, PollFlags::RDHUP)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    let gone = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
    poll(&mut fds, Some(&now)).is_ok() && fds[0].revents().intersects(gone)
}

/// Returns the peer's user ID.
pub fn uid(socket: &UnixStream) -> io::Result<u32> {
    Ok(rustix::net::sockopt::socket_peercred(socket)?.uid.as_raw())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_end_is_known_and_seen_to_go() {
        let (here, there) = UnixStream::pair().unwrap();
        assert_eq!(uid(&here).unwrap(), rustix::process::geteuid().as_raw());
        assert!(!is_gone(&here));
        drop(there);
        assert!(is_gone(&here));
    }
}
