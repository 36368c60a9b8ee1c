//! The HTTP layer below `object_store` for one bucket.
//!
//! A request whose credentials are rejected is signed again with renewed ones and repeated. Doing that here covers
//! every operation, including one part of a multipart upload or one page of a listing.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::RANGE;
use http::{HeaderValue, Method};
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::azure::{AzureCredential, MicrosoftAzureBuilder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::multipart::MultipartStore;
use object_store::{BackoffConfig, ClientOptions, CredentialProvider, ObjectStore, RetryConfig};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::endpoint::{Endpoint, Protocol};
use super::object_url::EMPTY_SEGMENT_ENCODED;
use crate::error::store::{ErrorKind, classify_response, from_response, generic, summarize};
use crate::net::Profile;
use crate::net::credential::{Credential, NoCredential};

/// How often one request is repeated with other credentials.
const RENEWALS_MAX: u32 = 3;
/// The timeout of a request is extended by the time that its body takes at this rate.
const SLOWEST_UPLOAD_BYTES_PER_S: u64 = 64 * 1024;
/// The characters of a key that are escaped in a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

pub(super) trait RemoteStore: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> RemoteStore for T {}

#[derive(Clone)]
pub(super) struct Bucket {
    pub endpoint: Arc<Endpoint>,
    pub http: reqwest::Client,
    pub profile: Profile,
}

impl Bucket {
    /// Builds a client for the bucket. This is cheap, since connections and credentials are shared. Credentials are
    /// always given, so `object_store` never falls back on the environment or a metadata service.
    pub fn open(&self) -> object_store::Result<Arc<dyn RemoteStore>> {
        let Endpoint { protocol, base, bucket, scope, encryption, .. } = &*self.endpoint;
        Ok(match *protocol {
            Protocol::S3 { virtual_hosted } => {
                let builder = AmazonS3Builder::new()
                    .with_bucket_name(bucket)
                    .with_region(scope)
                    .with_virtual_hosted_style_request(virtual_hosted)
                    .with_endpoint(if virtual_hosted { self.endpoint.bucket_url() } else { base.clone() })
                    .with_credentials(self.provider::<AwsCredential>())
                    .with_http_connector(self.clone())
                    .with_retry(self.retries());
                match encryption {
                    Some((kind, key)) => Arc::new(with_encryption(builder, kind, key.as_deref())?.build()?),
                    None => Arc::new(builder.build()?),
                }
            }
            Protocol::Google => Arc::new(
                GoogleCloudStorageBuilder::new()
                    .with_bucket_name(bucket)
                    .with_base_url(base)
                    .with_credentials(self.provider::<GcpCredential>())
                    .with_http_connector(self.clone())
                    .with_retry(self.retries())
                    .build()?,
            ),
            Protocol::Azure => Arc::new(
                MicrosoftAzureBuilder::new()
                    .with_container_name(bucket)
                    .with_account(scope)
                    .with_endpoint(base.clone())
                    .with_credentials(self.provider::<AzureCredential>())
                    .with_http_connector(self.clone())
                    .with_retry(self.retries())
                    .build()?,
            ),
        })
    }

    /// Sends a request that `object_store` has no method for. `query` is empty or starts with `?`.
    pub async fn request(&self, method: Method, key: &str, query: &str) -> object_store::Result<Bytes> {
        let url = format!("{}/{}{query}", self.endpoint.bucket_url(), utf8_percent_encode(key, ESCAPED));
        let mut request =
            http::Request::builder().method(method).uri(url).body(HttpRequestBody::empty()).map_err(generic)?;
        self.authorize(&mut request, &self.endpoint.source.get(None).await.map_err(generic)?);
        let (head, body) = self.call(request).await.map_err(generic)?.into_parts();
        let body = body.bytes().await.map_err(generic)?;
        if head.status.is_success() { Ok(body) } else { Err(from_response(head.status, &body)) }
    }

    fn provider<T>(&self) -> Arc<Provider<T>> {
        Arc::new(Provider(self.clone(), PhantomData))
    }

    fn retries(&self) -> RetryConfig {
        let (pause_max_s, total_s) = match self.profile {
            Profile::Interactive => (1, 40),
            Profile::Batch => (15, 180),
        };
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(pause_max_s), ..BackoffConfig::default() };
        RetryConfig { max_retries: 5, retry_timeout: Duration::from_secs(total_s), backoff }
    }

    fn authorize(&self, request: &mut HttpRequest, credential: &Credential) {
        credential.authorize(request, "s3", &self.endpoint.scope);
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let base_s = if self.profile == Profile::Interactive { 30 } else { 120 };
        let seconds = base_s + request.body().content_length() as u64 / SLOWEST_UPLOAD_BYTES_PER_S;
        let response = tokio::time::timeout(Duration::from_secs(seconds), self.http.call(request)).await;
        response
            .map_err(|_| HttpError::new(HttpErrorKind::Timeout, std::io::Error::from(std::io::ErrorKind::TimedOut)))?
    }

    /// Finds out why a HEAD request was rejected. Its response has no body, so the request is repeated as a GET.
    async fn explain_head(&self, mut request: HttpRequest, credential: &Credential) -> Option<String> {
        *request.method_mut() = Method::GET;
        request.headers_mut().insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        self.authorize(&mut request, credential);
        let response = self.send(request).await.ok().filter(|response| response.status().is_client_error())?;
        summarize(&response.into_body().bytes().await.ok()?)
    }
}

