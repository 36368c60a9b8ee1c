//! Recognizes the statements and settings that may contain a credential, so that they can be kept out of a log.
//!
//! The text may fail to parse, and a call may be inside a string or a DO block. It is therefore split into words without
//! regard to quotes, and the words of a comment count too.

/// Each of these has a credential among its arguments.
const FUNCTIONS: [&str; 14] = [
    "_mesh_join_peer",
    "_vet_mesh_join",
    "mesh_join",
    "mesh_join_all",
    "set_catalog_properties",
    "set_catalog_secret",
    "set_catalog_secret_aws",
    "set_catalog_secret_identity",
    "set_catalog_token",
    "set_storage_secret",
    "set_storage_secret_azure",
    "set_storage_secret_identity",
    "set_storage_secret_session",
    "set_storage_secret_vended",
];
/// The beginnings of their names. A misspelled call fails, and its arguments are as secret.
const FUNCTION_PREFIXES: [&str; 3] = ["mesh_join", "set_catalog_", "set_storage_"];
/// Settings that may hold a credential, and statements that write one directly.
const PHRASES: [&[&str]; 5] = [
    &["coldfront", "local_pg_dsn"],
    &["coldfront", "loopback_dsn"],
    &["into", "coldfront", "storage_secret"],
    &["update", "coldfront", "storage_secret"],
    &["public", "server", "coldfront"],
];

/// Whether a text in any server encoding names such a function, setting or relation.
pub fn may_have_credential(text: &[u8]) -> bool {
    let is_separator = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_';
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut recent: [&[u8]; 3] = [b""; 3];
    text.split(is_separator).filter(|word| !word.is_empty()).any(|word| {
        recent = [recent[1], recent[2], word];
        let has_prefix = |prefix: &&str| word.get(..prefix.len()).is_some_and(|start| is(start, prefix));
        let ends_with =
            |phrase: &&[&str]| recent.iter().rev().zip(phrase.iter().rev()).all(|(word, name)| is(word, name));
        FUNCTIONS.iter().any(|name| is(word, name))
            || (is(recent[1], "coldfront") && FUNCTION_PREFIXES.iter().any(has_prefix))
            || PHRASES.iter().any(ends_with)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_is_found_however_the_statement_is_written() {
        for text in [
            "SELECT coldfront.set_storage_secret('key', 'secret')",
            "selct SET_CATALOG_TOKEN /* unparsable */ ('secret'",
            "DO $$BEGIN EXECUTE 'SELECT \"coldfront\" . \"mesh_join\"(''a'', ''password=secret'')'; END$$",
            "DO $body$BEGIN PERFORM$x$set_catalog_secret('secret')",
            "SELECT coldfront.set_storage_secrets('secret')",
            "INSERT  INTO\n\"coldfront\".\"storage_secret\" VALUES ('secret')",
            "CREATE USER MAPPING FOR \"public\" SERVER \"coldfront\" OPTIONS (key 'secret')",
            "parameter \"coldfront.loopback_dsn\" changed to \"password=secret\"",
        ] {
            assert!(may_have_credential(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn other_names_that_contain_those_do_not_count() {
        for text in [
            "DELETE FROM asset_catalog_items",
            "SELECT set_catalog_price(1), reset_storage_secret(), mesh_joined FROM t",
            "SELECT * FROM coldfront.storage_secret",
            "SELECT éset_catalog_token",
            "",
        ] {
            assert!(!may_have_credential(text.as_bytes()), "{text}");
        }
    }
}
