//! The credentials of the three clouds, and how they authorize a request.

use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::HttpRequest;
use object_store::gcp::GcpCredential;

use super::root_cause;

const AWS_TOKEN_HEADER: &str = "x-amz-security-token";
const AWS_DIGEST_HEADER: &str = "x-amz-content-sha256";

#[derive(Clone, PartialEq)]
pub enum Credential {
    Aws(Arc<AwsCredential>),
    Google(Arc<GcpCredential>),
    Azure(Arc<AzureCredential>),
}

/// Explains why no credential is available.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoCredential(pub String);

/// Supplies a credential that may change over time.
#[async_trait]
pub trait Source: Send + Sync {
    /// Returns the current credential. It is renewed first if it expires soon, or if it equals `rejected`.
    async fn get(&self, rejected: Option<&Credential>) -> Result<Credential, NoCredential>;
}

#[async_trait]
impl Source for Credential {
    async fn get(&self, _rejected: Option<&Credential>) -> Result<Credential, NoCredential> {
        self.clone().validated()
    }
}

impl Credential {
    pub fn aws(key: &str, secret: &str, token: Option<&str>) -> Self {
        let token = token.filter(|token| !token.is_empty()).map(str::to_owned);
        Self::Aws(Arc::new(AwsCredential { key_id: key.to_owned(), secret_key: secret.to_owned(), token }))
    }

    /// Returns the credential for an Azure shared access signature, given as a query string.
    pub fn azure_signature(query: &str) -> Self {
        let decode = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
        let pairs = query.trim_start_matches('?').split('&').filter_map(|pair| pair.split_once('='));
        Self::Azure(Arc::new(AzureCredential::SASToken(pairs.map(|(k, v)| (decode(k), decode(v))).collect())))
    }

    /// Rejects a credential that cannot be put into a header, with a message that names the cause.
    pub fn validated(self) -> Result<Self, NoCredential> {
        let in_headers = match &self {
            Self::Aws(aws) => [Some(aws.key_id.as_str()), aws.token.as_deref()],
            _ => [self.bearer(), None],
        };
        match in_headers.iter().flatten().any(|text| text.contains(char::is_control)) {
            true => Err(NoCredential("the access key or token contains a control character".to_owned())),
            false => Ok(self),
        }
    }

    fn bearer(&self) -> Option<&str> {
        match self {
            Self::Aws(_) => None,
            Self::Google(google) => Some(&google.bearer),
            Self::Azure(azure) => match &**azure {
                AzureCredential::BearerToken(token) => Some(token),
                _ => None,
            },
        }
    }

    fn query_pairs(&self) -> &[(String, String)] {
        match self {
            Self::Azure(azure) if let AzureCredential::SASToken(pairs) = &**azure => pairs,
            _ => &[],
        }
    }

    /// Returns true if `request` was authorized with this credential, and not with an earlier one of the same source.
    pub fn was_used_for(&self, request: &HttpRequest) -> bool {
        let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
        let authorization = header(AUTHORIZATION.as_str()).unwrap_or_default();
        if let Self::Aws(aws) = self {
            return authorization.contains(&format!("={}/", aws.key_id))
                && header(AWS_TOKEN_HEADER) == aws.token.as_deref();
        }
        let query = url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        authorization.strip_prefix("Bearer ") == self.bearer()
            && self.query_pairs().iter().all(|pair| query.into_owned().any(|sent| sent == *pair))
    }

    /// Authorizes a request, replacing any earlier authorization. `service` applies to AWS only. `scope` is the AWS
    /// region or the Azure account.
    pub fn authorize(&self, request: &mut HttpRequest, service: &str, scope: &str) -> Result<(), NoCredential> {
        request.headers_mut().remove(AUTHORIZATION);
        let outcome = match self {
            Self::Aws(aws) => {
                request.headers_mut().remove(AWS_TOKEN_HEADER);
                // The body of an upload cannot be read here, but the earlier signature has its digest.
                let digest = request.headers().get(AWS_DIGEST_HEADER).and_then(|text| hex::decode(text).ok());
                AwsAuthorizer::new(aws, service, scope).try_authorize(request, digest.as_deref())
            }
            Self::Google(google) => {
                let value = HeaderValue::try_from(format!("Bearer {}", google.bearer));
                request.headers_mut().extend(value.map(|value| (AUTHORIZATION, value)));
                Ok(())
            }
            Self::Azure(azure) => {
                remove_from_query(request, self.query_pairs());
                AzureAuthorizer::new(azure, scope).try_authorize(request)
            }
        };
        outcome.map_err(|error| NoCredential(format!("could not sign a request: {}", root_cause(&error))))
    }
}

/// Removes the query parameters that have the same names as `pairs`.
fn remove_from_query(request: &mut HttpRequest, pairs: &[(String, String)]) {
    let uri = request.uri().to_string();
    let Some((base, query)) = uri.split_once('?') else { return };
    let is_kept = |part: &&str| !pairs.iter().any(|(name, _)| part.split('=').next() == Some(name));
    let kept: Vec<&str> = query.split('&').filter(is_kept).collect();
    if let Ok(uri) = format!("{base}?{}", kept.join("&")).trim_end_matches('?').parse() {
        *request.uri_mut() = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_authorization_replaces_the_old_one() {
        let google = |token: &str| Credential::Google(Arc::new(GcpCredential { bearer: token.into() }));
        for (old, new) in [
            (Credential::aws("k", "s", Some("old")), Credential::aws("k", "s", None)),
            (Credential::azure_signature("?sv=1&sig=old%2B"), Credential::azure_signature("sv=1&sig=new%2B")),
            (google("old"), google("new")),
        ] {
            let mut request = http::Request::put("http://127.0.0.1/b/k?part=1").body(vec![1].into()).unwrap();
            old.authorize(&mut request, "s3", "r").unwrap();
            assert!(old.was_used_for(&request) && !new.was_used_for(&request));
            new.authorize(&mut request, "s3", "r").unwrap();
            assert!(new.was_used_for(&request) && !old.was_used_for(&request));
            assert!(request.uri().query().unwrap().starts_with("part=1"));
        }
    }
}
