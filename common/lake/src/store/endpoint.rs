//! Determines the protocol, address and credentials for an object URL.

use std::collections::HashMap;
use std::sync::Arc;

use coldfront_core::frame::{Cloud, Storage};
use object_store::azure::{AzureAccessKey, AzureCredential};

use super::signer::Signer;
use super::vended::{Grant, VendedSource};
use super::{ObjectUrl, StoreError, Stores};
use crate::net::credential::{Credential, Source};
use crate::net::variable;

/// The XML API of Google Cloud Storage. It accepts OAuth2 tokens, and HMAC keys with S3 signatures.
const GCS_ENDPOINT: &str = "https://storage.googleapis.com";
const AZURE_PUBLIC_SUFFIX: &str = "core.windows.net";
const DEFAULT_REGION: &str = "us-east-1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    S3 { virtual_hosted: bool },
    Google,
    Azure,
}

/// How requests are authorized.
pub(super) enum Access {
    Keys(Arc<dyn Source>),
    Signer(Signer),
}

pub(super) struct Endpoint {
    pub protocol: Protocol,
    /// The URL of the service, without the bucket and without a trailing slash.
    pub base: String,
    pub bucket: String,
    /// The AWS region or the Azure account.
    pub scope: String,
    pub access: Access,
    /// The host by which URLs name the Azure account, if the account is known.
    pub account_host: Option<String>,
    /// The values of the properties `s3.sse.type` and `s3.sse.key`.
    pub encryption: Option<(String, Option<String>)>,
}

impl Stores {
    pub(super) fn endpoint(&self, url: &str) -> Result<Endpoint, StoreError> {
        let parsed = ObjectUrl::parse(url);
        let (family, bucket, _) = parsed.identity();
        let foreign = || StoreError::Foreign(url.to_owned());
        // An Azure URL may name its account: abfss://container@account.dfs.core.windows.net/.
        let host = parsed.bucket.split_once('@').map_or("", |(_, host)| host);
        let configured = || self.source.clone().map(Access::Keys).ok_or_else(foreign);
        let grant = self.vended.find(url);
        let is_vended = || grant.as_ref().is_some_and(|(_, grant)| grant.credential(family, "").is_some());
        let mut endpoint = match (family, &self.lake.storage) {
            ("s3" | "gs", Some(Storage::S3 { endpoint, region, url_style, use_ssl, .. })) => {
                let base = endpoint.as_deref().map(|endpoint| with_scheme(endpoint, *use_ssl));
                let access = configured()?;
                Endpoint::s3(&parsed, base.as_deref(), region, url_style != "path", access)
            }
            (_, Some(Storage::Identity { cloud, endpoint, region, account })) => {
                let (base, access) = (endpoint.as_deref(), configured()?);
                match (family, cloud, account) {
                    ("s3", Cloud::Aws, _) => Endpoint::s3(&parsed, base, region, base.is_none(), access),
                    ("gs", Cloud::Gcp, _) => {
                        Endpoint::new(Protocol::Google, base.unwrap_or(GCS_ENDPOINT), bucket, "", access)
                    }
                    // The token is sent only to the configured account, whatever host the URL names.
                    ("az", Cloud::Azure, Some(account))
                        if host.is_empty() || host.split('.').next() == Some(account) =>
                    {
                        Endpoint::azure(account, base, bucket, access)
                    }
                    _ => return Err(foreign()),
                }
            }
            ("az", Some(Storage::Azure { connection_string })) => from_connection_string(connection_string, bucket)?,
            ("s3", None)
                if !is_vended()
                    && let Some(endpoint) = from_environment(&parsed) =>
            {
                endpoint
            }
            ("s3" | "gs" | "az", Some(Storage::Vended { .. }) | None) => {
                let (location, grant) = grant.clone().ok_or_else(foreign)?;
                let account = host.split('.').next().unwrap_or_default();
                self.delegated(&parsed, account, location, &grant).ok_or_else(|| match self.lake.storage {
                    Some(_) => StoreError::NotDelegated(url.to_owned()),
                    None => foreign(),
                })?
            }
            _ => return Err(foreign()),
        };
        // The catalog's settings for a table take precedence over the configured ones.
        let of_table = grant.as_ref().filter(|(location, _)| !location.is_empty()).map(|(_, grant)| &grant.properties);
        endpoint.encryption = of_table
            .into_iter()
            .chain([&self.lake.properties])
            .find_map(|from| Some((from.get("s3.sse.type")?.to_lowercase(), from.get("s3.sse.key").cloned())));
        endpoint.validated()
    }

