//! Tests retries against a catalog that throttles requests.

use coldfront_core::frame::CatalogAuth;
use coldfront_engine::raw::gateway::Gateway;

use crate::support::http::{Client, post, register};
use crate::support::scripted::{Reply, Scripted};

const COMMIT: &str = "/v1/transactions/commit";
const CHANGE: &str = r#"{"table-changes":[{"identifier":{"namespace":["n"],"name":"t"},"requirements":[],"updates":[
    {"action":"set-properties","updates":{"a":"b"}}]}]}"#;
const LATER: &str = r#"{"error":{"message":"slow down","type":"X","code":429}}"#;

#[test]
fn a_throttled_request_is_sent_again_whatever_it_is() {
    let catalog = Scripted::start(|number, _| match number % 3 {
        2 => Reply::Json(200, "{}"),
        _ => Reply::Json(429, LATER),
    });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert_eq!(Client::of(&lake).get("/v1/namespaces").status(), 200);
    post(&lake, COMMIT, CHANGE).unwrap();
    assert_eq!(catalog.requests().len(), 6);
}

#[test]
fn the_catalog_says_when_to_come_back() {
    let wait = |seconds: u64| {
        let head = format!("HTTP/1.1 429 Later\r\nRetry-After: {seconds}\r\nContent-Length: 0\r\n\r\n");
        Reply::LastWords(head.into_bytes())
    };
    let catalog = Scripted::start(move |number, _| match number {
        0 => wait(1),
        1 => Reply::Json(200, "{}"),
        _ => wait(3600),
    });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let began = std::time::Instant::now();
    assert_eq!(Client::of(&lake).get("/v1/namespaces").status(), 200);
    assert!(began.elapsed().as_secs() >= 1, "it was asked too early");
    // An hour is too long for whoever waits; DuckDB would repeat a 429 at once.
    let answer = Client::of(&lake).get("/v1/namespaces");
    assert_eq!((answer.status(), answer.header("x-coldfront-upstream-status")), (502, Some("429")));
    assert_eq!(catalog.requests().len(), 3);
}
