//! The configuration that the catalog returns with each table, indexed by location. It includes temporary
//! credentials, which are renewed by loading the table again.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::gcp::GcpCredential;
use serde::Deserialize;

use super::ObjectUrl;
use crate::net::credential::{Credential, NoCredential, Source};

/// Credentials are renewed this long before they expire, or halfway through their lifetime if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// The minimum interval between early renewals, in case the catalog is down or returns the same credentials.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// With more entries than this, those that have not been refreshed for [`STALE_AFTER`] are evicted.
const EVICTION_THRESHOLD: usize = 4096;
const STALE_AFTER: Duration = Duration::from_secs(24 * 3600);

pub type Properties = BTreeMap<String, String>;
pub type HeaderLists = BTreeMap<String, Vec<String>>;

/// The catalog, as the issuer of credentials.
#[async_trait]
pub trait Vendor: Send + Sync {
    /// Requests the credentials of a table again and passes them to [`Vended::record`].
    async fn reload(&self, table_path: &str) -> Result<(), String>;

    /// Sends a request to a table's signer once. The body of a failed response is replaced with a message.
    async fn sign(&self, grant: &Grant, request: String) -> Result<http::Response<String>, String>;
}

#[derive(Default)]
pub struct Vended {
    /// The keys come from [`normalize`].
    grants: RwLock<HashMap<String, Arc<Grant>>>,
    pub vendor: OnceLock<Weak<dyn Vendor>>,
}

/// The properties for the objects below one location.
pub struct Grant {
    pub properties: Properties,
    pub signing: Option<Signing>,
    /// The table's path in the REST API.
    pub table_path: String,
    received: Instant,
    renew_at: Option<Instant>,
    /// Locked during a renewal; holds the time and result of the last attempt.
    renewal: tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>,
}

/// What must accompany each request to the signer.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Signing {
    pub properties: Properties,
    pub headers: HeaderLists,
}

#[derive(Deserialize)]
struct Response {
    #[serde(rename = "remote-signing-config")]
    signing: Option<Signing>,
    metadata: Option<Metadata>,
    config: Option<Properties>,
    #[serde(rename = "storage-credentials")]
    credentials: Option<Vec<StorageCredential>>,
}

#[derive(Deserialize)]
struct Metadata {
    location: String,
    properties: Option<Properties>,
}

#[derive(Deserialize)]
struct StorageCredential {
    #[serde(default)]
    prefix: String,
    config: Properties,
}

impl Vended {
    /// Records the properties in a response to loading or creating a table, or to requesting its credentials.
    /// They take precedence over `common`, the properties of the whole catalog.
    pub fn record(&self, table_path: &str, mut common: Properties, response: &[u8]) {
        let Ok(Response { metadata, config, credentials, signing }) = serde_json::from_slice(response) else { return };
        common.extend(config.unwrap_or_default());
        let mut credentials = credentials.unwrap_or_default();
        // The longest prefix is applied last and therefore wins.
        credentials.sort_by_key(|credential| credential.prefix.len());
        let mut grants = self.grants.write().unwrap_or_else(PoisonError::into_inner);
        let locations: Vec<(String, Properties, Option<Signing>)> = match &metadata {
            Some(Metadata { location, properties }) => {
                let paths = ["write.data.path", "write.metadata.path"].map(|name| properties.as_ref()?.get(name));
                let prefixes = credentials.iter().map(|credential| &credential.prefix);
                let all = prefixes.chain(paths.into_iter().flatten()).chain([location]);
                all.map(|url| (normalize(url), common.clone(), signing.clone())).collect()
            }
            None => (grants.iter().filter(|(_, grant)| grant.table_path == table_path))
                .map(|(location, grant)| (location.clone(), grant.properties.clone(), grant.signing.clone()))
                .collect(),
        };
        for (location, mut properties, signing) in locations {
            let matching = credentials.iter().filter(|credential| location.starts_with(&normalize(&credential.prefix)));
            properties.extend(matching.flat_map(|credential| credential.config.clone()));
            grants.insert(location, Arc::new(Grant { signing, ..Grant::new(table_path, properties) }));
        }
        // A table may have imported files outside all known locations. They get the credentials received last.
        if let Some(grant) = metadata.and_then(|metadata| grants.get(&normalize(&metadata.location)).cloned()) {
            grants.insert(String::new(), grant);
        }
        if grants.len() > EVICTION_THRESHOLD {
            grants.retain(|_, grant| grant.received.elapsed() < STALE_AFTER);
        }
    }

