//! OAuth2 access tokens.
//!
//! A token is an encrypted login with an expiry time, and is valid for one database. The program therefore stores
//! nothing about its clients, and a token stops working as soon as PostgreSQL rejects the login in it.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use coldfront_program::error::ProgramError;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::login::Login;

const KEY_BYTES: usize = 32;
/// The content is padded to a multiple of this length, so that a token does not show the length of the password.
const PADDING_BYTES: usize = 128;

pub struct Tokens {
    key: LessSafeKey,
    pub lifetime_s: u32,
}

impl Tokens {
    /// With a key file, tokens outlast a restart. Not every client asks for a new token when its own is rejected.
    pub fn new(key_file: Option<&Path>, lifetime_s: u32) -> Result<Self, ProgramError> {
        let bytes = match key_file {
            Some(file) => stored_key(file).map_err(|error| {
                ProgramError::Usage(format!("could not use the token key file {}: {error}", file.display()))
            })?,
            None => random(),
        };
        let key = UnboundKey::new(&CHACHA20_POLY1305, &bytes).expect("the key has the cipher's length");
        Ok(Self { key: LessSafeKey::new(key), lifetime_s })
    }

    pub fn issue(&self, login: &Login) -> String {
        let expires_s = now_s() + u64::from(self.lifetime_s);
        let mut content = json!([expires_s, login.role, login.password]).to_string().into_bytes();
        content.resize(content.len().next_multiple_of(PADDING_BYTES), b' ');
        let nonce = random();
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(&login.database), &mut content)
            .expect("a request is far shorter than the cipher's limit");
        BASE64_URL_SAFE_NO_PAD.encode([nonce.as_slice(), &content].concat())
    }

    /// Returns `None` for a token that has expired, was changed, or was issued for another database or with another key.
    pub fn open(&self, database: &str, token: &str) -> Option<Login> {
        let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let content = self.key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(database), sealed).ok()?;
        let (expires_s, role, password): (u64, String, String) = serde_json::from_slice(content).ok()?;
        Login::new(database, &role, &password).filter(|_| now_s() <= expires_s)
    }
}

fn stored_key(file: &Path) -> io::Result<[u8; KEY_BYTES]> {
    if !file.try_exists()? {
        // Only its owner can read the temporary file, and a crash cannot leave an incomplete key under the final name.
        let mut new = NamedTempFile::new_in(file.parent().unwrap_or(file))?;
        new.write_all(&random::<KEY_BYTES>())?;
        new.as_file().sync_all()?;
        new.persist_noclobber(file)?;
    }
    fs::read(file)?.try_into().map_err(|_| io::Error::other(format!("it must have exactly {KEY_BYTES} bytes")))
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system provides random numbers");
    bytes
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
