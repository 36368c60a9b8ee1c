//! Builds the SQL that connects an instance to its lake: the gateway's token and the catalog attachment `ice`.
//!
//! These statements contain credentials and must be passed only to DuckDB.

use coldfront_core::ident::{CATALOG_ALIAS, PURGE_ALIAS};
use coldfront_core::lake_names::has_keyword;
use coldfront_core::quote::{ident, literal};
use coldfront_lake::store::Stores;

use crate::duckdb::table_scan::SCAN_DIRECTORY;

/// The catalog's URI and bearer token.
pub struct Endpoint<'a> {
    pub uri: &'a str,
    pub token: &'a str,
    /// A placeholder that the gateway replaces with the warehouse name. If DuckDB saw a name such as `az://lake`, it
    /// would require an extension for that scheme.
    pub warehouse: &'a str,
}

/// Restricts DuckDB to the warehouse of an embedded lake, because anyone who can write its catalog controls which paths
/// are opened.
pub fn confine(stores: &Stores) -> String {
    let spellings = [&stores.lake.warehouse, &stores.standard_warehouse()].map(|root| literal(&format!("{root}/")));
    let warehouse = spellings.join(", ");
    format!(
        "SET GLOBAL allowed_directories = [{warehouse}, '{SCAN_DIRECTORY}']; SET GLOBAL enable_external_access = false"
    )
}

/// Creates the secret for the catalog.
pub fn catalog_secret(endpoint: &Endpoint<'_>) -> String {
    format!("CREATE OR REPLACE SECRET coldfront_catalog (TYPE iceberg, TOKEN {})", literal(endpoint.token))
}

/// Attaches the catalog, replacing any earlier attachment. Open transactions keep using the old one.
pub fn attach(endpoint: &Endpoint<'_>) -> String {
    format!(
        "ATTACH OR REPLACE {} AS {} (TYPE iceberg, ENDPOINT {}, SECRET coldfront_catalog, ACCESS_DELEGATION_MODE 'none')",
        literal(endpoint.warehouse),
        ident(CATALOG_ALIAS),
        literal(endpoint.uri),
    )
}

/// Returns true if `sql` may use the lake. False positives are possible.
pub fn mentions_lake(sql: &str) -> bool {
    mentions(sql, CATALOG_ALIAS) || mentions(sql, PURGE_ALIAS)
}

/// Returns true if `sql` may list the objects of all catalogs without naming the lake.
pub fn lists_catalogs(sql: &str) -> bool {
    let functions = ["duckdb_databases", "duckdb_schemas", "duckdb_tables", "duckdb_columns", "database_list"];
    has_keyword(sql, &["show", "information_schema"]) || has_keyword(sql, &functions)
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
    fn values_are_quoted() {
        let attach = attach(&Endpoint { uri: "http://127.0.0.1:1", token: "t", warehouse: "wh'1.2" });
        assert!(attach.starts_with(r#"ATTACH OR REPLACE 'wh''1.2' AS "ice" ("#), "{attach}");
    }
}
