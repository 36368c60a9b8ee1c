//! Classifies and describes the errors of object stores.

use std::io;

use http::StatusCode;
use object_store::client::HttpError;
use serde::Deserialize;

use crate::net::credential::NoCredential;
use crate::net::{causes, root_cause};

/// Precedes the status and body of a response in an error of `object_store`, which exposes them only as text.
const STATUS_MARKER: &str = "Server returned non-2xx status code: ";
const MESSAGE_MAX_CHARS: usize = 300;
/// Takes the place of a store's error code if the catalog refuses to sign a request.
pub(crate) const SIGNING_REFUSED: &str = "SigningRefused";

/// The code with which S3 refuses to read an archived object.
pub(crate) const ARCHIVED: &str = "InvalidObjectState";

/// Why a URL cannot be accessed at all.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot access {0} with the configured credentials: see coldfront.set_storage_secret")]
    Foreign(String),
    #[error("cannot access {0} because the Iceberg catalog neither vends credentials nor signs requests for it")]
    NotDelegated(String),
    #[error("cannot use {url} because the connection string is for the storage account \"{account}\"")]
    OtherAccount { url: String, account: String },
    #[error("file {file} has been offloaded to {object}, which is in no bucket that this database has named")]
    UnnamedBucket { file: String, object: String },
    #[error("cannot upload to {0} because this server has left no recent list of its objects there")]
    Unlisted(String),
    #[error("invalid object store configuration: {0}")]
    Setup(String),
    #[error("invalid object name \"{path}\"")]
    Name { path: String, source: object_store::path::Error },
}

/// Explains why a request did not reach the catalog that was to sign it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoSigner(pub String);

/// Returns true if it is the signer that is unreachable, and not the store.
pub fn lacks_signer(error: &object_store::Error) -> bool {
    causes(error).any(|cause| cause.is::<NoSigner>())
}

/// The cause of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    NotFound,
    /// The bucket or container does not exist.
    NoBucket,
    /// The credentials are wrong, have expired or could not be obtained.
    Credentials,
    /// The credentials are valid, but do not permit the operation.
    Forbidden,
    /// The catalog, which signs the requests, refused to sign this one.
    Unsigned,
    Unreachable,
    /// The store is working, but asks for the request to be sent again later.
    Busy,
    /// The disk is full or a quota is exceeded.
    Full,
    /// The object is in an archive class, from which it must be restored first.
    Archived,
    /// The key with which the store encrypts the object has been disabled or deleted.
    KeyDisabled,
    Other,
}

pub fn classify(error: &object_store::Error) -> ErrorKind {
    if let Some((status, summary)) = response(error) {
        return classify_response(status, &summary);
    }
    let of_cause = causes(error).find_map(|cause| match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::NotFound) => Some(ErrorKind::NotFound),
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Some(ErrorKind::Full),
        Some(io::ErrorKind::PermissionDenied) => Some(ErrorKind::Forbidden),
        _ if cause.is::<NoCredential>() => Some(ErrorKind::Credentials),
        _ if cause.is::<HttpError>() => Some(ErrorKind::Unreachable),
        _ => None,
    });
    of_cause.unwrap_or(match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    })
}

