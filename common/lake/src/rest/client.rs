//! Sends requests to one catalog.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coldfront_core::redact;
use futures::future::BoxFuture;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use object_store::client::HttpRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::acknowledged::{Acknowledged, CatchingUp, TableVersion};
use super::auth::{Authenticator, parse_url};
use super::commit::Postponement;
use super::config::KnownConfig;
use super::delegation::StagedRequests;
use super::failures;
use super::lifecycle::EarlyTables;
use super::oauth::TokenError;
use super::options::Options;
use super::retry::Backoff;
use super::transport::{self, Request, Response, TransportError};
use crate::error::answer::Answer;
use crate::error::rest::{ConfigError, SendError};
use crate::error::{LakeError, Result};
use crate::net::{self, Profile};
use crate::percent;
use crate::store::Stores;
use crate::store::vended::Vendor;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The name of a table in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableId {
    pub namespace: Vec<String>,
    pub name: String,
}

impl TableId {
    /// A dot in a schema's name separates namespace levels, as in the engine's SQL.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.split('.').map(str::to_owned).collect(), name: name.to_owned() }
    }
}

impl std::fmt::Display for TableId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "table \"{}\".\"{}\"", self.namespace.join("\".\""), self.name)
    }
}

/// A catalog that serves requests within this process.
pub type LocalCatalog = Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

pub struct Client {
    pub stores: Arc<Stores>,
    pub acknowledged: Acknowledged,
    /// The catalog's URL without a trailing slash.
    pub(super) base: String,
    address: String,
    pub(super) auth: Authenticator,
    pub(super) options: Options,
    pub(super) early_tables: EarlyTables,
    pub(super) trims: super::trim::TrimSchedule,
    /// Whether the catalog has been found to sign requests at each table's own path.
    pub(super) signs_at_tables: std::sync::atomic::AtomicBool,
    pub(super) staged: StagedRequests,
    secrets: Vec<String>,
    pub(super) config: KnownConfig,
    pub(super) postponement: Postponement,
    local: Option<LocalCatalog>,
    pub(crate) requests: AtomicU64,
}

impl Client {
    /// Creates a client for the catalog of the lake that `stores` belongs to. Sends no request.
    pub fn new(stores: Arc<Stores>, local: Option<LocalCatalog>) -> Result<Arc<Self>, ConfigError> {
        let lake = &stores.lake;
        let options = Options::new(lake)?;
        let (base, address, auth) = if lake.is_embedded() {
            (String::new(), "PostgreSQL".to_owned(), Authenticator::None)
        } else {
            let url = parse_url(lake.catalog_uri.trim()).map_err(ConfigError::Catalog)?;
            (
                url.as_str().trim_end_matches('/').to_owned(),
                net::address(&url),
                Authenticator::new(&stores, &url, &options)?,
            )
        };
        let client = Arc::new(Self {
            secrets: lake.secrets(),
            stores,
            acknowledged: Acknowledged::default(),
            base,
            address,
            auth,
            options,
            early_tables: EarlyTables::default(),
            trims: Default::default(),
            signs_at_tables: false.into(),
            staged: StagedRequests::default(),
            config: KnownConfig::default(),
            postponement: Postponement::default(),
            local,
            requests: AtomicU64::new(0),
        });
        let vendor: Arc<dyn Vendor> = client.clone();
        client.stores.vended.vendor.get_or_init(|| Arc::downgrade(&vendor));
        Ok(client)
    }

    /// Returns the catalog's `host:port`, for messages.
    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn warehouse(&self) -> &str {
        &self.stores.lake.warehouse
    }

    /// Returns the values that must not appear in a message.
    pub fn secrets(&self) -> &[String] {
        &self.secrets
    }

    /// Builds a request with the default headers and timeout. `body` is JSON or empty.
    pub fn request(&self, method: Method, path_and_query: String, body: Bytes) -> Request {
        let mut headers = HeaderMap::from_iter([(ACCEPT, JSON)]);
        if !body.is_empty() {
            headers.insert(CONTENT_TYPE, JSON);
        }
        let limit = Duration::from_secs(if self.stores.profile == Profile::Interactive { 25 } else { 60 });
        Request { method, path_and_query, headers, body, limit }
    }

    /// Sends a request, repeating it as often as is safe, and returns the response whatever its status.
    pub async fn send(&self, mut request: Request) -> Result<Response, SendError> {
        if let Some(local) = &self.local {
            return Ok(local(request).await);
        }
        self.config.update_prefix(&mut request);
        let response = self.send_adapted(request.clone()).await?;
        // A change was meant for the former warehouse, so only a read is repeated.
        if self.renew_config(&request, &response).await && request.method.is_safe() {
            self.config.update_prefix(&mut request);
            return self.send_adapted(request).await;
        }
        Ok(response)
    }

