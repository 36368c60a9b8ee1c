//! Authenticates requests to the catalog.

use std::sync::Arc;

use coldfront_core::address::{AddressError, http_url};
use coldfront_core::frame::{CatalogAuth, Cloud, Storage};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use object_store::client::HttpRequest;
use reqwest::Url;

use super::oauth::{OAuth, TokenError, bearer};
use super::options::Options;
use crate::error::rest::ConfigError;
use crate::net::Http;
use crate::net::credential::{Credential, NoCredential, Source};
use crate::net::identity::Identity;
use crate::store::Stores;

pub enum Authenticator {
    None,
    Bearer(HeaderValue),
    OAuth(Box<OAuth>),
    /// A SigV4 signature or a Google access token.
    Cloud {
        source: Arc<dyn Source>,
        service: String,
        region: String,
    },
}

pub fn parse_url(text: &str) -> Result<Url, AddressError> {
    http_url(text)?;
    text.parse().map_err(|_| AddressError::NotHttp)
}

impl Authenticator {
    pub fn new(stores: &Stores, catalog: &Url, options: &Options) -> Result<Self, ConfigError> {
        let region = || options.signing_region.as_deref().ok_or(ConfigError::Property("rest.signing-region".into()));
        let cloud = |source: Arc<dyn Source>, region: &str| Self::Cloud {
            source,
            service: options.signing_name.clone(),
            region: region.to_owned(),
        };
        Ok(match &stores.lake.catalog_auth {
            CatalogAuth::Aws { key, secret, session_token } => {
                cloud(Arc::new(Credential::aws(key, secret, session_token.as_deref())), region()?)
            }
            CatalogAuth::Identity { cloud: Cloud::Aws } => {
                cloud(Identity::new(Cloud::Aws, region()?, &stores.http), region()?)
            }
            _ if options.sigv4_enabled => match (&stores.lake.storage, &stores.source) {
                (Some(Storage::S3 { .. } | Storage::Identity { cloud: Cloud::Aws, .. }), Some(source)) => {
                    cloud(source.clone(), region()?)
                }
                _ => return Err(ConfigError::NoSigningCredentials),
            },
            CatalogAuth::Identity { cloud: other } => cloud(Identity::new(*other, "", &stores.http), ""),
            CatalogAuth::None => Self::None,
            CatalogAuth::Bearer { token } => Self::Bearer(bearer(token).ok_or(ConfigError::Token)?),
            CatalogAuth::OAuth2 { client_id, client_secret, token_url, scope } => {
                let default = format!("{}/v1/oauth/tokens", catalog.as_str().trim_end_matches('/'));
                let url = parse_url(token_url.as_ref().unwrap_or(&default)).map_err(ConfigError::TokenUrl)?;
                // Polaris needs its realm header for tokens too. A separate identity provider must not see the headers.
                let headers =
                    if url.origin() == catalog.origin() { options.headers.clone() } else { Default::default() };
                Self::OAuth(Box::new(OAuth::new(url, headers, client_id, client_secret, scope.as_deref())))
            }
        })
    }

    /// Returns true if new credentials may cure a response with this status. Iceberg uses 419 for an expired token.
    pub fn renews_after(&self, status: u16) -> bool {
        match self {
            Self::None | Self::Bearer(_) => false,
            Self::OAuth(_) | Self::Cloud { .. } => matches!(status, 401 | 403 | 419),
        }
    }

    /// Adds credentials to a request. With `renew`, the ones that it carries were rejected and are replaced.
    pub async fn authorize(&self, http: &Http, request: &mut HttpRequest, renew: bool) -> Result<(), TokenError> {
        let value = match self {
            Self::None => return Ok(()),
            Self::Cloud { source, service, region } => {
                let missing = |NoCredential(cause)| TokenError::Rejected { cause };
                let mut credential = source.get(None).await.map_err(missing)?;
                if renew && credential.was_used_for(request) {
                    credential = source.get(Some(&credential)).await.map_err(missing)?;
                }
                return credential.authorize(request, service, region).map_err(missing);
            }
            Self::Bearer(value) => value.clone(),
            Self::OAuth(oauth) => {
                oauth.authorization(http, request.headers().get(AUTHORIZATION).filter(|_| renew)).await?
            }
        };
        request.headers_mut().insert(AUTHORIZATION, value);
        Ok(())
    }
}