/// Classifies an error response; `summary` comes from [`summarize`].
pub(crate) fn classify_response(status: u16, summary: &str) -> ErrorKind {
    match (status, summary.split(':').next().unwrap_or_default()) {
        (_, "NoSuchBucket" | "ContainerNotFound" | "FilesystemNotFound") => ErrorKind::NoBucket,
        (_, SIGNING_REFUSED) => ErrorKind::Unsigned,
        (_, ARCHIVED | "BlobArchived" | "BlobBeingRehydrated") => ErrorKind::Archived,
        (_, "KMS.DisabledException" | "KMS.KMSInvalidStateException" | "KMS.NotFoundException")
        | (_, "KeyVaultEncryptionKeyNotFound" | "CloudKmsDisabledKey") => ErrorKind::KeyDisabled,
        (404, _) => ErrorKind::NotFound,
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => ErrorKind::Full,
        (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired" | "InvalidAccessKeyId")
        | (
            _,
            "SignatureDoesNotMatch" | "RequestTimeTooSkewed" | "AuthenticationFailed" | "InvalidAuthenticationInfo",
        )
        | (401, _) => ErrorKind::Credentials,
        _ if matches!(status, 408 | 429 | 503) || asks_for_patience(summary) => ErrorKind::Busy,
        (403, _) => ErrorKind::Forbidden,
        _ => ErrorKind::Other,
    }
}

/// Whether the code of an error says that the store is working. A status alone may come from a proxy.
pub(crate) fn asks_for_patience(summary: &str) -> bool {
    let code = summary.split(':').next().unwrap_or_default();
    ["SlowDown", "Throttl", "Busy", "TooManyRequests"].iter().any(|part| code.contains(part))
        || matches!(code, "RequestTimeout" | "OperationTimedOut" | "OperationAborted" | "RequestLimitExceeded")
}

/// Describes the cause of an error in one line, without a URL or a credential.
pub fn reason(error: &object_store::Error) -> String {
    match response(error) {
        Some((status, summary)) => format!("{summary} (HTTP {status})"),
        None => root_cause(error),
    }
}

/// Returns the status of the response that caused an error, and its summary or else the name of the status.
pub(crate) fn response(error: &object_store::Error) -> Option<(u16, String)> {
    let text = root_cause(error);
    let (status, summary) = text.strip_prefix(STATUS_MARKER)?.split_once(": ")?;
    let (code, name) = status.split_once(' ')?;
    Some((code.parse().ok()?, if summary.is_empty() { name } else { summary }.to_owned()))
}

/// The inverse of [`response`], for requests that do not go through `object_store`.
pub(crate) fn from_response(status: StatusCode, summary: &[u8]) -> object_store::Error {
    generic(format!("{STATUS_MARKER}{status}: {}", String::from_utf8_lossy(summary)))
}

pub(crate) fn generic(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "object store", source: source.into() }
}

/// Reduces the XML body of an error response to `Code: Message`. The rest must not reach a log, because S3 echoes the
/// session token in it.
pub(crate) fn summarize(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Body {
        code: String,
        #[serde(default)]
        message: String,
    }
    let Body { code, message } = quick_xml::de::from_reader(body).ok()?;
    Some(format!("{code}: {}", message.lines().next().unwrap_or_default()).chars().take(MESSAGE_MAX_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_classified_and_reported_without_the_token() {
        for (status, code, kind) in [
            (400, "ExpiredToken", ErrorKind::Credentials),
            (403, "InvalidAccessKeyId", ErrorKind::Credentials),
            (403, "AccessDenied", ErrorKind::Forbidden),
            (403, "QuotaExceeded", ErrorKind::Full),
            (404, "NoSuchKey", ErrorKind::NotFound),
            (404, "NoSuchBucket", ErrorKind::NoBucket),
            (403, "InvalidObjectState", ErrorKind::Archived),
            (409, "BlobArchived", ErrorKind::Archived),
            (400, "KMS.DisabledException", ErrorKind::KeyDisabled),
            (400, "RequestTimeout", ErrorKind::Busy),
            (503, "ServerBusy", ErrorKind::Busy),
            (500, "InternalError", ErrorKind::Other),
        ] {
            let body = format!("<Error><Code>{code}</Code><Message>No.</Message><Token-0>secret</Token-0></Error>");
            let summary = summarize(body.as_bytes()).unwrap();
            let error = from_response(StatusCode::from_u16(status).unwrap(), summary.as_bytes());
            assert_eq!((classify(&error), reason(&error)), (kind, format!("{code}: No. (HTTP {status})")));
        }
        assert_eq!(classify(&generic(io::Error::from(io::ErrorKind::StorageFull))), ErrorKind::Full);
    }
}
