//! Rewrites table metadata so that DuckDB always reads the table's head, its current snapshot.
//!
//! DuckDB reads a table as of the start of its transaction, by its own clock. It picks the newest snapshot up to that
//! time, and an older metadata file from the log if the table has changed since. If another writer committed after the
//! start, or has a fast clock, reads would be stale and writes would fail with 409. The gateway therefore gives the
//! snapshots the timestamps 1, 2, 3 and so on, with the head last. It removes the logs, and the totals of all snapshots
//! but the head. A transaction still sees one state of each table, as of its first use.
//!
//! `AT (VERSION => …)` reads an old snapshot with the current columns, because it serves a PostgreSQL snapshot, which
//! also sees old heap rows with the current columns. `AT (TIMESTAMP => …)` would always read the head. Snapshots that
//! DuckDB commits still carry the real time.

use std::collections::{BTreeMap, HashSet};

use coldfront_lake::metadata::defaults::PROPERTY_PREFIX;
use coldfront_lake::metadata::hidden;
use serde::Serialize;
use serde_json::{Value, value::RawValue};

use super::rewrite::Rewrite;
use super::schema_ids::{self, Schema};
use super::specs;
use crate::raw::gateway::defaults;

/// The maximum number of snapshots shown to DuckDB, which parses all of them when a transaction first uses the table.
const SNAPSHOTS_MAX: usize = 1000;

pub const REWRITE: Rewrite = Rewrite { what: "table", max_bytes: 256 * 1024 * 1024, change: rewrite_history };

/// A JSON object whose values are preserved verbatim.
pub type Object<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Serialize)]
struct TableResponse<'a> {
    metadata: Metadata<'a>,
    #[serde(flatten)]
    rest: Object<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Metadata<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    schemas: Option<Vec<Schema<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_specs: Option<Vec<Value>>,
    snapshots: Vec<Snapshot<'a>>,
    snapshot_log: [(); 0],
    metadata_log: [(); 0],
    last_updated_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    refs: Option<Object<'a>>,
    properties: BTreeMap<String, Value>,
    #[serde(flatten)]
    rest: Object<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot<'a> {
    snapshot_id: i64,
    timestamp_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<Object<'a>>,
    #[serde(flatten)]
    rest: Object<'a>,
}

/// Rewrites the history in a response. Returns `None` if it contains no table metadata.
fn rewrite_history(response: &[u8]) -> Option<Vec<u8>> {
    let mut response: Object = serde_json::from_slice(response).ok()?;
    // DuckDB does no object I/O of its own, so it must not see storage credentials.
    response.retain(|key, _| key != "config" && key != "storage-credentials" && key != "remote-signing-config");
    let metadata: Object = serde_json::from_str(response.remove("metadata")?.get()).ok()?;
    let with_defaults = schemas_with_defaults(&metadata);
    let mut metadata = metadata;
    metadata.extend(with_defaults.as_deref().map(|schemas| ("schemas".to_owned(), schemas)));
    let snapshots = match parsed::<Option<i64>>(&metadata, "current-snapshot-id")? {
        // DuckDB would treat any listed snapshot as the head. Older writers use -1 for "none".
        None | Some(-1) => Vec::new(),
        Some(head) => in_order(&metadata, head)?,
    };
    // DuckDB decodes a manifest list by the version of the table, and fails on one from before an upgrade. Only snapshots
    // of format version 1 have the sequence number 0.
    let is_upgraded =
        number(&metadata, "format-version") > Some(1) && number(&metadata, "last-sequence-number") == Some(0);
    if is_upgraded && !snapshots.is_empty() {
        metadata.insert("format-version".into(), serde_json::from_str("1").ok()?);
    }
    let metadata = Metadata {
        refs: match metadata.contains_key("refs") {
            true => Some(refs_to(&snapshots, &metadata)?),
            false => None,
        },
        schemas: match metadata.contains_key("schemas") {
            true => Some(schema_ids::shown(&metadata)?),
            false => None,
        },
        partition_specs: match metadata.contains_key("partition-specs") {
            true => Some(specs::shown(&metadata)?),
            false => None,
        },
        properties: parsed(&metadata, "properties")?,
        snapshots,
        snapshot_log: [],
        metadata_log: [],
        last_updated_ms: 1,
        rest: {
            for replaced in [
                "schemas",
                "partition-specs",
                "snapshots",
                "snapshot-log",
                "metadata-log",
                "last-updated-ms",
                "refs",
                "properties",
            ] {
                metadata.remove(replaced);
            }
            metadata
        },
    };
    serde_json::to_vec(&TableResponse { metadata, rest: response }).ok()
}

fn schemas_with_defaults(metadata: &Object<'_>) -> Option<Box<RawValue>> {
    metadata
        .get("properties")
        .filter(|it| it.get().contains(PROPERTY_PREFIX) || it.get().contains(hidden::PROPERTY))?;
    let mut schemas = parsed(metadata, "schemas")?;
    defaults::show(&parsed(metadata, "properties")?, number(metadata, "current-schema-id"), &mut schemas);
    serde_json::value::to_raw_value(&schemas).ok()
}

