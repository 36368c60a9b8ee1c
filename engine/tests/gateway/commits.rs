//! How the REST client determines the outcome of a commit whose response is lost or ambiguous.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use coldfront_core::frame::CatalogAuth;
use coldfront_engine::raw::gateway::Gateway;
use coldfront_engine::runtime;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::{TableCommit, TableId};
use serde_json::json;

use crate::support::http::register;
use crate::support::scripted::{Reply, Scripted, answer};

const BEFORE: &str =
    r#"{"metadata":{"table-uuid":"u","location":"l","current-snapshot-id":5,"snapshots":[{"snapshot-id":5}]}}"#;
const AFTER: &str = r#"{"metadata":{"table-uuid":"u","location":"l","current-snapshot-id":77,
    "snapshots":[{"snapshot-id":5},{"snapshot-id":77}]}}"#;
const OVERTAKEN: &str = r#"{"metadata":{"table-uuid":"u","location":"l","current-snapshot-id":6,
    "snapshots":[{"snapshot-id":5},{"snapshot-id":6,"parent-snapshot-id":5}]}}"#;
const CONFLICT: &str = r#"{"error":{"message":"stale","type":"CommitFailedException","code":409}}"#;

fn lost() -> Reply {
    Reply::HangUp
}

fn done() -> Reply {
    Reply::Text(204, String::new())
}

fn conflict() -> Reply {
    Reply::Json(409, CONFLICT)
}

