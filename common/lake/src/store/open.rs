//! Opens the store of a place.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::local::LocalFileSystem;
use object_store::{ClientOptions, ObjectStore, RetryConfig, StaticCredentialProvider};

use crate::store::access::{Access, S3Access};
use crate::store::{ObjectUrl, StoreError};

/// Where Azure's accounts are unless a connection string says otherwise.
const PUBLIC_AZURE: &str = "core.windows.net";

/// How patient a client of a store is.
#[derive(Clone)]
pub struct Limits {
    /// How long one request may take.
    pub request: Duration,
    pub retries: RetryConfig,
}

impl Limits {
    /// For every request to a store.
    pub fn client_options(&self) -> ClientOptions {
        ClientOptions::new().with_allow_http(true).with_timeout(self.request)
    }
}

/// Opens the store of `place`.
pub fn open(access: &Access, place: &ObjectUrl<'_>, limits: &Limits) -> Result<Arc<dyn ObjectStore>, StoreError> {
    match place.scheme {
        "file" => Ok(Arc::new(LocalFileSystem::new())),
        "s3" | "s3a" | "s3n" => s3(&access.s3().ok_or_else(|| foreign(place))?, place.bucket, limits),
        "gs" | "gcs" => match (access.vended.get("gcs.oauth2.token"), access.s3()) {
            (Some(token), _) => gcs(token, place.bucket, limits),
            (None, Some(hmac)) => s3(&hmac.for_gcs(), place.bucket, limits),
            (None, None) => Err(foreign(place)),
        },
        "abfs" | "abfss" | "az" | "azure" | "wasb" | "wasbs" => {
            azure(&access.azure().ok_or_else(|| foreign(place))?, place.bucket, limits)
        }
        _ => Err(foreign(place)),
    }
}

fn foreign(place: &ObjectUrl<'_>) -> StoreError {
    StoreError::Foreign(format!("{}://{}/{}", place.scheme, place.bucket, place.key))
}

fn s3(access: &S3Access, bucket: &str, limits: &Limits) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_access_key_id(&access.key)
        .with_secret_access_key(&access.secret)
        .with_region(&access.region)
        .with_virtual_hosted_style_request(!access.path_style)
        .with_client_options(limits.client_options())
        .with_retry(limits.retries.clone());
    // In the virtual-host style the builder takes the bucket's own address.
    builder = builder.with_endpoint(if access.path_style { access.base_url() } else { access.bucket_url(bucket) });
    if let Some(token) = &access.session_token {
        builder = builder.with_token(token);
    }
    Ok(Arc::new(builder.build().map_err(StoreError::Setup)?))
}

fn gcs(token: &str, bucket: &str, limits: &Limits) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let credential = GcpCredential { bearer: token.to_owned() };
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
        .with_client_options(limits.client_options())
        .with_retry(limits.retries.clone());
    Ok(Arc::new(builder.build().map_err(StoreError::Setup)?))
}

/// `container` is the first part of the URL, `container@account.dfs.core.windows.net` or just the container.
fn azure(connection_string: &str, container: &str, limits: &Limits) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let container = container.split('@').next().unwrap_or(container);
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(container)
        .with_client_options(limits.client_options())
        .with_retry(limits.retries.clone());
    let parts: HashMap<String, &str> = (connection_string.split(';').filter_map(|part| part.split_once('=')))
        .map(|(name, value)| (name.trim().to_ascii_lowercase(), value))
        .collect();
    let endpoint = parts.get("blobendpoint").copied();
    // With a signature, the portal leaves the account to the first part of the host's name.
    let host = endpoint.and_then(|endpoint| endpoint.split("://").nth(1)?.split(['.', ':', '/']).next());
    if let Some(account) = parts.get("accountname").copied().or(host) {
        builder = builder.with_account(account);
        // Other clouds than the public one.
        let suffix = parts.get("endpointsuffix").filter(|suffix| **suffix != PUBLIC_AZURE);
        if let Some(endpoint) =
            endpoint.map(str::to_owned).or(suffix.map(|suffix| format!("https://{account}.blob.{suffix}")))
        {
            builder = builder.with_endpoint(endpoint);
        }
    }
    if let Some(key) = parts.get("accountkey") {
        builder = builder.with_access_key(*key);
    }
    if let Some(signature) = parts.get("sharedaccesssignature") {
        builder = builder.with_sas_authorization(sas_pairs(signature));
    }
    Ok(Arc::new(builder.build().map_err(StoreError::Setup)?))
}

fn sas_pairs(signature: &str) -> Vec<(String, String)> {
    let decoded = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
    (signature.trim_start_matches('?').split('&'))
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (decoded(name), decoded(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use coldfront_core::frame::{Lake, Storage};

    use super::*;

    fn opened(storage: Option<Storage>, vended: &[(&str, &str)], url: &str) -> Result<(), StoreError> {
        let vended = vended.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let access = Access::new(&Lake { storage, ..Lake::default() }, vended);
        let limits = Limits { request: Duration::from_secs(1), retries: RetryConfig::default() };
        open(&access, &ObjectUrl::parse(url), &limits).map(drop)
    }

    #[test]
    fn a_store_without_credentials_is_refused() {
        for url in ["s3://b/k", "gs://b/k", "abfss://c@a.dfs.core.windows.net/k", "ftp://b/k"] {
            let error = opened(None, &[], url).unwrap_err();
            assert!(error.to_string().contains("with the configured credentials"), "{url} {error}");
        }
    }

    #[test]
    fn every_kind_of_credential_opens_its_store() {
        let s3 = Storage::S3 {
            key: "k".into(),
            secret: "s".into(),
            endpoint: None,
            region: "r".into(),
            url_style: "vhost".into(),
            use_ssl: true,
        };
        opened(Some(s3.clone()), &[], "s3://b/k").unwrap();
        opened(Some(s3), &[], "gs://b/k").unwrap();
        let text = "DefaultEndpointsProtocol=https;AccountName=acc;AccountKey=a2V5;EndpointSuffix=core.windows.net";
        let azure = Storage::Azure { connection_string: text.into() };
        opened(Some(azure), &[], "abfss://c@acc.dfs.core.windows.net/k").unwrap();
        for text in [
            "BlobEndpoint=https://acc.blob.core.windows.net/;SharedAccessSignature=sv=2015-07-08&sig=iCvQmdZngZNW%2F4vw&sp=r",
            "DefaultEndpointsProtocol=https;AccountName=acc;AccountKey=a2V5;EndpointSuffix=core.chinacloudapi.cn;",
        ] {
            let azure = Storage::Azure { connection_string: text.into() };
            opened(Some(azure), &[], "abfss://c@acc.dfs.core.windows.net/k").unwrap();
        }
        let sas = [("adls.sas-token.acc.dfs.core.windows.net", "?sv=1&sig=a%2Bb")];
        opened(None, &sas, "abfss://c@acc.dfs.core.windows.net/k").unwrap();
        opened(None, &[("gcs.oauth2.token", "x")], "gs://b/k").unwrap();
        opened(None, &[], "file:///tmp/x").unwrap();
    }
}