    /// Uses what the catalog offers. Keys are preferred, because a signature costs a request.
    fn delegated(&self, url: &ObjectUrl<'_>, account: &str, location: String, grant: &Grant) -> Option<Endpoint> {
        let ((family, bucket, _), vended) = (url.identity(), self.vended.clone());
        let get = |name: &str| grant.properties.get(name).map(String::as_str);
        let credential = grant.credential(family, account);
        let access = match credential {
            Some(_) => Access::Keys(Arc::new(VendedSource {
                vended,
                location,
                family: family.into(),
                account: account.into(),
            })),
            None if family == "s3" && grant.offers_signing() => {
                Access::Signer(Signer { vended, signatures: self.signatures.clone(), location })
            }
            None => return None,
        };
        Some(match credential {
            Some(Credential::Aws(_)) | None => {
                let region = get("s3.region").or(get("client.region")).or(get("region")).unwrap_or(DEFAULT_REGION);
                Endpoint::s3(url, get("s3.endpoint"), region, get("s3.path-style-access") != Some("true"), access)
            }
            Some(Credential::Google(_)) => {
                Endpoint::new(Protocol::Google, get("gcs.service.host").unwrap_or(GCS_ENDPOINT), bucket, "", access)
            }
            Some(Credential::Azure(_)) => {
                // The host comes from the catalog and not from the URL, which a table's writer can choose.
                let (host, _) = grant.azure("adls.sas-token.", account)?;
                let base = grant.azure("adls.connection-string.", account).map(|(_, base)| base);
                Endpoint::azure(host, base.filter(|base| base.starts_with("http")), bucket, access)
            }
        })
    }
}

impl Endpoint {
    fn new(protocol: Protocol, base: &str, bucket: &str, scope: &str, access: Access) -> Self {
        let base = with_scheme(base.trim_end_matches('/'), true);
        Self {
            protocol,
            base,
            bucket: bucket.to_owned(),
            scope: scope.to_owned(),
            access,
            account_host: None,
            encryption: None,
        }
    }

    fn s3(url: &ObjectUrl<'_>, base: Option<&str>, region: &str, virtual_hosted: bool, access: Access) -> Self {
        if url.identity().0 == "gs" {
            let protocol = Protocol::S3 { virtual_hosted: false };
            return Self::new(protocol, base.unwrap_or(GCS_ENDPOINT), url.bucket, "auto", access);
        }
        let aws = format!("https://s3.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" });
        // AWS's wildcard certificate does not cover a bucket name with dots.
        let virtual_hosted = virtual_hosted && (base.is_some() || !url.bucket.contains('.'));
        Self::new(Protocol::S3 { virtual_hosted }, base.unwrap_or(&aws), url.bucket, region, access)
    }

    /// `host` is the name of an account, optionally followed by `.dfs.` or `.blob.` and the suffix of its cloud.
    fn azure(host: &str, base: Option<&str>, container: &str, access: Access) -> Self {
        let mut parts = host.splitn(3, '.');
        let (account, suffix) = (parts.next().unwrap_or_default(), parts.nth(1).unwrap_or(AZURE_PUBLIC_SUFFIX));
        let base =
            base.map_or_else(|| format!("https://{account}.blob.{suffix}"), |base| base.replacen(".dfs.", ".blob.", 1));
        let in_base = base.split_once(".blob.").and_then(|(_, rest)| rest.split([':', '/']).next());
        let account_host = Some(format!("{account}.dfs.{}", in_base.unwrap_or(suffix)));
        Self { account_host, ..Self::new(Protocol::Azure, &base, container, account, access) }
    }

    pub fn bucket_url(&self) -> String {
        match self.protocol {
            Protocol::S3 { virtual_hosted: true } => self.base.replacen("://", &format!("://{}.", self.bucket), 1),
            _ => format!("{}/{}", self.base, self.bucket),
        }
    }

    /// Rejects names that would change the host of a request, or make `object_store` panic.
    fn validated(self) -> Result<Self, StoreError> {
        let is_name = |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._$:".contains(&b));
        let url = self.bucket_url();
        if self.bucket.trim_matches('.').is_empty() || !is_name(&self.bucket) {
            Err(StoreError::Setup(format!("\"{}\" is not a valid bucket name", self.bucket)))
        } else if !is_name(&self.scope) {
            Err(StoreError::Setup(format!("\"{}\" is not a valid region or account name", self.scope)))
        } else if url.parse::<http::Uri>().is_err() || reqwest::Url::parse(&url).is_err() {
            Err(StoreError::Setup("the endpoint and the URL style do not form a valid URL".to_owned()))
        } else {
            Ok(self)
        }
    }
}

fn with_scheme(endpoint: &str, use_ssl: bool) -> String {
    match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("{}://{endpoint}", if use_ssl { "https" } else { "http" }),
    }
}

/// Uses a static key from the variables that DuckDB reads. No token service or metadata service is asked.
fn from_environment(url: &ObjectUrl<'_>) -> Option<Endpoint> {
    let (key, secret) = (variable("AWS_ACCESS_KEY_ID")?, variable("AWS_SECRET_ACCESS_KEY")?);
    let access = Access::Keys(Arc::new(Credential::aws(&key, &secret, variable("AWS_SESSION_TOKEN").as_deref())));
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let use_ssl = variable("DUCKDB_S3_USE_SSL").is_none_or(|value| !value.eq_ignore_ascii_case("false"));
    let base = variable("DUCKDB_S3_ENDPOINT").map(|endpoint| with_scheme(&endpoint, use_ssl));
    Some(Endpoint::s3(url, base.as_deref(), region.as_deref().unwrap_or(DEFAULT_REGION), base.is_none(), access))
}

