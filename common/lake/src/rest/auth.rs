//! Authenticates requests to the catalog.

use coldfront_core::address::{AddressError, http_url};
use coldfront_core::frame::CatalogAuth;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use object_store::client::HttpRequest;
use reqwest::Url;

use super::error::ConfigError;
use super::oauth::{OAuth, TokenError, bearer};
use crate::net::Http;
use crate::store::Stores;

pub enum Auth {
    None,
    Bearer(HeaderValue),
    OAuth(Box<OAuth>),
}

pub fn parse_url(text: &str) -> Result<Url, AddressError> {
    http_url(text)?;
    text.parse().map_err(|_| AddressError::NotHttp)
}

impl Auth {
    pub fn new(stores: &Stores, catalog: &Url) -> Result<Self, ConfigError> {
        Ok(match &stores.lake.catalog_auth {
            CatalogAuth::None => Self::None,
            CatalogAuth::Bearer { token } => Self::Bearer(bearer(token).ok_or(ConfigError::Token)?),
            CatalogAuth::OAuth2 { client_id, client_secret, token_url, scope } => {
                let default = format!("{}/v1/oauth/tokens", catalog.as_str().trim_end_matches('/'));
                let url = parse_url(token_url.as_ref().unwrap_or(&default)).map_err(ConfigError::TokenUrl)?;
                Self::OAuth(Box::new(OAuth::new(url, client_id, client_secret, scope.as_deref())))
            }
        })
    }

    /// Returns true if new credentials may cure a response with this status. Iceberg uses 419 for an expired token.
    pub fn renews_after(&self, status: u16) -> bool {
        match self {
            Self::None | Self::Bearer(_) => false,
            Self::OAuth(_) => matches!(status, 401 | 419),
        }
    }

    /// Adds credentials to a request. With `renew`, the ones that it carries were rejected and are replaced.
    pub async fn authorize(&self, http: &Http, request: &mut HttpRequest, renew: bool) -> Result<(), TokenError> {
        let value = match self {
            Self::None => return Ok(()),
            Self::Bearer(value) => value.clone(),
            Self::OAuth(oauth) => {
                oauth.authorization(http, request.headers().get(AUTHORIZATION).filter(|_| renew)).await?
            }
        };
        request.headers_mut().insert(AUTHORIZATION, value);
        Ok(())
    }
}
