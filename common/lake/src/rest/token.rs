//! Access tokens by OAuth2 client credentials. No text holds the client secret.

use std::time::Duration;

use coldfront_core::redact;
use serde::Deserialize;

use crate::rest::error::message;
use crate::rest::percent;

/// Life of a token whose answer does not tell, in seconds.
const DEFAULT_LIFE_S: u64 = 3600;
/// A token is renewed this long before its end, or after nine tenths of its life if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);

/// The body that asks for a token, as `application/x-www-form-urlencoded`.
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

/// A token endpoint's answer.
#[derive(Deserialize)]
pub struct Answer {
    pub access_token: String,
    expires_in: Option<u64>,
}

impl Answer {
    /// None if there is no token in it.
    pub fn read(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    /// How long after it was asked for the token is to be renewed.
    pub fn good_for(&self) -> Duration {
        let life = Duration::from_secs(self.expires_in.unwrap_or(DEFAULT_LIFE_S));
        life.saturating_sub(RENEWAL_MARGIN).max(life * 9 / 10)
    }
}

/// As OAuth2 has it. Some catalogs answer with their own kind of error.
#[derive(Deserialize)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

/// Why there is no token, in one line: OAuth2's own error, or an Iceberg one.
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
        let good_for = |body: &str| Answer::read(body.as_bytes()).unwrap().good_for().as_secs();
        assert_eq!(good_for(r#"{"access_token":"t"}"#), 3540);
        assert_eq!(good_for(r#"{"access_token":"t","expires_in":100}"#), 90);
        assert!(Answer::read(b"{}").is_none());
    }

    #[test]
    fn a_refusal_is_told_without_the_secret() {
        assert_eq!(
            refusal(br#"{"error":"invalid_client","error_description":"not hush"}"#, "hush"),
            "invalid_client - not ********"
        );
        assert_eq!(refusal(br#"{"error":{"message":"who?"}}"#, "hush"), "who?");
        assert_eq!(refusal(b"<html>", "hush"), "no reason given");
    }
}