fn from_connection_string(text: &str, container: &str) -> Result<Endpoint, StoreError> {
    let invalid = |problem: &str| StoreError::Setup(format!("the Azure connection string {problem}"));
    let parts: HashMap<String, &str> = (text.split(';').filter_map(|part| part.split_once('=')))
        .map(|(name, value)| (name.trim().to_ascii_lowercase(), value))
        .collect();
    let get = |name: &str| parts.get(name).copied();
    let credential = match (get("accountkey"), get("sharedaccesssignature")) {
        (Some(key), _) => {
            let key = AzureAccessKey::try_new(key).map_err(|_| invalid("has an AccountKey that is not base64"))?;
            Credential::Azure(Arc::new(AzureCredential::AccessKey(key)))
        }
        (None, Some(signature)) => Credential::azure_signature(signature),
        // The requests are anonymous. The machine's identity is used only when it is asked for.
        (None, None) => Credential::azure_signature(""),
    };
    // In a string with a signature, the Azure portal names the account only as part of the endpoint.
    let in_endpoint = || get("blobendpoint")?.split("://").nth(1)?.split(['.', ':', '/']).next();
    let account = get("accountname").or_else(in_endpoint).ok_or_else(|| invalid("has no AccountName"))?;
    let host = format!("{account}.blob.{}", get("endpointsuffix").unwrap_or(AZURE_PUBLIC_SUFFIX));
    let mut endpoint = Endpoint::azure(&host, get("blobendpoint"), container, Access::Keys(Arc::new(credential)));
    // A custom domain does not reveal the account.
    endpoint.account_host.take_if(|_| get("accountname").is_none() && !endpoint.base.contains(".blob."));
    Ok(endpoint)
}

#[cfg(test)]
mod tests {
    use coldfront_core::frame::Lake;
    use serde_json::{Value, json};

    use super::*;
    use crate::net::Profile;

    /// Returns the URL of the bucket, or the error. No request is sent.
    fn resolve(storage: Value, vended: Value, url: &str) -> String {
        let lake = Lake { storage: serde_json::from_value(storage).unwrap(), ..Lake::default() };
        let stores = Stores::new(&lake, Profile::Batch);
        stores.vended.record(
            "t",
            Default::default(),
            json!({"metadata": {"location": url}, "config": vended}).to_string().as_bytes(),
        );
        stores.locate(url).map_or_else(|error| error.to_string(), |_| stores.endpoint(url).unwrap().bucket_url())
    }

    #[test]
    fn configured_credentials_determine_the_address() {
        let s3 = |endpoint: Option<&str>, style: &str| {
            json!({"S3": {"key": "k", "secret": "s", "endpoint": endpoint, "region": "r", "url_style": style,
                          "use_ssl": false}})
        };
        let azure = |text: &str| json!({"Azure": {"connection_string": text}});
        for (storage, url, expected) in [
            (s3(Some("http://host:9000/"), "path"), "s3a://b/k", "http://host:9000/b"),
            (s3(Some("host:9000"), "vhost"), "s3://b/k", "http://b.host:9000"),
            (s3(None, "vhost"), "s3://b/k", "https://b.s3.r.amazonaws.com"),
            (s3(None, "vhost"), "s3://b.c/k", "https://s3.r.amazonaws.com/b.c"),
            (s3(None, "vhost"), "gs://b/k", "https://storage.googleapis.com/b"),
            (s3(Some("host"), "vhost"), "s3://other#/k", "not a valid bucket name"),
            (s3(Some("127.0.0.1"), "vhost"), "s3://b/k", "do not form a valid URL"),
            (s3(None, "path"), "ftp://b/k", "with the configured credentials"),
            (Value::Null, "gs://b/k", "with the configured credentials"),
            (azure("AccountName=a;AccountKey=a2V5;EndpointSuffix=x.cn;"), "az://c/k", "https://a.blob.x.cn/c"),
            (azure("BlobEndpoint=https://a.x/;SharedAccessSignature=sig=1"), "abfss://c@a.dfs.x/k", "https://a.x/c"),
            (azure("AccountName=a"), "az://c/k", "https://a.blob.core.windows.net/c"),
        ] {
            let found = resolve(storage, json!({}), url);
            assert!(found.contains(expected), "{url}: {found}");
        }
    }

    #[test]
    fn vended_properties_determine_the_address() {
        let vended = json!({"s3.access-key-id": "k", "s3.secret-access-key": "s", "client.region": "eu-west-1",
                            "gcs.oauth2.token": "t", "adls.sas-token.a.dfs.x.cn": "sig=1", "adls.sas-token.z": "sig=2"});
        for (url, expected) in [
            ("s3://b/k", "https://b.s3.eu-west-1.amazonaws.com"),
            ("gs://b/k", "https://storage.googleapis.com/b"),
            ("abfss://c@a.dfs.x.cn/k", "https://a.blob.x.cn/c"),
            ("abfss://c@z.dfs.other/k", "https://z.blob.core.windows.net/c"),
        ] {
            assert_eq!(resolve(json!({"Vended": {"kind": "s3"}}), vended.clone(), url), expected);
        }
    }
}