    async fn send_adapted(&self, mut request: Request) -> Result<Response, SendError> {
        let table_path = self.request_delegation(&mut request);
        let early_table = self.adapt_creation(&mut request);
        let response = self.send_with_retries(&request, Backoff::new(self.stores.profile)).await?;
        if let Some(table) = early_table.filter(|_| response.status().is_success()) {
            self.early_tables.record(table, response.body());
        }
        if let Some(table_path) = table_path.filter(|_| response.status().is_success()) {
            self.record_delegation(table_path, &request, response.body());
        }
        Ok(response)
    }

    pub(super) async fn send_with_retries(&self, request: &Request, backoff: Backoff) -> Result<Response, SendError> {
        if let Some(local) = &self.local {
            return Ok(local(request.clone()).await);
        }
        let (outgoing, token) = (self.outgoing(request)?, self.token_for(request));
        failures::counted(Box::pin(self.send_authorized(outgoing, token, request.limit, Some(backoff)))).await
    }

    /// Uses a table's `token` unless it is rejected, and otherwise the credentials for the catalog.
    pub(super) async fn send_authorized(
        &self,
        mut outgoing: HttpRequest,
        mut token: Option<HeaderValue>,
        limit: Duration,
        mut backoff: Option<Backoff>,
    ) -> Result<Response, SendError> {
        let (http, began) = (&self.stores.http, Instant::now());
        let (mut renew, mut has_renewed) = (false, false);
        loop {
            self.auth.authorize(http, &mut outgoing, renew).await.map_err(|error| self.token_error(error))?;
            let mut attempt = outgoing.clone();
            if let Some(token) = &token {
                attempt.headers_mut().insert(AUTHORIZATION, token.clone());
            }
            let result = transport::send(http, attempt, limit.saturating_sub(began.elapsed())).await;
            // A request whose credentials were rejected had no effect, so even a commit can be repeated.
            let status = result.as_ref().ok().map(|response| response.status().as_u16());
            if matches!(status, Some(401 | 403 | 419)) && token.take().is_some() {
                continue;
            }
            renew = !has_renewed && status.is_some_and(|status| self.auth.renews_after(status));
            has_renewed |= renew;
            let repeats = match &mut backoff {
                _ if status.is_none_or(|status| status >= 500) && http.is_down(outgoing.uri()) => false,
                Some(backoff) if !renew => backoff.should_retry(outgoing.method(), &result).await,
                _ => renew,
            };
            if !repeats {
                return result.map_err(|error| match error {
                    TransportError::NotSent(cause) => self.not_sent(&cause),
                    lost => SendError::Lost { at: self.address.clone(), cause: lost.to_string() },
                });
            }
        }
    }

    fn outgoing(&self, request: &Request) -> Result<HttpRequest, SendError> {
        // URL parsers resolve these segments, so the request would apply to a different resource.
        if request.path().split('/').any(|segment| matches!(&*percent::decode(segment), "." | "..")) {
            return Err(self.not_sent("the names \".\" and \"..\" cannot be used in a URL"));
        }
        let mut outgoing = HttpRequest::new(request.body.clone().into());
        let url = format!("{}{}", self.base, request.path_and_query);
        *outgoing.uri_mut() = url.parse().map_err(|_| self.not_sent("the request path is not valid in a URL"))?;
        *outgoing.method_mut() = request.method.clone();
        *outgoing.headers_mut() = request.headers.clone();
        outgoing.headers_mut().extend(self.options.headers.clone());
        Ok(outgoing)
    }

    fn not_sent(&self, cause: &str) -> SendError {
        SendError::Unreachable { at: self.address.clone(), cause: redact::mask(cause, &self.secrets) }
    }

    fn token_error(&self, error: TokenError) -> SendError {
        match error {
            TokenError::Rejected { cause } => SendError::Rejected { at: self.address.clone(), cause },
            // The message names the catalog's address already.
            TokenError::Unreachable { at, cause } if at == self.address => self.not_sent(&cause),
            error => self.not_sent(&error.to_string()),
        }
    }

    /// Sends a request and returns the body of a successful response. `what` names its subject in errors.
    pub async fn call(&self, method: Method, path: String, body: Bytes, what: &str) -> Result<Bytes> {
        self.requests.fetch_add(1, Relaxed);
        self.body_of(self.send(self.request(method, path, body)).await?, what)
    }

    pub async fn get(&self, path: String, what: &str) -> Result<Bytes> {
        self.call(Method::GET, path, Bytes::new(), what).await
    }

