//! Builds the SQL that connects an instance to its lake: the secrets and the catalog attachment `ice`.
//!
//! These statements contain credentials and must be passed only to DuckDB.

use coldfront_core::frame::{Lake, Storage};
use coldfront_core::ident::{CATALOG_ALIAS, PURGE_ALIAS};
use coldfront_core::quote::{ident, literal};

/// The catalog's URI and bearer token.
pub struct Endpoint<'a> {
    pub uri: &'a str,
    pub token: &'a str,
    /// A suffix of the warehouse name, which the gateway recognises.
    pub mark: &'a str,
}

/// The default transport of the Azure extension finds CA certificates only at Red Hat's path. `curl` tries Debian's too.
const AZURE: &str = "LOAD azure; SET GLOBAL azure_transport_option_type = 'curl'";

/// Loads and configures the extension that the lake's store needs beyond the usual ones.
pub fn store_extension(lake: &Lake) -> Option<&'static str> {
    match &lake.storage {
        Some(Storage::Azure { .. }) => Some(AZURE),
        Some(Storage::Vended { kind }) if kind == "azure" => Some(AZURE),
        _ => None,
    }
}

/// Restricts DuckDB to the warehouse of an embedded lake, because anyone who can write its catalog controls which paths
/// are opened.
pub fn confine(lake: &Lake) -> String {
    let warehouse = literal(&format!("{}/", lake.warehouse));
    format!("SET GLOBAL allowed_directories = [{warehouse}]; SET GLOBAL enable_external_access = false")
}

/// Creates the secrets for the object store, if the lake has any.
pub fn storage_secrets(lake: &Lake) -> Vec<String> {
    match &lake.storage {
        Some(Storage::S3 { key, secret, endpoint, region, url_style, use_ssl, .. }) => {
            let mut shared = format!("KEY_ID {}, SECRET {}, USE_SSL {use_ssl}", literal(key), literal(secret));
            if let Some(endpoint) = endpoint {
                shared += &format!(", ENDPOINT {}", literal(without_scheme(endpoint)));
            }
            let place = format!("REGION {}, URL_STYLE {}", literal(region), literal(url_style));
            vec![
                format!("CREATE OR REPLACE SECRET coldfront_storage (TYPE s3, {shared}, {place})"),
                // Register the same keys as Google Cloud HMAC keys, because DuckDB uses only secrets of this type for
                // gs://.
                format!("CREATE OR REPLACE SECRET coldfront_storage_gcs (TYPE gcs, {shared})"),
            ]
        }
        Some(Storage::Azure { connection_string }) => vec![format!(
            "CREATE OR REPLACE SECRET coldfront_storage (TYPE azure, CONNECTION_STRING {})",
            literal(connection_string)
        )],
        Some(Storage::Vended { .. } | Storage::Identity { .. }) | None => Vec::new(),
    }
}

/// Creates the secret for the catalog.
pub fn catalog_secret(endpoint: &Endpoint<'_>) -> String {
    format!("CREATE OR REPLACE SECRET coldfront_catalog (TYPE iceberg, TOKEN {})", literal(endpoint.token))
}

/// Attaches the catalog, replacing any earlier attachment. Open transactions keep using the old one.
pub fn attach(lake: &Lake, endpoint: &Endpoint<'_>) -> String {
    let delegation = match &lake.storage {
        Some(Storage::Vended { .. }) => "vended_credentials",
        _ => "none",
    };
    format!(
        "ATTACH OR REPLACE {} AS {} (TYPE iceberg, ENDPOINT {}, SECRET coldfront_catalog, ACCESS_DELEGATION_MODE '{delegation}')",
        literal(&format!("{}{}", lake.warehouse, endpoint.mark)),
        ident(CATALOG_ALIAS),
        literal(endpoint.uri),
    )
}

/// Returns true if `sql` may use the lake. False positives are possible.
pub fn mentions_lake(sql: &str) -> bool {
    mentions(sql, CATALOG_ALIAS) || mentions(sql, PURGE_ALIAS)
}

/// True if `sql` seems to use `alias` as the first part of a name.
fn mentions(sql: &str, alias: &str) -> bool {
    let lower = sql.to_ascii_lowercase();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    lower.match_indices(alias).any(|(at, _)| {
        let before = lower[..at].chars().next_back();
        let after = lower[at + alias.len()..].trim_start_matches('"').trim_start();
        !before.is_some_and(is_word) && !after.starts_with(is_word)
    })
}

/// Returns true if `sql` may name an object in a store. False positives are possible.
pub fn mentions_store(sql: &str) -> bool {
    sql.contains("://")
}

fn without_scheme(endpoint: &str) -> &str {
    let bare = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    bare.trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alias_is_found_as_a_name_and_not_inside_words() {
        for sql in [
            r#"SELECT * FROM "ice"."a"."b""#,
            "select 1 from ICE.x.y",
            r#"DELETE FROM "ice" . "a" . "b""#,
            "FROM ice . a.b",
        ] {
            assert!(mentions(sql, "ice"), "{sql}");
        }
        for sql in ["SELECT 'price'", "SELECT device.a FROM t", "SELECT ice_cream", r#"FROM "ice_drop_purge"."a"."b""#]
        {
            assert!(!mentions(sql, "ice"), "{sql}");
        }
        assert!(mentions_lake(r#"DROP TABLE "ice_drop_purge"."a"."b""#));
    }

    #[test]
    fn values_are_quoted_and_schemes_removed() {
        let lake = Lake {
            warehouse: "wh'1".into(),
            storage: Some(Storage::S3 {
                session_token: None,
                key: "k".into(),
                secret: "s'x".into(),
                endpoint: Some("http://127.0.0.1:9000/".into()),
                region: "r".into(),
                url_style: "path".into(),
                use_ssl: false,
            }),
            ..Lake::default()
        };
        let [secret, _] = &storage_secrets(&lake)[..] else { panic!("a secret for each kind of store") };
        assert!(secret.contains("SECRET 's''x'") && secret.contains("ENDPOINT '127.0.0.1:9000'"), "{secret}");
        let attach = attach(&lake, &Endpoint { uri: "http://127.0.0.1:1", token: "t", mark: ".2" });
        assert!(attach.starts_with(r#"ATTACH OR REPLACE 'wh''1.2' AS "ice" ("#), "{attach}");
    }
}
