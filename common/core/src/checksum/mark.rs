//! The checksum of a file that marks running servers or the owner of a table.
//!
//! One wrong digit in such a file could make a server take itself for a clone for good. Each server writes its mark again at
//! the next interval, so a damaged file of that kind counts as missing.

use super::seal;

/// Returns the content of the file for a text, which gets a seal if it is a JSON object with members.
pub fn encode(url: &str, text: &str) -> Vec<u8> {
    match text.starts_with("{\"") {
        true => seal::seal_json(url, text.as_bytes()),
        false => text.as_bytes().to_vec(),
    }
}

/// Returns the text of a file, which may have the seal as another member, or `None` if it is damaged.
pub fn decode(url: &str, file: &[u8]) -> Option<String> {
    seal::verify(url, file).ok().map(|_| String::from_utf8_lossy(file).into_owned())
}
