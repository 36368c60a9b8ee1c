//! The messages of the OAuth2 client credentials flow.

use std::time::Duration;

use coldfront_core::redact;
use serde::Deserialize;

use crate::error::rest::message;
use crate::percent;

/// The lifetime in seconds that is assumed if the response states none.
const DEFAULT_LIFE_S: u64 = 3600;
/// Some servers state the largest integer for a token that never expires, which no clock can add.
const LIFE_MAX_S: u64 = 365 * 24 * 3600;
/// A token is renewed this long before it expires, or after nine tenths of its lifetime if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);

/// Returns the body of a token request, as `application/x-www-form-urlencoded`.
pub fn form(client_id: &str, client_secret: &str, scope: Option<&str>) -> String {
    let mut form = format!(
        "grant_type=client_credentials&client_id={}&client_secret={}",
        percent::encode(client_id),
        percent::encode(client_secret)
    );
    if let Some(scope) = scope {
        form.push_str("&scope=");
        form.push_str(&percent::encode(scope));
    }
    form
}

/// The response of a token endpoint.
#[derive(Deserialize)]
pub struct TokenResponse {
    pub access_token: String,
    /// Microsoft Entra's version 1 endpoint sends the number as a string.
    #[serde(default)]
    expires_in: serde_json::Value,
}

impl TokenResponse {
    /// Returns `None` if the body contains no token.
    pub fn read(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    /// Returns how long after the request the token should be renewed.
    pub fn renew_after(&self) -> Duration {
        let stated = self.expires_in.as_f64().or_else(|| self.expires_in.as_str()?.trim().parse().ok());
        let stated = stated.filter(|seconds| *seconds >= 0.0).map(|seconds| LIFE_MAX_S.min(seconds as u64));
        let life = Duration::from_secs(stated.unwrap_or(DEFAULT_LIFE_S));
        life.saturating_sub(RENEWAL_MARGIN).max(life * 9 / 10)
    }
}

/// An OAuth2 error response. Some catalogs send an Iceberg error instead.
#[derive(Deserialize)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

/// Returns the reason in an error response, with the client secret masked.
pub fn refusal(body: &[u8], client_secret: &str) -> String {
    let text = match serde_json::from_slice::<Refusal>(body) {
        Ok(Refusal { error, error_description: Some(description) }) => format!("{error} - {description}"),
        Ok(Refusal { error, error_description: None }) => error,
        Err(_) => message(body).unwrap_or_else(|| "no reason given".to_owned()),
    };
    redact::mask(&text, &[client_secret.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_before_it_ends() {
        let renew_after = |body: &str| TokenResponse::read(body.as_bytes()).unwrap().renew_after().as_secs();
        assert_eq!(renew_after(r#"{"access_token":"t"}"#), 3540);
        assert_eq!(renew_after(r#"{"access_token":"t","expires_in":100}"#), 90);
        assert!(TokenResponse::read(b"{}").is_none());
    }

    #[test]
    fn a_refusal_is_reported_without_the_secret() {
        assert_eq!(
            refusal(br#"{"error":"invalid_client","error_description":"not hush"}"#, "hush"),
            "invalid_client - not ********"
        );
        assert_eq!(refusal(br#"{"error":{"message":"who?"}}"#, "hush"), "who?");
        assert_eq!(refusal(b"<html>", "hush"), "no reason given");
    }
}
