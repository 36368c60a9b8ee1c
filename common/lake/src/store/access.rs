//! What is known about getting into a lake's stores: its own credentials, or those that the catalog hands out.

use std::collections::HashMap;

use coldfront_core::frame::{Lake, Storage};

/// XML API of Google Cloud Storage, which takes HMAC keys with S3's signatures.
const GCS_XML_API: &str = "https://storage.googleapis.com";

/// Credentials for the stores of a lake.
pub struct Access {
    pub(crate) storage: Option<Storage>,
    pub(crate) vended: HashMap<String, String>,
}

impl Access {
    /// `vended` holds the properties that the catalog handed out with a table, for a lake without credentials of its own.
    pub fn new(lake: &Lake, vended: HashMap<String, String>) -> Self {
        Self { storage: lake.storage.clone(), vended }
    }

    /// The S3 store, if there are credentials for one.
    pub fn s3(&self) -> Option<S3Access> {
        let Some(Storage::S3 { key, secret, endpoint, region, url_style, use_ssl }) = &self.storage else {
            return self.vended_s3();
        };
        let scheme = if *use_ssl { "https" } else { "http" };
        Some(S3Access {
            key: key.clone(),
            secret: secret.clone(),
            session_token: None,
            region: region.clone(),
            endpoint: endpoint.as_ref().map(|endpoint| match endpoint.contains("://") {
                true => endpoint.clone(),
                false => format!("{scheme}://{endpoint}"),
            }),
            path_style: url_style == "path",
        })
    }

    fn vended_s3(&self) -> Option<S3Access> {
        let get = |name: &str| self.vended.get(name).cloned();
        Some(S3Access {
            key: get("s3.access-key-id")?,
            secret: get("s3.secret-access-key")?,
            session_token: get("s3.session-token"),
            region: get("s3.region").or(get("client.region")).or(get("region")).unwrap_or("us-east-1".into()),
            endpoint: get("s3.endpoint"),
            path_style: get("s3.path-style-access").is_some_and(|value| value == "true"),
        })
    }

    /// A connection string: the lake's own, or one of a shared access signature.
    pub(crate) fn azure(&self) -> Option<String> {
        if let Some(Storage::Azure { connection_string }) = &self.storage {
            return Some(connection_string.clone());
        }
        let (host, signature) =
            self.vended.iter().find_map(|(name, value)| Some((name.strip_prefix("adls.sas-token.")?, value)))?;
        let account = host.split('.').next().unwrap_or(host);
        Some(format!("AccountName={account};SharedAccessSignature={signature}"))
    }
}

/// How an S3 store is reached.
#[derive(Clone)]
pub struct S3Access {
    pub key: String,
    pub secret: String,
    pub session_token: Option<String>,
    pub region: String,
    /// Base URL without the bucket; none for the provider's own.
    pub endpoint: Option<String>,
    /// The bucket is the first part of the path, not of the host's name.
    pub path_style: bool,
}

impl S3Access {
    /// The same keys for Google Cloud Storage.
    pub fn for_gcs(self) -> Self {
        let endpoint = self.endpoint.or_else(|| Some(GCS_XML_API.to_owned()));
        Self { endpoint, path_style: true, region: "auto".to_owned(), ..self }
    }

    /// Base URL without the bucket.
    pub fn base_url(&self) -> String {
        let endpoint = self.endpoint.clone().unwrap_or_else(|| format!("https://s3.{}.amazonaws.com", self.region));
        endpoint.trim_end_matches('/').to_owned()
    }

    /// URL of a bucket.
    pub fn bucket_url(&self, bucket: &str) -> String {
        let base = self.base_url();
        match base.split_once("://") {
            Some((scheme, host)) if !self.path_style => format!("{scheme}://{bucket}.{host}"),
            _ => format!("{base}/{bucket}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_addressed_in_both_styles() {
        let mut access = S3Access {
            key: "k".into(),
            secret: "s".into(),
            session_token: None,
            region: "r".into(),
            endpoint: Some("http://host:9000/".into()),
            path_style: true,
        };
        assert_eq!(access.bucket_url("b"), "http://host:9000/b");
        access.path_style = false;
        assert_eq!(access.bucket_url("b"), "http://b.host:9000");
        access.endpoint = None;
        assert_eq!(access.bucket_url("b"), "https://b.s3.r.amazonaws.com");
    }

    #[test]
    fn credentials_of_the_catalog_are_used() {
        let pairs = [
            ("s3.access-key-id", "k"),
            ("s3.secret-access-key", "s"),
            ("s3.session-token", "t"),
            ("client.region", "eu-west-1"),
            ("s3.path-style-access", "true"),
        ];
        let vended = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let lake = Lake { storage: Some(Storage::Vended { kind: "s3".into() }), ..Lake::default() };
        let s3 = Access::new(&lake, vended).s3().unwrap();
        assert_eq!((s3.session_token.as_deref(), s3.region.as_str(), s3.path_style), (Some("t"), "eu-west-1", true));
        assert_eq!(s3.bucket_url("b"), "https://s3.eu-west-1.amazonaws.com/b");
    }
}