    pub(super) fn body_of(&self, response: Response, what: &str) -> Result<Bytes> {
        match response.status().is_success() {
            true => Ok(response.into_body()),
            false => Err(self.error(&Answer::read(&response), what)),
        }
    }

    /// Returns the catalog's own explanation of an error, without credentials.
    pub fn said(&self, answer: &Answer) -> String {
        // The statuses of a local catalog mean nothing to the user.
        let text = answer.message.clone().filter(|_| self.local.is_some()).unwrap_or_else(|| answer.to_string());
        redact::mask(&text, &self.secrets)
    }

    /// Returns the error for a response that reports a failure.
    pub fn error(&self, answer: &Answer, what: &str) -> LakeError {
        let (at, what, said) = (self.address.clone(), what.to_owned(), self.said(answer));
        match answer.status {
            _ if answer.lacks_warehouse() => LakeError::NoWarehouse { at, warehouse: self.warehouse().into(), said },
            404 => LakeError::NotFound { at, what, said },
            401 | 403 if self.local.is_none() && matches!(self.auth, Authenticator::None) => {
                LakeError::Anonymous { at, said }
            }
            401 | 419 => LakeError::Unauthorized { at, said },
            403 => LakeError::Forbidden { at, what, said },
            status => LakeError::Status { at, what, status, said, outcome: answer.outcome() },
        }
    }

    pub fn parse<T: DeserializeOwned>(&self, what: &str, body: &[u8]) -> Result<T> {
        serde_json::from_slice(body).map_err(|error| LakeError::Malformed {
            at: self.address.clone(),
            what: what.to_owned(),
            cause: redact::mask(&error.to_string(), &self.secrets),
        })
    }

    /// Returns `/v1`, or `/v1/{prefix}` if the catalog uses a prefix.
    pub async fn base_path(&self) -> Result<String> {
        Ok(self.config().await?.base_path())
    }

    pub async fn table_path(&self, table: &TableId) -> Result<String> {
        let namespace = percent::encode_namespace(&table.namespace);
        Ok(format!("{}/namespaces/{namespace}/tables/{}", self.base_path().await?, percent::encode(&table.name)))
    }

    /// Returns true if the catalog has returned or acknowledged a newer state of the table before. This never applies
    /// to a local catalog, which shows each transaction the state of its own snapshot.
    pub fn is_behind(&self, version: Option<&TableVersion>, namespace: &[String], name: &str) -> bool {
        self.local.is_none() && self.acknowledged.is_newer_than(version, namespace, name)
    }

    /// Loads a table, waiting for lagging replicas.
    pub(crate) async fn load(&self, table: &TableId) -> Result<Bytes> {
        let (path, what) = (self.table_path(table).await?, table.to_string());
        let mut catching_up = CatchingUp::default();
        loop {
            let result = self.get(path.clone(), &what).await;
            let version = match &result {
                Ok(body) => TableVersion::read(body),
                Err(LakeError::NotFound { .. }) => None,
                Err(_) => return result,
            };
            if !self.is_behind(version.as_ref(), &table.namespace, &table.name) {
                return result;
            }
            if !catching_up.wait().await {
                return Err(LakeError::Behind { at: self.address.clone(), what });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use coldfront_core::frame::Lake;

    use super::*;

    fn client(uri: &str) -> Result<Arc<Client>, ConfigError> {
        let lake = Lake { catalog_uri: uri.to_owned(), ..Lake::default() };
        Client::new(Arc::new(Stores::new(&lake, Profile::Batch)), None)
    }

    #[test]
    fn paths_are_appended_unchanged_or_refused() {
        let client = client("https://cat.example/catalog/").unwrap();
        assert_eq!(client.address(), "cat.example:443");
        let outgoing = |path: &str| client.outgoing(&client.request(Method::GET, path.into(), Bytes::new()));
        let path = "/v1/p%2Fq/namespaces/a%1Fb/tables/%C3%9C%22'..%2e?x=%20&y";
        assert_eq!(outgoing(path).unwrap().uri().to_string(), format!("https://cat.example/catalog{path}"));
        assert!(outgoing("/v1/namespaces/n/tables/.%2E?purgeRequested=true").is_err());
    }

    #[test]
    fn invalid_addresses_are_reported_without_their_password() {
        for bad in ["", "localhost", "ftp://x", "http://", "http://h/p?q=1", "http://u:pw@host:1", "u:pw@host"] {
            let Err(error) = client(bad) else { panic!("{bad} was accepted") };
            assert!(!error.to_string().contains("pw"), "{error}");
        }
    }
}