#[async_trait]
impl HttpService for Bucket {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (source, mut renewals) = (&self.endpoint.source, 0);
        if request.uri().path().contains(EMPTY_SEGMENT_ENCODED) {
            let uri = http::Uri::try_from(request.uri().to_string().replace(EMPTY_SEGMENT_ENCODED, ""));
            *request.uri_mut() = uri.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            let credential = source.get(None).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            self.authorize(&mut request, &credential);
        }
        loop {
            let response = self.send(request.clone()).await?;
            let status = response.status().as_u16();
            if status < 400 {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let mut summary = summarize(&body.bytes().await?).unwrap_or_default();
            let is_unexplained = request.method() == Method::HEAD && matches!(status, 400 | 403);
            // Some stores report an expired token as a plain denial.
            let kind = classify_response(status, &summary);
            if (is_unexplained || matches!(kind, ErrorKind::Credentials | ErrorKind::Forbidden))
                && let Ok(current) = source.get(None).await
            {
                let rejected = current.was_used_for(&request).then_some(&current);
                let renewed = if renewals < RENEWALS_MAX { Some(source.get(rejected).await) } else { None };
                if let Some(Ok(renewed)) = &renewed
                    && rejected != Some(renewed)
                {
                    self.authorize(&mut request, renewed);
                    renewals += 1;
                    continue;
                }
                if is_unexplained {
                    summary = self.explain_head(request, &current).await.unwrap_or_default();
                }
                if let Some(Err(error)) = renewed {
                    summary = format!("{}; {error}", summary.trim_end_matches('.'));
                }
            }
            return Ok(HttpResponse::from_parts(head, summary.into()));
        }
    }
}

impl HttpConnector for Bucket {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.endpoint.bucket)
    }
}

/// Applies Iceberg's properties `s3.sse.type` and `s3.sse.key`.
fn with_encryption(builder: AmazonS3Builder, kind: &str, key: Option<&str>) -> object_store::Result<AmazonS3Builder> {
    let algorithm = "aws_server_side_encryption".parse()?;
    Ok(match (kind, key) {
        ("none", _) => builder,
        ("s3", _) => builder.with_config(algorithm, "AES256"),
        ("kms", None) => builder.with_config(algorithm, "aws:kms"),
        ("kms", Some(key)) => builder.with_sse_kms_encryption(key),
        ("dsse-kms", None) => builder.with_config(algorithm, "aws:kms:dsse"),
        ("dsse-kms", Some(key)) => builder.with_dsse_kms_encryption(key),
        ("custom", Some(key)) => builder.with_ssec_encryption(key),
        _ => return Err(generic(format!("s3.sse.type \"{kind}\" is not supported or requires s3.sse.key"))),
    })
}

/// Presents the bucket's credentials to `object_store` as the type `T` that its protocol uses.
#[derive(Debug)]
struct Provider<T>(Bucket, PhantomData<T>);

#[async_trait]
impl<T: fmt::Debug + Send + Sync + 'static> CredentialProvider for Provider<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let credential: Arc<dyn std::any::Any + Send + Sync> = match self.0.endpoint.source.get(None).await {
            Ok(Credential::Aws(credential)) => credential,
            Ok(Credential::Google(credential)) => credential,
            Ok(Credential::Azure(credential)) => credential,
            Err(error) => return Err(generic(error)),
        };
        credential.downcast().map_err(|_| generic(NoCredential("the type of the credentials has changed".to_owned())))
    }
}
