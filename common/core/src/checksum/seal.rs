//! The checksum of a file that is always read as a whole: a manifest, a manifest list, a history file or a metadata file.
//!
//! The *seal* is the first entry of the Avro header, or the first member of the JSON object, so it has a fixed position.
//! Its key is [`KEY`], and its value consists of two CRC-32s in eight lower-case hexadecimal digits each. The first
//! covers the whole file except for its own digits, and the second covers the name of the file.
//!
//! A program that derives a file from this one may copy the seal, but then gives the file another name. A wrong checksum
//! therefore means damage only if the seal was made for this name. The key plays no part in that decision, so damage to
//! it cannot make the file look like one without a checksum.

use crc32fast::Hasher;

use super::{Damage, MISMATCH, Proof, name, renamed};

pub const KEY: &str = "coldfront-checksum";
/// The value that an Avro header has until [`seal_avro`] fills it in.
pub const PLACEHOLDER: &str = "0000000000000000";

const DIGITS: usize = 8;

/// The offsets of the key and the value.
#[derive(Clone, Copy)]
struct Position {
    key: usize,
    value: usize,
    /// The bytes between the two.
    separator: &'static [u8],
}

/// The key follows the magic number, the number of entries and its own length, and precedes the value's length.
const IN_AVRO: Position = Position { key: 6, value: 6 + KEY.len() + 1, separator: b"\x20" };
/// The key follows a brace and a quote, and precedes a colon between two quotes.
const IN_JSON: Position = Position { key: 2, value: 2 + KEY.len() + 3, separator: br#"":""# };

/// Fills in the seal of an Avro file. Its header must begin with a block of fewer than 64 entries, the first of which
/// has [`KEY`] and [`PLACEHOLDER`].
pub fn seal_avro(url: &str, file: &mut [u8]) {
    IN_AVRO.fill(url, file);
}

/// Returns the text of a JSON object, which must have members, with a seal.
pub fn seal_json(url: &str, object: &[u8]) -> Vec<u8> {
    let mut file = [format!(r#"{{"{KEY}":"{PLACEHOLDER}","#).as_bytes(), &object[1..]].concat();
    IN_JSON.fill(url, &mut file);
    file
}

pub fn verify(url: &str, file: &[u8]) -> Result<Proof, Damage> {
    match IN_AVRO.verify(url, file)? {
        Proof::Absent => IN_JSON.verify(url, file),
        proof => Ok(proof),
    }
}

impl Position {
    fn fill(self, url: &str, file: &mut [u8]) {
        let digest = digest_of_name(url);
        let value = self.checksum(file, digest.as_bytes()) + &digest;
        file[self.value..self.value + 2 * DIGITS].copy_from_slice(value.as_bytes());
    }

    fn verify(self, url: &str, file: &[u8]) -> Result<Proof, Damage> {
        let Some(value) = file.get(self.value..self.value + 2 * DIGITS) else { return Ok(Proof::Absent) };
        let ((checksum, digest), expected) = (value.split_at(DIGITS), digest_of_name(url));
        let has_name = digest == expected.as_bytes();
        if !has_name && !file[self.key..].starts_with(KEY.as_bytes()) {
            return Ok(Proof::Absent);
        }
        let matches_with = |digest: &[u8]| self.checksum(file, digest).as_bytes() == checksum;
        if matches_with(digest) {
            return if has_name { Ok(Proof::Intact) } else { renamed(url) };
        }
        // A copied seal still consists of digits. The last test finds a wrong digit in the digest.
        let is_overwritten = file[..self.value].ends_with(self.separator) && !value.iter().all(u8::is_ascii_hexdigit);
        match has_name || is_overwritten || matches_with(expected.as_bytes()) {
            true => Err(Damage::new(url, MISMATCH)),
            false => Ok(Proof::Absent),
        }
    }

    /// Returns the checksum that the file has with this digest of its name.
    fn checksum(self, file: &[u8], digest: &[u8]) -> String {
        let mut hasher = Hasher::new();
        for part in [&file[..self.value], digest, &file[self.value + 2 * DIGITS..]] {
            hasher.update(part);
        }
        format!("{:08x}", hasher.finalize())
    }
}

fn digest_of_name(url: &str) -> String {
    format!("{:08x}", crc32fast::hash(name(url).as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "/lake/t/a";

    fn files() -> [Vec<u8>; 2] {
        let mut avro = format!("Obj\x01\x02\x24{KEY}\x20{PLACEHOLDER}\0 sync marker and blocks").into_bytes();
        seal_avro(URL, &mut avro);
        [avro, seal_json(URL, br#"{"location":"/lake/t"}"#)]
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for mut file in files() {
            assert_eq!(verify(URL, &file), Ok(Proof::Intact));
            for bit in 0..file.len() * 8 {
                file[bit / 8] ^= 1 << (bit % 8);
                assert!(verify(URL, &file).is_err(), "bit {bit}");
                file[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    #[test]
    fn an_overwritten_seal_does_not_look_like_none() {
        for (mut file, position) in files().into_iter().zip([IN_AVRO, IN_JSON]) {
            file[position.value..][..2 * DIGITS].fill(0);
            assert!(verify(URL, &file).is_err());
        }
    }

    #[test]
    fn a_seal_is_bound_to_the_name_but_not_to_the_directory() {
        for mut file in files() {
            assert_eq!(verify("s3://moved/a", &file), Ok(Proof::Intact));
            assert_eq!(verify("/lake/t/b", &file), Ok(Proof::OtherName));
            file.extend_from_slice(b" derived");
            assert_eq!(verify("/lake/t/b", &file), Ok(Proof::Absent));
            assert!(verify(URL, &file).is_err());
        }
    }
}
