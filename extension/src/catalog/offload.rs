//! Reads which buckets this database has named, and which files of an archive pass go straight to one.

use coldfront_core::{ident::TableRef, offload::Rule};
use pgrx::Spi;

use super::programs;
use crate::pg::{own_relations, privilege, xact};

/// Returns the URLs of the buckets, whatever the transaction's snapshot is. The caller is a superuser.
pub fn buckets() -> Vec<String> {
    // The scripts of an update use the engine before they have created the table.
    if own_relations::oid("coldfront", "offload_bucket") == 0 {
        return Vec::new();
    }
    let urls = xact::latest_value(include_str!("../../sql/query/buckets.sql"));
    urls.iter().flat_map(|urls| urls.lines()).map(str::to_owned).collect()
}

/// Returns the rule for the files that this session writes. Only the archiver has one, because an application's statement
/// must not wait for a bucket.
pub fn rule_of_pass(table: &TableRef) -> Option<Rule> {
    if programs::declared() != Some("coldfront-archiver") {
        return None;
    }
    let arguments = [table.to_string().into()];
    let ask = || Spi::get_one_with_args::<pgrx::JsonB>("SELECT coldfront._entry_rule($1)", &arguments);
    let rule = privilege::as_bootstrap_superuser(ask).expect("the query returns one row")?;
    Some(serde_json::from_value(rule.0).expect("the function returns a rule"))
}
