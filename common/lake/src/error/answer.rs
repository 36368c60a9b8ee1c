//! Classifies the responses of a REST catalog. No other module derives a request's outcome from a status.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use serde_json::Value;

use super::rest::message;
use crate::net::retry_after;

/// Parts of the error types with which catalogs report that another client was first. Lakekeeper also uses status 409
/// for refusals that no retry can overcome, such as that of a protected table.
const RACE_TYPES: [&str; 5] = ["CommitFailed", "Conflict", "Concurrent", "TransactionFailed", "AlreadyExists"];
/// A body in plain text is quoted only up to this size.
const PLAIN_TEXT_MAX_BYTES: usize = 200;

/// What became of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Applied,
    /// It had no effect, and neither will a repetition, unless somebody changes the catalog or the credentials.
    Refused,
    /// It had no effect, but may succeed later.
    Retry,
    /// It had no effect because another client was first. It may succeed if it is rebuilt on the new state.
    LostRace,
    /// It may have been applied, or may be applied yet.
    Unknown,
}

/// The parts of a response that determine its meaning.
pub struct Answer {
    pub status: u16,
    pub error_type: Option<String>,
    pub retry_after: Option<Duration>,
    /// This may contain credentials.
    pub message: Option<String>,
}

impl Answer {
    pub fn read(response: &Response<Bytes>) -> Self {
        let body: &[u8] = if response.status().is_success() { b"" } else { response.body() };
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let in_header = || response.headers().get("x-amzn-errortype")?.to_str().ok()?.split(':').next();
        let error_type = json["error"]["type"].as_str().or_else(in_header).filter(|name| !name.is_empty());
        let is_plain =
            |text: &&str| (1..=PLAIN_TEXT_MAX_BYTES).contains(&text.len()) && !text.contains(['<', '{', '\n']);
        let plain = || str::from_utf8(body).ok().map(str::trim).filter(is_plain).map(str::to_owned);
        Self {
            status: response.status().as_u16(),
            error_type: error_type.map(str::to_owned),
            retry_after: retry_after(response.headers()),
            message: message(body).or_else(plain),
        }
    }

    pub fn outcome(&self) -> Outcome {
        match self.status {
            200..300 => Outcome::Applied,
            409 if self.error_type.is_none() || RACE_TYPES.iter().any(|part| self.has_type(part)) => Outcome::LostRace,
            425 | 429 => Outcome::Retry,
            400 if self.has_type("Throttling") => Outcome::Retry,
            // A proxy also sends 503 if it loses the catalog in the middle of a request.
            503 if self.retry_after.is_some() || self.has_type("MaintenanceMode") => Outcome::Retry,
            408 => Outcome::Unknown,
            300..=499 | 501 => Outcome::Refused,
            _ => Outcome::Unknown,
        }
    }

    pub fn lacks_warehouse(&self) -> bool {
        self.status == 404 && self.has_type("NoSuchWarehouse")
    }

    fn has_type(&self, part: &str) -> bool {
        self.error_type.as_ref().is_some_and(|name| name.contains(part))
    }
}

impl std::fmt::Display for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reason = http::StatusCode::from_u16(self.status).ok().and_then(|status| status.canonical_reason());
        let (status, name) = (self.status, self.error_type.as_deref().or(reason).unwrap_or("error"));
        match &self.message {
            Some(message) => write!(f, "{message} ({status} {name})"),
            None => write!(f, "{status} {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_and_the_headers_matter_as_well_as_the_status() {
        for (status, error_type, (header, value), expected) in [
            (204, "", ("a", ""), Outcome::Applied),
            (409, "", ("a", ""), Outcome::LostRace),
            (409, "CatalogCommitConflicts", ("a", ""), Outcome::LostRace),
            (409, "FailedToSetProperties", ("a", ""), Outcome::Refused),
            (409, "LocationAlreadyTaken", ("a", ""), Outcome::Refused),
            (413, "", ("retry-after", "1"), Outcome::Refused),
            (503, "MaintenanceModeError", ("a", ""), Outcome::Retry),
            (503, "", ("retry-after", "Sun, 06 Nov 1994 08:49:37 GMT"), Outcome::Retry),
            (503, "", ("a", ""), Outcome::Unknown),
            (500, "CommitFailedException", ("retry-after", "1"), Outcome::Unknown),
        ] {
            let body = serde_json::json!({"error": {"type": error_type}}).to_string();
            let response = Response::builder().status(status).header(header, value).body(body.into()).unwrap();
            assert_eq!(Answer::read(&response).outcome(), expected, "{status} {error_type}");
        }
    }
}
