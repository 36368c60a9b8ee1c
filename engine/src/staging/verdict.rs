//! Determines from the catalog whether a commit was applied after its response was lost.
//!
//! The verdict is "not committed" only if the table's history is complete from the current snapshot back to the
//! transaction's base, and contains none of the transaction's snapshots. A gap, left by snapshot expiry, gives no
//! verdict, because committed files must never be removed.

use coldfront_lake::LakeError;
use std::collections::BTreeSet;

use crate::catalog::LakeCatalog;
use crate::catalog::client::{self, TableMetadata};
use crate::journal::{Base, Entries, is_below};

/// The outcome of a commit according to the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Committed,
    NotCommitted,
    /// The catalog responds, but its history no longer proves either outcome.
    Untraceable(String),
    /// The catalog could not be reached.
    Unreachable(String),
}

/// Checks all tables of a transaction.
pub fn ask(lake: &LakeCatalog, entries: &Entries) -> Verdict {
    let has_part = |base: &&Base| {
        entries.objects.iter().any(|object| object.contains("/snap-") && is_below(object, &base.location))
    };
    let mut tables: Vec<&Base> = entries.tables.iter().filter(has_part).collect();
    if tables.is_empty() {
        tables = entries.tables.iter().collect();
    }
    let look = |base: &Base| match client::load_table_since(lake, &base.namespace, &base.name, base.snapshot) {
        Ok(metadata) => trace(base, &entries.objects, &metadata),
        Err(error @ LakeError::NotFound { .. }) => Verdict::Untraceable(error.to_string()),
        Err(error) => Verdict::Unreachable(error.to_string()),
    };
    tables.into_iter().map(look).reduce(combine).unwrap_or(Verdict::NotCommitted)
}

/// Combines the verdicts for two tables. They can differ if the commit creates a table, or if the catalog has no
/// multi-table commits.
fn combine(one: Verdict, other: Verdict) -> Verdict {
    match (one, other) {
        (one, other) if one == other => one,
        (why @ Verdict::Unreachable(_), _) | (_, why @ Verdict::Unreachable(_)) => why,
        (why @ Verdict::Untraceable(_), _) | (_, why @ Verdict::Untraceable(_)) => why,
        _ => Verdict::Untraceable("the catalog applied it to some of its tables only".to_owned()),
    }
}

/// Looks for the transaction's manifest lists in the table's history.
fn trace(base: &Base, objects: &BTreeSet<String>, metadata: &TableMetadata) -> Verdict {
    let name = format!("\"{}\".\"{}\"", base.namespace, base.name);
    if metadata.snapshots.iter().any(|snapshot| is_ours(&snapshot.manifest_list, objects)) {
        return Verdict::Committed;
    }
    if metadata.table_uuid != base.uuid {
        return Verdict::Untraceable(format!("{name} was dropped and created again"));
    }
    if metadata.has_history_since(base.snapshot) {
        return Verdict::NotCommitted;
    }
    Verdict::Untraceable(format!("the history of {name} does not reach back to the transaction"))
}

/// Manifest lists are compared without their scheme, which catalogs and DuckDB may spell differently.
fn is_ours(manifest_list: &str, objects: &BTreeSet<String>) -> bool {
    let bare =
        |path: &str| path.split_once("://").map_or(path.trim_start_matches("file:"), |(_, rest)| rest).to_owned();
    objects.contains(manifest_list) || objects.iter().any(|object| bare(object) == bare(manifest_list))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::catalog::client::Snapshot;

    fn table(current: Option<i64>, snapshots: &[(i64, Option<i64>)]) -> TableMetadata {
        TableMetadata {
            location: "s3://w/n/t".into(),
            table_uuid: "u".into(),
            current_snapshot_id: current,
            last_sequence_number: 0,
            snapshots: (snapshots.iter())
                .map(|(id, parent)| Snapshot {
                    id: *id,
                    parent: *parent,
                    sequence_number: 0,
                    manifest_list: format!("s3://w/n/t/metadata/snap-{id}-x.avro"),
                    summary: HashMap::new(),
                })
                .collect(),
            properties: HashMap::new(),
            schemas: Box::default(),
            current_schema_id: 0,
            format_version: 2,
        }
    }

    #[test]
    fn a_transaction_is_committed_when_all_its_tables_are() {
        use Verdict::{Committed, NotCommitted, Unreachable, Untraceable};
        assert_eq!(combine(Committed, Committed), Committed);
        assert_eq!(combine(NotCommitted, NotCommitted), NotCommitted);
        for (one, other) in [(Committed, NotCommitted), (NotCommitted, Committed)] {
            assert!(matches!(combine(one, other), Untraceable(_)));
        }
        let gap = || Untraceable("a gap".to_owned());
        assert_eq!(combine(gap(), Committed), gap());
        assert_eq!(combine(gap(), Unreachable(String::new())), Unreachable(String::new()));
    }

    #[test]
    fn only_a_complete_history_proves_absence() {
        let base = |snapshot| Base {
            namespace: "n".into(),
            name: "t".into(),
            uuid: "u".into(),
            location: "s3://w/n/t".into(),
            snapshot,
        };
        let ours = BTreeSet::from(["s3://w/n/t/metadata/snap-9-x.avro".to_owned()]);
        let is = |snapshot, metadata: TableMetadata| trace(&base(snapshot), &ours, &metadata);

        assert_eq!(is(Some(2), table(Some(2), &[(1, None), (2, Some(1))])), Verdict::NotCommitted);
        assert_eq!(is(Some(2), table(Some(3), &[(2, Some(1)), (3, Some(2))])), Verdict::NotCommitted);
        assert_eq!(is(None, table(None, &[])), Verdict::NotCommitted);
        assert_eq!(is(None, table(Some(1), &[(1, None)])), Verdict::NotCommitted);
        assert_eq!(is(Some(2), table(Some(9), &[(2, None), (9, Some(2))])), Verdict::Committed);
        assert_eq!(
            is(Some(2), table(Some(2), &[(2, None), (9, Some(2))])),
            Verdict::Committed,
            "rolled back, but kept"
        );
        assert!(matches!(is(Some(2), table(Some(5), &[(5, Some(4))])), Verdict::Untraceable(_)));
        assert!(matches!(is(Some(2), table(None, &[])), Verdict::Untraceable(_)));
        let other = TableMetadata { table_uuid: "v".into(), ..table(Some(2), &[(2, None)]) };
        assert!(matches!(is(Some(2), other), Verdict::Untraceable(_)));
    }
}
