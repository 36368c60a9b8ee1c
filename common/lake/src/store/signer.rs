//! Has the catalog sign requests to S3. REST specification, `RemoteSignRequest`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest};
use serde::Deserialize;
use serde_json::json;

use super::vended::{Grant, HeaderLists, Vended};
use crate::error::store::{NoSigner, SIGNING_REFUSED};

/// A revoked privilege takes effect after this time. Iceberg for Java uses the same.
const SIGNATURE_LIFE: Duration = Duration::from_secs(30);
const SIGNATURES_MAX: usize = 4096;

/// The signatures that the catalog allows to be reused, by the text of their requests, and when each expires.
pub(super) struct Signatures(LazyLock<foyer::Cache<String, (Signature, Instant)>>);

impl Default for Signatures {
    fn default() -> Self {
        Self(LazyLock::new(|| foyer::CacheBuilder::new(SIGNATURES_MAX).build()))
    }
}

impl Signatures {
    fn get(&self, request: &str, now: Instant) -> Option<Signature> {
        let entry = self.0.get(request)?;
        let (signature, expiry) = entry.value();
        (now < *expiry).then(|| signature.clone())
    }

    fn add(&self, request: String, signature: Signature, now: Instant) {
        self.0.insert(request, (signature, now + SIGNATURE_LIFE));
    }
}

#[derive(Clone)]
struct Signature {
    uri: Uri,
    headers: HeaderMap,
}

/// Signs the requests for the objects below one location.
pub(super) struct Signer {
    pub vended: Arc<Vended>,
    pub signatures: Arc<Signatures>,
    pub location: String,
}

impl Signer {
    /// Returns the signed request, or the catalog's failure in the form of a store's, which is then retried by the same
    /// rules. With `is_fresh`, no earlier signature is used.
    pub async fn sign(
        &self,
        request: &HttpRequest,
        region: &str,
        is_fresh: bool,
    ) -> Result<Result<HttpRequest, Response<String>>, HttpError> {
        let (began, mut may_renew) = (Instant::now(), true);
        loop {
            let (Some(vendor), Some(grant)) = (self.vended.vendor(), self.vended.at(&self.location)) else {
                return Ok(Err(refusal("the Iceberg catalog no longer signs requests")));
            };
            let text = describe(request, region, &grant);
            if let Some(signature) = self.signatures.get(&text, Instant::now()).filter(|_| !is_fresh) {
                return Ok(Ok(signature.apply(request)));
            }
            let unreachable = |cause| HttpError::new(HttpErrorKind::Connect, NoSigner(cause));
            let response = vendor.sign(&grant, text.clone()).await.map_err(unreachable)?;
            match response.status().as_u16() {
                200..300 => {}
                408 | 429 | 500.. => return Ok(Err(response)),
                // The signer's address and the table's token can expire.
                _ if std::mem::take(&mut may_renew) && grant.renew(&*vendor, began).await.is_ok() => continue,
                _ => return Ok(Err(refusal(response.body()))),
            }
            let Some(mut signature) = Signature::parse(response.body()) else {
                return Ok(Err(refusal("the Iceberg catalog sent an invalid signature")));
            };
            // Lakekeeper puts this header among the signed ones, where S3 would store it with the object.
            let caching = signature.headers.remove(CACHE_CONTROL);
            if caching.as_ref().or(response.headers().get(CACHE_CONTROL)).is_some_and(|value| value == "private") {
                self.signatures.add(text, signature.clone(), Instant::now());
            }
            return Ok(Ok(signature.apply(request)));
        }
    }
}

/// The status is always 403, because the catalog's 404 must not pass for proof that an object is missing.
fn refusal(reason: &str) -> Response<String> {
    let mut response = Response::new(format!("{SIGNING_REFUSED}: {reason}"));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}

/// Only the headers that S3 requires are signed, so one signature serves all ranges of an object.
fn describe(request: &HttpRequest, region: &str, grant: &Grant) -> String {
    let mut headers = BTreeMap::<&str, Vec<&str>>::new();
    for (name, value) in request.headers() {
        if name.as_str().starts_with("x-amz-") || name == "content-type" || name == "content-md5" {
            headers.entry(name.as_str()).or_default().extend(value.to_str().ok());
        }
    }
    let (method, uri) = (request.method(), request.uri());
    let mut text = json!({"region": region, "method": method.as_str(), "uri": uri.to_string(), "headers": headers});
    // The catalog authorizes a bulk delete by the keys in its body.
    if method == Method::POST && uri.query() == Some("delete") {
        text["body"] = json!(request.body().as_bytes().map(|body| String::from_utf8_lossy(body)));
    }
    if let Some(signing) = &grant.signing {
        text["properties"] = json!(signing.properties);
    }
    text.to_string()
}

/// Returns `None` if a name or a value is not valid in HTTP.
pub fn header_map(lists: &HeaderLists) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, values) in lists {
        let name = HeaderName::try_from(name).ok()?;
        // A signer may return a header of the request again in another case.
        headers.remove(&name);
        for value in values {
            let mut value = HeaderValue::try_from(value).ok()?;
            value.set_sensitive(true);
            headers.append(&name, value);
        }
    }
    Some(headers)
}

impl Signature {
    fn parse(body: &str) -> Option<Self> {
        #[derive(Deserialize)]
        struct Body {
            uri: String,
            headers: HeaderLists,
        }
        let Body { uri, headers } = serde_json::from_str(body).ok()?;
        // `object_store` panics on a URL that is not absolute.
        let url = url::Url::parse(&uri).ok().filter(url::Url::has_host)?;
        Some(Self { uri: url.as_str().parse().ok()?, headers: header_map(&headers)? })
    }

    fn apply(self, request: &HttpRequest) -> HttpRequest {
        let mut signed = request.clone();
        *signed.uri_mut() = self.uri;
        signed.headers_mut().extend(self.headers);
        signed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_expires_although_it_is_used() {
        let (signatures, now) = (Signatures::default(), Instant::now());
        signatures.add("request".into(), Signature { uri: Uri::default(), headers: HeaderMap::new() }, now);
        assert!(signatures.get("request", now + SIGNATURE_LIFE / 2).is_some());
        assert!(signatures.get("request", now + SIGNATURE_LIFE).is_none());
    }
}