/// Returns the newest snapshots, oldest first and the head last, with their positions as timestamps.
fn in_order<'a>(metadata: &Object<'a>, head: i64) -> Option<Vec<Snapshot<'a>>> {
    let snapshots: Vec<Object> = parsed(metadata, "snapshots")?;
    let mut snapshots: Vec<_> = snapshots.into_iter().map(Snapshot::read).collect::<Option<_>>()?;
    snapshots.sort_by_cached_key(|s| {
        (s.snapshot_id == head, number(&s.rest, "sequence-number").unwrap_or(0), s.timestamp_ms)
    });
    snapshots.drain(..snapshots.len().saturating_sub(SNAPSHOTS_MAX));
    let columns = metadata.get("current-schema-id").copied();
    for (position, snapshot) in (1..).zip(&mut snapshots) {
        snapshot.timestamp_ms = position;
        if let Some(columns) = columns {
            snapshot.rest.insert("schema-id".into(), columns);
        }
        // Summaries take half of DuckDB's time on a long history, and it uses only the head's totals.
        if let Some(summary) = snapshot.summary.as_mut().filter(|_| snapshot.snapshot_id != head) {
            summary.retain(|name, _| name == "operation");
        }
    }
    Some(snapshots)
}

impl<'a> Snapshot<'a> {
    fn read(mut rest: Object<'a>) -> Option<Self> {
        let (snapshot_id, timestamp_ms) = (number(&rest, "snapshot-id")?, number(&rest, "timestamp-ms")?);
        let summary = parsed(&rest, "summary")?;
        for read in ["snapshot-id", "timestamp-ms", "summary"] {
            rest.remove(read);
        }
        Some(Self { snapshot_id, timestamp_ms, summary, rest })
    }
}

/// Branches and tags, without those whose snapshot is not shown.
fn refs_to<'a>(snapshots: &[Snapshot], metadata: &Object<'a>) -> Option<Object<'a>> {
    let shown: HashSet<i64> = snapshots.iter().map(|s| s.snapshot_id).collect();
    let mut refs: Object = parsed(metadata, "refs")?;
    refs.retain(|_, reference| {
        let reference: Option<Object> = serde_json::from_str(reference.get()).ok();
        reference.and_then(|r| number(&r, "snapshot-id")).is_some_and(|id| shown.contains(&id))
    });
    Some(refs)
}

/// Parses a member of an object. Returns the default if it is missing or null, and `None` if it has the wrong type.
pub fn parsed<'a, T: serde::Deserialize<'a> + Default>(object: &Object<'a>, name: &str) -> Option<T> {
    match object.get(name) {
        Some(part) => serde_json::from_str::<Option<T>>(part.get()).ok().map(Option::unwrap_or_default),
        None => Some(T::default()),
    }
}

