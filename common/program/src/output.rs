//! Writes command output to standard output. The program continues if the reader goes away.

use std::fmt::Display;
use std::io::Write;

/// Writes a line, ignoring a pipe that was closed early, as by `head`.
pub fn line(text: impl Display) {
    // This fails only if the pipe is closed, or the output is redirected to a full disk.
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}
