//! Fetches access tokens with OAuth2 client credentials, one request at a time, and caches them until shortly before
//! they expire. No error contains the client secret or a token.

use std::time::{Duration, Instant};

use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use reqwest::Url;
use tokio::sync::Mutex;

use super::retry::Backoff;
use super::token::{self, TokenResponse};
use super::{metric, transport};
use crate::net::{Http, Profile, address};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, thiserror::Error)]
pub enum TokenError {
    #[error("its token endpoint {at}: {cause}")]
    Unreachable { at: String, cause: String },
    #[error("{cause}")]
    Rejected { cause: String },
    #[error("its token endpoint {at} answered {status}: {cause}")]
    Failed { at: String, status: u16, cause: String },
}

pub struct OAuth {
    endpoint: Url,
    /// Additional headers for the token endpoint.
    headers: HeaderMap,
    form: String,
    client_secret: String,
    /// When the last fetch ended, and its result.
    last: Mutex<Option<(Instant, Result<Token, TokenError>)>>,
}

#[derive(Clone)]
struct Token {
    header: HeaderValue,
    renew_at: Instant,
}

/// Returns the `Authorization` value for a token, or `None` if the token contains invalid characters.
pub fn bearer(token: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

impl OAuth {
    pub fn new(endpoint: Url, headers: HeaderMap, client_id: &str, client_secret: &str, scope: Option<&str>) -> Self {
        let form = token::form(client_id, client_secret, scope);
        Self { endpoint, headers, form, client_secret: client_secret.to_owned(), last: Mutex::default() }
    }

    /// Returns a valid `Authorization` value. The cached one is not used if it equals `rejected`.
    pub async fn authorization(&self, http: &Http, rejected: Option<&HeaderValue>) -> Result<HeaderValue, TokenError> {
        let called = Instant::now();
        let mut last = self.last.lock().await;
        match &*last {
            Some((_, Ok(token))) if Instant::now() < token.renew_at && rejected != Some(&token.header) => {
                return Ok(token.header.clone());
            }
            // Callers that waited during a failed fetch share its error, instead of failing one after another.
            Some((ended, Err(error))) if *ended >= called => return Err(error.clone()),
            _ => {}
        }
        let result = self.fetch(http).await;
        let outcome = if result.is_ok() { "ok" } else { "failed" };
        metrics::counter!(metric::TOKEN_REQUESTS_TOTAL, "outcome" => outcome).increment(1);
        *last = Some((Instant::now(), result.clone()));
        result.map(|token| token.header)
    }

    /// Requesting a token twice is harmless, so this also retries after a lost response.
    async fn fetch(&self, http: &Http) -> Result<Token, TokenError> {
        let mut backoff = Backoff::new(Profile::Interactive);
        loop {
            let result = self.fetch_once(http).await;
            let is_transient = matches!(
                result,
                Err(TokenError::Unreachable { .. } | TokenError::Failed { status: 429 | 502..=504, .. })
            );
            let is_down = || self.endpoint.as_str().parse().is_ok_and(|uri| http.is_down(&uri));
            if !is_transient || is_down() || !backoff.wait("token", None).await {
                return result;
            }
        }
    }

    async fn fetch_once(&self, http: &Http) -> Result<Token, TokenError> {
        let unreachable = |cause: String| TokenError::Unreachable { at: address(&self.endpoint), cause };
        let mut request = http::Request::post(self.endpoint.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json")
            .body(self.form.clone().into())
            .map_err(|error| unreachable(error.to_string()))?;
        request.headers_mut().extend(self.headers.clone());
        let sent = Instant::now();
        let response = transport::send(http, request, TIMEOUT).await.map_err(|error| unreachable(error.to_string()))?;
        let status = response.status().as_u16();
        let failed = |cause: &str| TokenError::Failed { at: address(&self.endpoint), status, cause: cause.to_owned() };
        if !response.status().is_success() {
            let cause = token::refusal(response.body(), &self.client_secret);
            return Err(if matches!(status, 400 | 401 | 403) {
                TokenError::Rejected { cause }
            } else {
                failed(&cause)
            });
        }
        let token = TokenResponse::read(response.body()).ok_or_else(|| failed("the response has no access token"))?;
        let header = bearer(&token.access_token).ok_or_else(|| failed("the access token has invalid characters"))?;
        Ok(Token { header, renew_at: sent + token.renew_after() })
    }
}
