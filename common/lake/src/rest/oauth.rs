//! Access tokens by OAuth2 client credentials, kept until shortly before they expire.

use std::time::Instant;

use crate::rest::token;
use tokio::sync::Mutex;

use crate::error::{LakeError, Result};

pub struct OAuth {
    pub url: String,
    pub client_id: String,
    pub client_secret: String,
    pub scope: Option<String>,
    pub token: Mutex<Option<Token>>,
}

pub struct Token {
    value: String,
    renew_at: Instant,
}

impl OAuth {
    /// A token that is good for now.
    pub async fn token(&self, client: &reqwest::Client) -> Result<String> {
        let mut kept = self.token.lock().await;
        if let Some(token) = kept.as_ref().filter(|token| Instant::now() < token.renew_at) {
            return Ok(token.value.clone());
        }
        let asked_at = Instant::now();
        let answer = self.fetch(client).await?;
        let renew_at = asked_at + answer.good_for();
        *kept = Some(Token { value: answer.access_token.clone(), renew_at });
        Ok(answer.access_token)
    }

    /// Forgets a token that the catalog refused.
    pub async fn forget(&self) {
        *self.token.lock().await = None;
    }

    async fn fetch(&self, client: &reqwest::Client) -> Result<token::Answer> {
        let form = token::form(&self.client_id, &self.client_secret, self.scope.as_deref());
        let at = || self.url.clone();
        let unreachable =
            |error: reqwest::Error| LakeError::Unreachable { at: at(), cause: error.without_url().to_string() };
        let response = client
            .post(&self.url)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form)
            .send()
            .await
            .map_err(unreachable)?;
        let status = response.status();
        let bytes = response.bytes().await.map_err(unreachable)?;
        if !status.is_success() {
            let said = token::refusal(&bytes, &self.client_secret);
            return Err(match status.as_u16() {
                400 | 401 | 403 => LakeError::Unauthorized { at: at(), said },
                status => LakeError::Status { at: at(), what: "a token".to_owned(), status, said },
            });
        }
        token::Answer::read(&bytes).ok_or_else(|| LakeError::Malformed {
            at: at(),
            what: "a token".to_owned(),
            cause: "it holds no access token".to_owned(),
        })
    }
}