fn failure() -> Reply {
    Reply::Json(500, r#"{"error":{"message":"disk","type":"X","code":500}}"#)
}

/// Adds snapshot 77 on top of snapshot 5.
fn append(table: &str) -> TableCommit {
    TableCommit {
        table: TableId::new("n", table),
        requirements: vec![json!({"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": 5})],
        updates: vec![json!({"action": "add-snapshot", "snapshot": {"snapshot-id": 77, "sequence-number": 3}})],
    }
}

fn creation(table: &str) -> TableCommit {
    let updates = vec![json!({"action": "assign-uuid", "uuid": "u"})];
    TableCommit { requirements: vec![json!({"type": "assert-create"})], updates, ..append(table) }
}

/// Starts a catalog that responds to commits and to loads in the given order. The last response of each list repeats.
fn catalog(responses: &[fn() -> Reply], tables: &[&'static str]) -> Scripted {
    let (responses, tables) = (responses.to_vec(), tables.to_vec());
    let (sent, read) = (AtomicUsize::new(0), AtomicUsize::new(0));
    Scripted::start(move |_, request| match &request.start {
        line if line.contains("/v1/config") => Reply::Json(200, "{}"),
        line if line.starts_with("POST") => responses[sent.fetch_add(1, SeqCst).min(responses.len() - 1)](),
        _ => Reply::Json(200, tables[read.fetch_add(1, SeqCst).min(tables.len() - 1)]),
    })
}

fn sent(catalog: &Scripted) -> usize {
    catalog.lines().iter().filter(|line| line.starts_with("POST")).count()
}

/// Returns the outcome of a commit and the number of times it was sent.
fn commit(changes: &[TableCommit], responses: &[fn() -> Reply], tables: &[&'static str]) -> (&'static str, usize) {
    let (catalog, announced) = (catalog(responses, tables), AtomicUsize::new(0));
    let lake = register(&Gateway::start().unwrap(), &catalog.lake(CatalogAuth::None));
    let on_send = || assert_eq!(announced.fetch_add(1, SeqCst), sent(&catalog));
    let outcome = match runtime::handle().block_on(lake.entry.lake.catalog().commit(changes, &on_send)) {
        Ok(()) => "committed",
        Err(LakeError::Conflict { .. }) => "conflict",
        Err(LakeError::InDoubt { .. }) => "in doubt",
        Err(LakeError::PartlyCommitted { applied: 1, .. }) => "partial",
        Err(_) => "refused",
    };
    assert_eq!(announced.into_inner(), sent(&catalog));
    (outcome, sent(&catalog))
}

#[test]
fn a_commit_that_the_table_shows_has_succeeded() {
    // The conflict arises if a proxy sends the commit twice.
    for response in [lost, failure, conflict] {
        assert_eq!(commit(&[append("t")], &[response], &[AFTER]), ("committed", 1));
    }
    assert_eq!(commit(&[creation("t")], &[lost], &[BEFORE]), ("committed", 1));
}

#[test]
fn a_commit_is_sent_again_while_the_table_is_unchanged() {
    assert_eq!(commit(&[append("t")], &[lost, failure, done], &[BEFORE]), ("committed", 3));
}

#[test]
fn a_refusal_is_not_final_while_an_earlier_attempt_may_be_running() {
    let bad_request = || Reply::Json(400, "{}");
    assert_eq!(commit(&[append("t")], &[lost, conflict, done], &[BEFORE]), ("committed", 3));
    assert_eq!(commit(&[append("t")], &[lost, bad_request], &[BEFORE, AFTER]), ("committed", 2));
    assert_eq!(commit(&[append("t")], &[bad_request], &[BEFORE]), ("refused", 1));
}

#[test]
fn a_commit_that_was_overtaken_is_a_conflict() {
    for response in [lost, conflict] {
        assert_eq!(commit(&[append("t")], &[response], &[OVERTAKEN]), ("conflict", 1));
    }
}

#[test]
fn a_commit_to_a_branch_is_a_conflict() {
    let branched = r#"{"metadata":{"current-snapshot-id":5,"last-sequence-number":3,"snapshots":[{"snapshot-id":5}]}}"#;
    for response in [failure, || Reply::Json(400, "{}")] {
        assert_eq!(commit(&[append("t")], &[response], &[branched]), ("conflict", 1));
    }
}

#[test]
fn a_lagging_replica_does_not_prove_a_conflict() {
    let older = r#"{"metadata":{"current-snapshot-id":4,"snapshots":[{"snapshot-id":4}]}}"#;
    assert_eq!(commit(&[append("t")], &[lost, conflict], &[older, older, AFTER]), ("committed", 3));
}

#[test]
fn a_commit_without_proof_stays_in_doubt() {
    assert_eq!(commit(&[append("t")], &[failure], &[BEFORE]), ("in doubt", 3));
    let gap = r#"{"metadata":{"current-snapshot-id":9,"last-sequence-number":5,
        "snapshots":[{"snapshot-id":9,"sequence-number":5}]}}"#;
    assert_eq!(commit(&[append("t")], &[lost], &[gap]), ("in doubt", 1));
    // Without a requirement, a second copy could be applied too.
    let unguarded = TableCommit { requirements: Vec::new(), ..append("t") };
    assert_eq!(commit(&[unguarded], &[lost], &[BEFORE]), ("in doubt", 1));
}

#[test]
fn all_tables_of_a_commit_are_read_back() {
    let both = [append("t"), append("u")];
    assert_eq!(commit(&both, &[lost], &[AFTER]), ("committed", 1));
    assert_eq!(commit(&both, &[lost], &[BEFORE, OVERTAKEN]), ("conflict", 1));
    for response in [lost, conflict] {
        assert_eq!(commit(&both, &[response], &[AFTER, OVERTAKEN]), ("in doubt", 1));
    }
    assert_eq!(commit(&[creation("t"), append("u")], &[done, conflict], &[OVERTAKEN]), ("partial", 2));
}

#[test]
fn no_commit_fails_because_the_catalog_closes_each_connection() {
    let catalog = catalog(&[|| Reply::LastWords(answer(200, ""))], &[BEFORE]);
    let lake = register(&Gateway::start().unwrap(), &catalog.lake(CatalogAuth::None));
    for _ in 0..20 {
        runtime::handle().block_on(lake.entry.lake.catalog().commit(&[append("t")], &|| ())).unwrap();
    }
    assert_eq!(sent(&catalog), 20);
}
