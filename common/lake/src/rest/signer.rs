//! Finds a table's signer, and sends requests to it. [`crate::store`] builds and repeats them.

use std::sync::atomic::Ordering::Relaxed;

use http::header::AUTHORIZATION;
use http::{Method, StatusCode};
use object_store::client::HttpRequest;
use reqwest::Url;

use super::{Client, Request, Response, transport};
use crate::error::answer::Answer;
use crate::net;
use crate::store::signer::header_map;
use crate::store::vended::Grant;

/// The path of the signer before the REST specification gave each table one.
const FORMER_DEFAULT: &str = "v1/aws/s3/sign";

impl Client {
    pub(super) async fn request_signature(
        &self,
        grant: &Grant,
        body: String,
    ) -> Result<http::Response<String>, String> {
        let invalid = || format!("the Iceberg catalog at {} sent invalid settings for its signer", self.address());
        let mut url = self.signer_url(grant, self.signs_at_tables.load(Relaxed)).ok_or_else(invalid)?;
        let mut request = self.request(Method::POST, String::new(), body.into());
        if let Some(signing) = &grant.signing {
            request.headers.extend(header_map(&signing.headers).ok_or_else(invalid)?);
        }
        let mut response = self.send_to_signer(&url, &request, grant).await?;
        // A catalog that names no signer may follow either version of the specification.
        if response.status() == StatusCode::NOT_FOUND
            && let Some(other) = self.signer_url(grant, true).filter(|other| *other != url)
        {
            let second = self.send_to_signer(&other, &request, grant).await?;
            if second.status().is_success() {
                self.signs_at_tables.store(true, Relaxed);
                (url, response) = (other, second);
            }
        }
        let text = match response.status().is_success() {
            true => String::from_utf8_lossy(response.body()).into_owned(),
            false => format!("the signer at {} answered: {}", net::address(&url), self.said(&Answer::read(&response))),
        };
        Ok(response.map(|_| text))
    }

    async fn send_to_signer(&self, url: &Url, request: &Request, grant: &Grant) -> Result<Response, String> {
        let mut outgoing = HttpRequest::new(request.body.clone().into());
        *outgoing.uri_mut() = url.as_str().parse().map_err(|_| "the URL of the signer is not valid")?;
        (*outgoing.method_mut(), *outgoing.headers_mut()) = (request.method.clone(), request.headers.clone());
        let token = outgoing.headers_mut().remove(AUTHORIZATION).or_else(|| self.token_of(grant));
        if Url::parse(&self.base).is_ok_and(|catalog| catalog.origin() == url.origin()) {
            outgoing.headers_mut().extend(self.options.headers.clone());
            let sent = self.send_authorized(outgoing, token, request.limit, None).await;
            return sent.map_err(|error| error.to_string());
        }
        // Another server gets only what the catalog has issued for it, and not the credentials for the catalog.
        outgoing.headers_mut().extend(token.map(|token| (AUTHORIZATION, token)));
        let sent = transport::send(&self.stores.http, outgoing, request.limit).await;
        sent.map_err(|error| format!("the signer at {} does not answer: {error}", net::address(url)))
    }

    fn signer_url(&self, grant: &Grant, prefers_table: bool) -> Option<Url> {
        let get = |name: &str| grant.properties.get(name).map(|value| value.trim_matches('/'));
        let base = get("signer.uri").or(get("s3.signer.uri"));
        let url = match get("signer.endpoint").or(get("s3.signer.endpoint")) {
            Some(absolute) if absolute.contains("://") => absolute.to_owned(),
            None if (prefers_table || grant.signing.is_some()) && base.is_none() => {
                format!("{}{}/sign", self.base, grant.table_path)
            }
            path => format!("{}/{}", base.unwrap_or(&self.base), path.unwrap_or(FORMER_DEFAULT)),
        };
        // A catalog may know itself under a public address that this server does not use.
        let path = get("uri").and_then(|public| url.strip_prefix(public)).filter(|path| path.starts_with('/'));
        path.map_or(url.clone(), |path| format!("{}{path}", self.base)).parse().ok()
    }
}
