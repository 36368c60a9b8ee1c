//! The errors of the REST client, and the error bodies of catalogs.

use coldfront_core::address::AddressError;

/// A catalog setting that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("coldfront.catalog_url {0}")]
    Catalog(AddressError),
    #[error("token_url {0}: call coldfront.set_catalog_secret again")]
    TokenUrl(AddressError),
    #[error("the catalog token is not a valid HTTP header value: call coldfront.set_catalog_token again")]
    Token,
    #[error("catalog property \"{0}\" is missing or invalid: see coldfront.set_catalog_properties")]
    Property(String),
    #[error("rest.sigv4-enabled requires AWS credentials: set them with coldfront.set_catalog_secret_aws")]
    NoSigningCredentials,
}

/// Why a request has no response. `at` is the catalog's `host:port`.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SendError {
    /// The request was not sent, so it had no effect.
    #[error("the Iceberg catalog at {at} does not answer: {cause}")]
    Unreachable { at: String, cause: String },
    /// The response was lost, so the catalog may have executed the request.
    #[error("the Iceberg catalog at {at} does not answer: {cause}")]
    Lost { at: String, cause: String },
    /// The request was not sent because no access token was granted.
    #[error("the Iceberg catalog at {at} rejected the credentials: {cause}")]
    Rejected { at: String, cause: String },
}

/// Extracts the message from an error body. The front ends of AWS put it at the top level.
pub fn message(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let message = ["/error/message", "/message", "/Message"].iter().find_map(|path| body.pointer(path)?.as_str())?;
    // After a signature mismatch AWS appends the request, including its session token.
    let message = message.split("The Canonical String").next()?.trim_end();
    (!message.is_empty()).then(|| message.to_owned())
}
