//! Obtains credentials for the identity that a cloud has assigned to this machine or container.
//!
//! This is the only code that takes credentials from the environment or a metadata service, and it runs only for a
//! secret of the kind `Identity`. The protocols and the renewal before expiry are those of `object_store`.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use coldfront_core::frame::Cloud;
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::azure::{AzureConfigKey, AzureCredentialProvider, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};

use super::credential::{Credential, NoCredential, Source};
use super::service::Connector;
use super::{Http, root_cause, variable};

const TIMEOUT: Duration = Duration::from_secs(10);
/// `object_store` exposes its credential providers only through a store, which needs a bucket name.
const UNUSED: &str = "unused";
const AWS_CONTAINER_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const AWS_CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const AWS_VARIABLES: [(&str, AmazonS3ConfigKey); 11] = [
    ("AWS_ACCESS_KEY_ID", AmazonS3ConfigKey::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", AmazonS3ConfigKey::SecretAccessKey),
    ("AWS_SESSION_TOKEN", AmazonS3ConfigKey::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    (AWS_CONTAINER_URI, AmazonS3ConfigKey::ContainerCredentialsFullUri),
    (AWS_CONTAINER_TOKEN_FILE, AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", AmazonS3ConfigKey::MetadataEndpoint),
];
const AZURE_VARIABLES: [(&str, AzureConfigKey); 6] = [
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub struct Identity {
    cloud: Cloud,
    /// Selects the endpoint of AWS's token service.
    region: String,
    http: Arc<Http>,
    provider: Mutex<Option<Arc<Provider>>>,
}

enum Provider {
    Aws(AwsCredentialProvider),
    Google(GcpCredentialProvider),
    Azure(AzureCredentialProvider),
}

impl Identity {
    /// Reads nothing until the first credential is requested.
    pub fn new(cloud: Cloud, region: &str, http: &Arc<Http>) -> Arc<Self> {
        Arc::new(Self { cloud, region: region.to_owned(), http: http.clone(), provider: Mutex::default() })
    }

    async fn fetch(&self, rejected: Option<&Credential>) -> Result<Credential, Failure> {
        let provider = self.provider(None)?;
        let credential = provider.credential().await?;
        if rejected != Some(&credential) {
            return Ok(credential);
        }
        // A provider cannot be told to discard its cached credential, so it is replaced.
        let provider = self.provider(Some(&provider))?;
        provider.credential().await
    }

    fn provider(&self, outdated: Option<&Arc<Provider>>) -> Result<Arc<Provider>, Failure> {
        let mut current = self.provider.lock().unwrap_or_else(PoisonError::into_inner);
        match &*current {
            Some(provider) if !outdated.is_some_and(|outdated| Arc::ptr_eq(outdated, provider)) => Ok(provider.clone()),
            _ => Ok(current.insert(Arc::new(self.build()?)).clone()),
        }
    }

    fn build(&self) -> Result<Provider, Failure> {
        let connector = Connector(self.http.client()?.clone());
        let retries = RetryConfig { max_retries: 2, retry_timeout: TIMEOUT / 2, ..RetryConfig::default() };
        Ok(match self.cloud {
            Cloud::Aws => {
                // `object_store` would silently use the role of the host instead of the container's.
                if variable(AWS_CONTAINER_URI).is_some() && variable(AWS_CONTAINER_TOKEN_FILE).is_none() {
                    return Err(format!("{AWS_CONTAINER_URI} is set without {AWS_CONTAINER_TOKEN_FILE}").into());
                }
                let builder = AmazonS3Builder::new().with_bucket_name(UNUSED).with_region(&self.region);
                let builder =
                    settings(&AWS_VARIABLES).fold(builder, |builder, (key, value)| builder.with_config(key, value));
                Provider::Aws(builder.with_http_connector(connector).with_retry(retries).build()?.credentials().clone())
            }
            Cloud::Gcp => {
                let mut builder = GoogleCloudStorageBuilder::new().with_bucket_name(UNUSED);
                if let Some(path) = variable("GOOGLE_APPLICATION_CREDENTIALS") {
                    builder = builder.with_application_credentials(path);
                }
                Provider::Google(
                    builder.with_http_connector(connector).with_retry(retries).build()?.credentials().clone(),
                )
            }
            Cloud::Azure => {
                let builder = MicrosoftAzureBuilder::new().with_account(UNUSED).with_container_name(UNUSED);
                let builder =
                    settings(&AZURE_VARIABLES).fold(builder, |builder, (key, value)| builder.with_config(key, value));
                Provider::Azure(
                    builder.with_http_connector(connector).with_retry(retries).build()?.credentials().clone(),
                )
            }
        })
    }
}

/// Returns the values of the variables that are set. Paths are appended to URLs, so a trailing slash is removed.
fn settings<K: Copy>(variables: &[(&str, K)]) -> impl Iterator<Item = (K, String)> {
    variables.iter().filter_map(|(name, key)| {
        let value = variable(name)?;
        Some((*key, if value.contains("://") { value.trim_end_matches('/').to_owned() } else { value }))
    })
}

impl Provider {
    async fn credential(&self) -> Result<Credential, Failure> {
        Ok(match self {
            Self::Aws(provider) => Credential::Aws(provider.get_credential().await?),
            Self::Google(provider) => Credential::Google(provider.get_credential().await?),
            Self::Azure(provider) => Credential::Azure(provider.get_credential().await?),
        })
    }
}

#[async_trait]
impl Source for Identity {
    async fn get(&self, rejected: Option<&Credential>) -> Result<Credential, NoCredential> {
        let cause = match tokio::time::timeout(TIMEOUT, self.fetch(rejected)).await {
            Ok(Ok(credential)) => return credential.validated(),
            Ok(Err(error)) => root_cause(&*error),
            Err(_) => format!("no response within {} s", TIMEOUT.as_secs()),
        };
        let cloud = match self.cloud {
            Cloud::Aws => "AWS",
            Cloud::Gcp => "Google Cloud",
            Cloud::Azure => "Azure",
        };
        Err(NoCredential(format!("could not obtain credentials for the machine identity on {cloud}: {cause}")))
    }
}