    /// Returns the longest known location that contains `url`, with its grant.
    pub(super) fn find(&self, url: &str) -> Option<(String, Arc<Grant>)> {
        let url = normalize(url);
        let parents = url.rmatch_indices('/').map(|(end, _)| &url[..end]);
        let mut locations = [url.as_str()].into_iter().chain(parents).chain([""]);
        locations.find_map(|location| self.at(location).map(|grant| (location.to_owned(), grant)))
    }

    /// Returns the grant that was last received for the table with this path in the REST API.
    pub fn of_table(&self, table_path: &str) -> Option<Arc<Grant>> {
        let grants = self.grants.read().unwrap_or_else(PoisonError::into_inner);
        grants.values().filter(|grant| grant.table_path == table_path).max_by_key(|grant| grant.received).cloned()
    }

    /// Whether the catalog forbids clients to choose the files for a scan of the table at this location.
    pub(super) fn plans_scans(&self, location: &str) -> bool {
        let grant = Some(normalize(location)).filter(|key| !key.is_empty()).and_then(|key| self.at(&key));
        grant.is_some_and(|grant| grant.is("scan-planning-mode", "server"))
    }

    pub(super) fn vendor(&self) -> Option<Arc<dyn Vendor>> {
        self.vendor.get()?.upgrade()
    }

    pub(super) fn at(&self, location: &str) -> Option<Arc<Grant>> {
        self.grants.read().unwrap_or_else(PoisonError::into_inner).get(location).cloned()
    }
}

/// Returns one spelling for a location. A prefix without a bucket, such as `s3`, matches everything.
fn normalize(url: &str) -> String {
    match ObjectUrl::parse(url).identity() {
        (_, "", _) => String::new(),
        (family, bucket, key) => format!("{family}:{bucket}/{key}").trim_end_matches('/').to_owned(),
    }
}

impl Grant {
    fn new(table_path: &str, properties: Properties) -> Self {
        let expiries = properties.iter().filter(|(name, _)| name.contains("expires-at") || *name == "expiration-time");
        let expiry_ms = expiries.filter_map(|(_, value)| value.parse::<u64>().ok()).min();
        let received = Instant::now();
        let renew_at = expiry_ms.and_then(|expiry_ms| {
            let left = Duration::from_millis(expiry_ms).saturating_sub(std::time::UNIX_EPOCH.elapsed().ok()?);
            received.checked_add(left.saturating_sub(RENEWAL_MARGIN).max(left / 2).max(RENEWAL_INTERVAL))
        });
        Self {
            properties,
            signing: None,
            table_path: table_path.to_owned(),
            received,
            renew_at,
            renewal: Default::default(),
        }
    }

    fn is(&self, name: &str, value: &str) -> bool {
        self.properties.get(name).is_some_and(|own| own.eq_ignore_ascii_case(value))
    }

    pub fn offers_signing(&self) -> bool {
        self.signing.is_some() || self.is("s3.remote-signing-enabled", "true")
    }

    /// Loads the table again. Requests that wait for the lock share any attempt that has ended after `since`.
    pub(super) async fn renew(&self, vendor: &dyn Vendor, since: Instant) -> Result<(), String> {
        let mut last = self.renewal.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| *at >= since) {
            return result.clone();
        }
        let result = vendor.reload(&self.table_path).await;
        last.insert((Instant::now(), result)).1.clone()
    }

    fn is_due(&self, now: Instant) -> bool {
        self.renew_at.is_some_and(|at| at <= now)
            && (self.renewal.try_lock())
                .is_ok_and(|last| last.as_ref().is_none_or(|(at, _)| at.elapsed() > RENEWAL_INTERVAL))
    }

    /// Returns the credential for a family of URL schemes; `account` applies to Azure.
    pub fn credential(&self, family: &str, account: &str) -> Option<Credential> {
        let get = |name: &str| self.properties.get(name).map(String::as_str);
        match (family, get("gcs.oauth2.token")) {
            ("gs", Some(token)) => Some(Credential::Google(Arc::new(GcpCredential { bearer: token.to_owned() }))),
            ("az", _) => Some(Credential::azure_signature(self.azure("adls.sas-token.", account)?.1)),
            _ => Some(Credential::aws(get("s3.access-key-id")?, get("s3.secret-access-key")?, get("s3.session-token"))),
        }
    }

    /// Finds a property whose name ends with an Azure account or its host, and returns that ending and the value. An
    /// empty `account` matches every account.
    pub fn azure(&self, prefix: &str, account: &str) -> Option<(&str, &str)> {
        let all = self.properties.iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())));
        all.filter(|(host, _)| account.is_empty() || host.split('.').next() == Some(account)).max()
    }
}

