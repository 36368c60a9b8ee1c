//! Makes the locations in a table's metadata name the Azure account that has the files, so that other engines find them.

use super::{ObjectUrl, StoreError, Stores};

impl Stores {
    /// Returns the warehouse as new tables name it. Iceberg's libraries do not accept `az://container`.
    pub fn standard_warehouse(&self) -> String {
        self.standard_url(&self.lake.warehouse)
    }

    /// The same for any location.
    pub fn standard_url(&self, location: &str) -> String {
        let url = ObjectUrl::parse(location);
        match self.account_host(location).filter(|_| url.is_azure_shorthand()) {
            Some(host) => {
                let (container, host) = url.bucket.split_once('@').unwrap_or((url.bucket, &host));
                format!("abfss://{container}@{host}/{}", url.key).trim_end_matches('/').to_owned()
            }
            None => location.to_owned(),
        }
    }

    /// Fails if the request for a URL would go to another account than the URL names. Reads do not check this, because
    /// releases up to 0.3.0 wrote such files.
    pub fn require_named_account(&self, url: &str) -> Result<(), StoreError> {
        let account = |host: &str| host.split('.').next().unwrap_or_default().to_lowercase();
        if let Some((_, named)) = ObjectUrl::parse(url).bucket.split_once('@')
            && let Some(own) = self.account_host(url)
            && account(named) != account(&own)
        {
            return Err(StoreError::OtherAccount { url: url.to_owned(), account: account(&own) });
        }
        Ok(())
    }

    fn account_host(&self, url: &str) -> Option<String> {
        self.endpoint(url).ok()?.account_host
    }
}
