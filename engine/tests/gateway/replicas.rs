//! A catalog whose read replicas lag behind its commits.

use std::sync::atomic::{AtomicUsize, Ordering};

use coldfront_core::frame::CatalogAuth;
use coldfront_engine::catalog::client;
use coldfront_engine::raw::gateway::Gateway;

use crate::support::http::{Client, Message, commit, drop_table, register};
use crate::support::scripted::{Reply, Scripted};

const TABLE: &str = "/v1/namespaces/n/tables/t";
const APPEND: &str = r#"{
    "requirements":[{"type":"assert-ref-snapshot-id","ref":"main","snapshot-id":5}],
    "updates":[{"action":"add-snapshot","snapshot":{"snapshot-id":77,"sequence-number":3}}]}"#;
const BEFORE: &str = r#"{"metadata":{"table-uuid":"u","location":"l","current-snapshot-id":5,
    "last-sequence-number":2,"snapshots":[{"snapshot-id":5}]}}"#;
const AFTER: &str = r#"{"metadata":{"table-uuid":"u","location":"l","current-snapshot-id":77,
    "last-sequence-number":3,"snapshots":[{"snapshot-id":5},{"snapshot-id":77}]}}"#;

/// Applies every commit, and shows `before` as often as `lag` says before it shows it.
fn catalog(before: Reply, lag: usize) -> Scripted {
    let (before, read) = (move || before.clone(), AtomicUsize::new(0));
    Scripted::start(move |_, request: &Message| match &request.start {
        line if line.contains("/v1/config") => Reply::Json(200, "{}"),
        line if line.starts_with("POST") => Reply::Text(204, String::new()),
        _ if read.fetch_add(1, Ordering::SeqCst) < lag => before(),
        _ => Reply::Json(200, AFTER),
    })
}

#[test]
fn a_table_is_asked_for_again_until_it_shows_the_last_commit() {
    let catalog = catalog(Reply::Json(200, BEFORE), 4);
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert!(Client::of(&lake).get(TABLE).text().contains(r#""current-snapshot-id":5"#), "nothing is known yet");
    commit(&lake, APPEND).unwrap();
    assert!(Client::of(&lake).get(TABLE).text().contains(r#""current-snapshot-id":77"#));
    assert_eq!(client::load_table(&lake.entry.lake, &["n"], "t").unwrap().current_snapshot_id, Some(77));
}

#[test]
fn the_engine_itself_waits_for_the_last_commit_too() {
    let catalog = catalog(Reply::Json(200, BEFORE), 3);
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    commit(&lake, APPEND).unwrap();
    assert_eq!(client::load_table(&lake.entry.lake, &["n"], "t").unwrap().current_snapshot_id, Some(77));
}

#[test]
fn a_table_that_was_just_created_is_waited_for() {
    const CREATE: &str =
        r#"{"requirements":[{"type":"assert-create"}],"updates":[{"action":"assign-uuid","uuid":"u"}]}"#;
    let catalog = catalog(Reply::Json(404, r#"{"error":{"message":"gone","type":"X","code":404}}"#), 3);
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    commit(&lake, CREATE).unwrap();
    assert_eq!(Client::of(&lake).get(TABLE).status(), 200);
}

#[test]
fn a_dropped_table_is_not_waited_for() {
    let catalog = catalog(Reply::Json(200, BEFORE), usize::MAX);
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    commit(&lake, APPEND).unwrap();
    drop_table(&lake, false).unwrap();
    assert_eq!(
        client::load_table(&lake.entry.lake, &["n"], "t").unwrap().current_snapshot_id,
        Some(5),
        "another of that name"
    );
}
