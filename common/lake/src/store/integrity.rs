//! What buckets with Object Lock, archive classes and managed keys need from the HTTP layer, and `object_store` does not provide.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::client::HttpRequest;

/// A key that has decrypted an object is assumed to work for this long.
const KEY_TRUST: Duration = Duration::from_secs(600);

static WORKING_KEYS: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Adds the digest that S3 demands of each upload to a bucket with a default retention. Unlike its newer checksums, all
/// compatible stores know this one. Returns whether the request has changed.
pub(super) async fn add_digest(request: &mut HttpRequest) -> bool {
    if request.method() != Method::PUT {
        return false;
    }
    // The copy shares the bytes, which are in memory.
    let (mut body, mut digest) = (request.body().clone(), Md5::new());
    while let Some(Ok(frame)) = body.frame().await {
        frame.data_ref().into_iter().for_each(|bytes| digest.update(bytes));
    }
    let digest = base64::engine::general_purpose::STANDARD.encode(digest.finalize());
    HeaderValue::try_from(digest).map(|digest| request.headers_mut().insert("content-md5", digest)).is_ok()
}

/// Whether the response to HEAD describes an object that cannot be read until it is restored. A GET would find that out
/// too, but would count as a use of the object, and keep it in a more expensive class.
pub(super) fn is_archived(headers: &HeaderMap) -> bool {
    let value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let is_restored = value("x-amz-restore").is_some_and(|state| state.contains(r#"ongoing-request="false""#));
    (matches!(value("x-amz-storage-class"), Some("GLACIER" | "DEEP_ARCHIVE")) && !is_restored)
        || value("x-amz-archive-status").is_some()
        || value("x-ms-access-tier") == Some("Archive")
}

/// Returns the managed key of an object, unless it has recently worked. HEAD succeeds even if that key is disabled. Only one
/// object for each key is read, for the reason that [`is_archived`] gives.
pub(super) fn untried_key(headers: &HeaderMap) -> Option<String> {
    let names = ["x-amz-server-side-encryption-aws-kms-key-id", "x-goog-encryption-kms-key-name"];
    let key = names.iter().find_map(|name| headers.get(*name)?.to_str().ok())?;
    let mut working = WORKING_KEYS.lock().unwrap_or_else(PoisonError::into_inner);
    working.retain(|_, tried| tried.elapsed() < KEY_TRUST);
    (!working.contains_key(key)).then(|| key.to_owned())
}

pub(super) fn note_working_key(key: String) {
    WORKING_KEYS.lock().unwrap_or_else(PoisonError::into_inner).insert(key, Instant::now());
}
