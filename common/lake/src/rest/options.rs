//! Interprets the properties given to `coldfront.set_catalog_properties`, with defaults for the catalogs of AWS.

use coldfront_core::frame::Lake;
use http::{HeaderMap, HeaderName, HeaderValue};
use reqwest::Url;

use crate::error::rest::ConfigError;

pub struct Options {
    /// Headers to add to every request.
    pub headers: HeaderMap,
    /// Whether requests are signed with the storage credentials.
    pub sigv4_enabled: bool,
    pub signing_name: String,
    pub signing_region: Option<String>,
    /// Whether the catalog supports `stage-create`.
    pub stages_creation: bool,
    /// Whether `transactions/commit` is used. If this is `None`, the catalog's list of endpoints decides.
    pub has_transactions: Option<bool>,
    /// Where new tables are placed, for a catalog that does not choose their location.
    pub base_location: Option<String>,
}

impl Options {
    pub fn new(lake: &Lake) -> Result<Self, ConfigError> {
        let get = |name: &str| lake.properties.get(name).map(String::as_str);
        let flag = |name: &str| get(name).map(|value| value == "true");
        let mut headers = HeaderMap::new();
        for (property, value) in &lake.properties {
            let invalid = || ConfigError::Property(property.clone());
            let mut value = HeaderValue::try_from(value).map_err(|_| invalid())?;
            if let Some(name) = property.strip_prefix("header.") {
                value.set_sensitive(true);
                headers.insert(HeaderName::try_from(name).map_err(|_| invalid())?, value);
            }
        }
        let url = Url::parse(&lake.catalog_uri).ok();
        let (service, region) = url.as_ref().and_then(|url| aws_service(url.host_str()?)).unzip();
        let signing_name = get("rest.signing-name").or(service).unwrap_or("execute-api");
        let is_aws = matches!(signing_name, "glue" | "s3tables");
        Ok(Self {
            headers,
            sigv4_enabled: flag("rest.sigv4-enabled").unwrap_or(false),
            signing_name: signing_name.to_owned(),
            signing_region: get("rest.signing-region").or(region).map(str::to_owned),
            stages_creation: flag("rest.stage-create-enabled").unwrap_or(!is_aws),
            has_transactions: flag("rest.transactions-enabled").or(is_aws.then_some(false)),
            base_location: get("default-base-location").map(str::to_owned),
        })
    }
}

/// Extracts the service and the region from a host name such as `glue.eu-west-1.amazonaws.com`.
fn aws_service(host: &str) -> Option<(&str, &str)> {
    let suffixes = [".vpce.amazonaws.com", ".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];
    let mut labels = suffixes.iter().find_map(|suffix| host.strip_suffix(suffix))?.rsplit('.');
    let region = labels.next()?;
    Some((labels.next()?.trim_end_matches("-fips"), region))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalogs_of_aws_are_recognized_by_their_host() {
        for (host, name, region, stages_creation) in [
            ("glue.eu-west-1.amazonaws.com", "glue", Some("eu-west-1"), false),
            ("s3tables.cn-north-1.amazonaws.com.cn", "s3tables", Some("cn-north-1"), false),
            ("vpce-1.glue-fips.us-east-2.vpce.amazonaws.com", "glue", Some("us-east-2"), false),
            ("glue.example.com", "execute-api", None, true),
        ] {
            let found =
                Options::new(&Lake { catalog_uri: format!("https://{host}/iceberg"), ..Lake::default() }).unwrap();
            assert_eq!((&*found.signing_name, found.signing_region.as_deref()), (name, region));
            assert_eq!(found.stages_creation, stages_creation);
        }
    }
}