pub fn number(object: &Object, name: &str) -> Option<i64> {
    parsed(object, name)?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn changed(response: &Value) -> Value {
        serde_json::from_slice(&rewrite_history(response.to_string().as_bytes()).unwrap()).unwrap()
    }

    fn snapshot(id: i64, sequence: i64, timestamp: i64) -> Value {
        let summary = json!({"operation": "append", "total-records": "9"});
        json!({"snapshot-id": id, "sequence-number": sequence, "timestamp-ms": timestamp, "summary": summary,
            "manifest-list": format!("m{id}")})
    }

    /// The rewritten form of a snapshot other than the head.
    fn past(id: i64, sequence: i64, timestamp: i64) -> Value {
        let mut snapshot = snapshot(id, sequence, timestamp);
        snapshot["summary"] = json!({"operation": "append"});
        snapshot
    }

    /// Ids and timestamps.
    fn shown(response: &Value) -> Vec<(i64, i64)> {
        let snapshots = response["metadata"]["snapshots"].as_array().unwrap();
        snapshots.iter().map(|s| (s["snapshot-id"].as_i64().unwrap(), s["timestamp-ms"].as_i64().unwrap())).collect()
    }

    #[test]
    fn the_head_is_the_last_of_the_snapshots_and_long_ago() {
        let response = changed(&json!({
            "metadata-location": "s3://l/t/v3.json",
            "metadata": {
                "current-snapshot-id": 8, "last-sequence-number": 3, "last-updated-ms": 1_900_000_000_000i64,
                "snapshots": [snapshot(9, 2, 1_900_000_000_000), snapshot(-7, 1, 5), snapshot(8, 3, 4)],
                "snapshot-log": [{"snapshot-id": 8, "timestamp-ms": 4}],
                "metadata-log": [{"metadata-file": "f", "timestamp-ms": 3}],
                "refs": {"main": {"snapshot-id": 8, "type": "branch"}, "old": {"snapshot-id": -7, "type": "tag"}}},
            "config": {"a": "b"}}));
        let expected = json!({
            "metadata-location": "s3://l/t/v3.json",
            "metadata": {
                "current-snapshot-id": 8, "last-sequence-number": 3, "last-updated-ms": 1,
                "snapshots": [past(-7, 1, 1), past(9, 2, 2), snapshot(8, 3, 3)],
                "snapshot-log": [], "metadata-log": [], "properties": {},
                "refs": {"main": {"snapshot-id": 8, "type": "branch"}, "old": {"snapshot-id": -7, "type": "tag"}}}});
        assert_eq!(response, expected);
    }

    #[test]
    fn all_snapshots_have_the_columns_of_today() {
        let mut old = snapshot(1, 1, 1);
        old["schema-id"] = json!(0);
        let metadata = json!({"current-snapshot-id": 2, "current-schema-id": 3, "snapshots": [old, snapshot(2, 2, 2)]});
        let response = changed(&json!({"metadata": metadata}));
        let shown: Vec<_> = (0..2).map(|n| response["metadata"]["snapshots"][n]["schema-id"].clone()).collect();
        assert_eq!(shown, [3, 3]);
    }

    #[test]
    fn only_the_current_schema_has_its_id() {
        let schemas = json!([{"schema-id": 0, "fields": []}, {"schema-id": 3, "fields": [1]}]);
        let shown = |metadata: Value| changed(&json!({"metadata": metadata}))["metadata"]["schemas"].clone();
        let expected = json!([{"schema-id": 16_777_216, "fields": []}, {"schema-id": 3, "fields": [1]}]);
        assert_eq!(shown(json!({"current-schema-id": 3, "schemas": schemas})), expected);
        assert_eq!(shown(json!({"schemas": schemas})), schemas);
        assert_eq!(shown(json!({"current-schema-id": 1})), json!(null));
    }

    #[test]
    fn a_head_that_is_not_the_newest_snapshot_still_comes_last() {
        let snapshots = [snapshot(1, 1, 10), snapshot(2, 2, 20), snapshot(3, 3, 30)];
        let response = changed(&json!({"metadata": {"current-snapshot-id": 2, "snapshots": snapshots}}));
        assert_eq!(shown(&response), [(1, 1), (3, 2), (2, 3)]);
    }

    #[test]
    fn snapshots_without_sequence_numbers_go_by_their_time() {
        let snapshots = [json!({"snapshot-id": 1, "timestamp-ms": 20}), json!({"snapshot-id": 2, "timestamp-ms": 10})];
        let response = changed(&json!({"metadata": {"current-snapshot-id": 1, "snapshots": snapshots}}));
        assert_eq!(shown(&response), [(2, 1), (1, 2)]);
    }

    #[test]
    fn of_a_long_history_the_newest_part_is_shown() {
        let snapshots: Vec<Value> = (1..=1500).map(|n| snapshot(n, n, n)).collect();
        let refs = json!({"main": {"snapshot-id": 7}, "tag": {"snapshot-id": 8}, "new": {"snapshot-id": 1400}});
        let response = changed(&json!({"metadata": {"current-snapshot-id": 7, "snapshots": snapshots, "refs": refs}}));
        let shown = shown(&response);
        assert_eq!((shown.len(), shown[0], shown[998], shown[999]), (1000, (502, 1), (1500, 999), (7, 1000)));
        assert_eq!(response["metadata"]["refs"], json!({"main": {"snapshot-id": 7}, "new": {"snapshot-id": 1400}}));
    }

    #[test]
    fn a_table_without_a_head_has_no_snapshots() {
        for head in [json!(null), json!(-1)] {
            let metadata = json!({"current-snapshot-id": head, "last-updated-ms": 9, "snapshots": [snapshot(1, 1, 1)]});
            let response = changed(&json!({"metadata": metadata}));
            assert_eq!((shown(&response), &response["metadata"]["last-updated-ms"]), (vec![], &json!(1)));
        }
        assert_eq!(shown(&changed(&json!({"metadata": {"snapshots": null, "refs": null}}))), []);
    }

    #[test]
    fn numbers_and_texts_pass_to_the_digit() {
        let default = r#"{"a":0.10000000000000000555,"b":123456789012345678901234567890,"c":"\u00fc\/"}"#;
        let text = format!(
            r#"{{"metadata":{{"schemas":[{{"schema-id":0,"fields":{default}}}],"current-snapshot-id":null}}}}"#
        );
        let changed = String::from_utf8(rewrite_history(text.as_bytes()).unwrap()).unwrap();
        assert!(changed.contains(default), "{changed}");
    }

    #[test]
    fn what_is_no_table_stays_as_it_is() {
        let strange = [
            r#"{"metadata":7}"#,
            r#"{"metadata":{"current-snapshot-id":1,"snapshots":7}}"#,
            r#"{"metadata":{"current-snapshot-id":"1","snapshots":[]}}"#,
        ];
        for body in ["", "{", "[]", "{}"].into_iter().chain(strange) {
            assert_eq!(rewrite_history(body.as_bytes()), None, "{body}");
        }
    }
}