/// The current credential for one location.
pub(super) struct VendedSource {
    pub vended: Arc<Vended>,
    pub location: String,
    pub family: String,
    pub account: String,
}

impl VendedSource {
    fn current(&self) -> Result<(Arc<Grant>, Credential), NoCredential> {
        let missing = || NoCredential("the Iceberg catalog no longer supplies storage credentials".to_owned());
        let grant = self.vended.at(&self.location).ok_or_else(missing)?;
        let credential = grant.credential(&self.family, &self.account).ok_or_else(missing)?;
        Ok((grant, credential.validated()?))
    }
}

#[async_trait]
impl Source for VendedSource {
    async fn get(&self, rejected: Option<&Credential>) -> Result<Credential, NoCredential> {
        let now = Instant::now();
        let (grant, credential) = self.current()?;
        let is_rejected = rejected == Some(&credential);
        let Some(vendor) = self.vended.vendor().filter(|_| is_rejected || grant.is_due(now)) else {
            return Ok(credential);
        };
        match grant.renew(&*vendor, now).await {
            Err(cause) if is_rejected => Err(NoCredential(format!("could not renew the credentials: {cause}"))),
            _ => Ok(self.current()?.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A catalog that counts renewals and returns their number as the token.
    #[derive(Default)]
    struct Counter(Arc<Vended>, std::sync::atomic::AtomicU32);

    #[async_trait]
    impl Vendor for Counter {
        async fn reload(&self, table_path: &str) -> Result<(), String> {
            tokio::task::yield_now().await;
            let token = self.1.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string();
            let expiry = (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() + 3_600_000).to_string();
            let config = json!({"gcs.oauth2.token": token, "gcs.oauth2.token-expires-at": expiry});
            self.0.record(
                table_path,
                Properties::new(),
                json!({"metadata": {"location": "gs://b"}, "config": config}).to_string().as_bytes(),
            );
            Ok(())
        }

        async fn sign(&self, _: &Grant, _: String) -> Result<http::Response<String>, String> {
            Err("this catalog does not sign".to_owned())
        }
    }

    #[tokio::test]
    async fn credentials_are_renewed_once_when_rejected_and_before_they_expire() {
        let counter = Counter::default();
        let (vended, vendor): (_, Arc<dyn Vendor>) = (counter.0.clone(), Arc::new(counter));
        vended.vendor.get_or_init(|| Arc::downgrade(&vendor));
        vendor.reload("t").await.unwrap();
        let (location, grant) = vended.find("gs://b").unwrap();
        assert!((3200..=3300).contains(&(grant.renew_at.unwrap() - grant.received).as_secs()));
        let source = VendedSource { vended, location, family: "gs".into(), account: String::new() };
        let tokens = ["0", "1", "2"].map(|token| Credential::Google(Arc::new(GcpCredential { bearer: token.into() })));
        assert!(source.get(None).await.unwrap() == tokens[0]);
        let renewed = futures::future::join_all((0..8).map(|_| source.get(Some(&tokens[0])))).await;
        assert!(renewed.into_iter().all(|credential| credential.unwrap() == tokens[1]));
        let due = Grant { renew_at: Some(Instant::now()), ..Grant::new("t", grant.properties.clone()) };
        source.vended.grants.write().unwrap().insert(source.location.clone(), Arc::new(due));
        assert!(source.get(None).await.unwrap() == tokens[2]);
    }

    #[test]
    fn each_object_gets_the_properties_of_its_own_table() {
        let vended = Vended::default();
        for table in ["t", "t2"] {
            let response = json!({"metadata": {"location": format!("s3://b/{table}/")}, "config": {"k": "config"},
                "storage-credentials": [{"prefix": format!("s3://b/{table}/private"), "config": {"k": "private"}},
                                        {"prefix": "s3", "config": {"k": table}}]});
            vended.record(table, Properties::new(), response.to_string().as_bytes());
        }
        let found = |url| vended.find(url).unwrap().1.properties["k"].clone();
        let urls = ["s3a://b/t/data/x", "s3://b/t", "s3://b/t2/x", "s3://b/t/private/x", "s3://imported/x"];
        assert_eq!(urls.map(found), ["t", "t", "t2", "private", "t2"]);
        vended.record(
            "t",
            Properties::new(),
            br#"{"storage-credentials": [{"prefix": "s3://b/t", "config": {"k": "new"}}]}"#,
        );
        assert_eq!(urls.map(found), ["new", "new", "t2", "new", "t2"]);
    }
}
