//! Tests retries and error reports when the catalog rejects, drops or delays requests.

use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use coldfront_core::frame::CatalogAuth;
use coldfront_engine::catalog::client;
use coldfront_engine::catalog::problem::ProblemKind;
use coldfront_engine::raw::gateway::Gateway;
use coldfront_lake::LakeError;

use crate::support::http::{Client, post, register};
use crate::support::scripted::{Reply, Scripted};

const COMMIT: &str = "/v1/p/transactions/commit";
/// Leaves no trace that could be recognised, so nothing is read back.
const CHANGE: &str = r#"{"table-changes":[{"identifier":{"namespace":["n"],"name":"t"},"requirements":[],"updates":[
    {"action":"set-properties","updates":{"a":"b"}}]}]}"#;

#[test]
fn a_catalog_that_is_down_is_named_and_found_again() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let lake = coldfront_core::frame::Lake {
        warehouse: "lake".to_owned(),
        catalog_uri: format!("http://{address}"),
        ..Default::default()
    };
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &lake);
    let expected = format!("the Iceberg catalog at {address} does not answer: connection refused");
    let before = Instant::now();
    let answer = Client::of(&lake).get("/v1/config?warehouse=lake");
    assert_eq!((answer.status(), answer.error()), (502, expected.clone()));
    assert!(before.elapsed() < Duration::from_secs(5));
    assert_eq!(lake.entry.lake.problem_since(before).unwrap().kind, ProblemKind::Unreachable);
    assert_eq!(client::load_table(&lake.entry.lake, &["n"], "t").unwrap_err().to_string(), expected);
    assert_eq!(post(&lake, COMMIT, CHANGE).unwrap_err().to_string(), expected);

    let _catalog = Scripted::on(TcpListener::bind(address).unwrap(), |_, _| Reply::Json(200, "{}"));
    assert_eq!(Client::of(&lake).get("/v1/config").status(), 200);
}

#[test]
fn a_catalog_that_comes_back_in_time_costs_only_time() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let gateway = Gateway::start().unwrap();
    let lake = coldfront_core::frame::Lake { catalog_uri: format!("http://{address}"), ..Default::default() };
    let lake = register(&gateway, &lake);
    thread::scope(|scope| {
        // Nothing was sent while the connection was refused, so even a commit waits and goes out once.
        let commit = scope.spawn(|| post(&lake, COMMIT, CHANGE));
        thread::sleep(Duration::from_millis(300));
        let catalog = Scripted::on(TcpListener::bind(address).unwrap(), |_, _| Reply::Json(200, "{}"));
        commit.join().unwrap().unwrap();
        assert_eq!(catalog.requests().len(), 1);
    });
}

#[test]
fn a_lost_answer_is_asked_for_again_unless_it_was_a_change() {
    let catalog = Scripted::start(|number, _| if number == 1 { Reply::Json(200, "{}") } else { Reply::HangUp });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert_eq!(Client::of(&lake).get("/v1/namespaces").status(), 200);
    assert_eq!(catalog.requests().len(), 2);

    let error = post(&lake, COMMIT, CHANGE).unwrap_err().to_string();
    assert!(error.contains("the connection was lost"), "{error}");
    assert_eq!(catalog.requests().len(), 3);
}

#[test]
fn passing_trouble_is_waited_out_for_reads_only() {
    let catalog = Scripted::start(|number, request| match (number, request.start.starts_with("GET")) {
        (0 | 1, true) => Reply::Text(503, "busy".to_owned()),
        (_, true) => Reply::Json(200, "{}"),
        (_, false) => Reply::Json(503, r#"{"error":{"message":"busy","type":"X","code":503}}"#),
    });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert_eq!(Client::of(&lake).get("/v1/namespaces").status(), 200);
    assert_eq!(catalog.requests().len(), 3);

    assert!(post(&lake, COMMIT, CHANGE).unwrap_err().to_string().contains("busy"));
    assert_eq!(catalog.requests().len(), 4);
}

#[test]
fn a_page_of_a_proxy_becomes_an_error_that_clients_can_read() {
    let catalog = Scripted::start(|_, _| Reply::Text(500, "<html>oops</html>".to_owned()));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let answer = Client::of(&lake).get("/v1/namespaces");
    assert_eq!(answer.status(), 502);
    assert!(answer.error().contains(&format!("the Iceberg catalog at {} failed with 500", catalog.address)));
}

#[test]
fn the_gateway_forwards_no_change() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, "{}"));
    let lake = register(&Gateway::start().unwrap(), &catalog.lake(CatalogAuth::None));
    assert_eq!(Client::of(&lake).post(COMMIT, CHANGE).status(), 400);
    assert_eq!(Client::of(&lake).send("DELETE", "/v1/namespaces/n/tables/t", "").status(), 400);
    assert!(catalog.requests().is_empty());
}

#[test]
fn an_answer_cut_off_in_the_middle_is_not_taken_for_whole() {
    let half = b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{\"defaults\":";
    let catalog = Scripted::start(|_, _| Reply::LastWords(half.to_vec()));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let error = client::load_table(&lake.entry.lake, &["n"], "t").unwrap_err();
    assert!(matches!(error, LakeError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("the response was truncated"), "{error}");
    assert_eq!(Client::of(&lake).get("/v1/config").status(), 502);
}

#[test]
fn missing_tables_and_warehouses_are_told_apart_from_other_trouble() {
    let catalog = Scripted::start(|_, request| match &request.start {
        line if line.contains("/v1/config") => Reply::Json(200, "{}"),
        line if line.contains("/tables/") => Reply::Json(404, r#"{"error":{"message":"gone","type":"X","code":404}}"#),
        _ => Reply::Json(404, r#"{"error":{"message":"no bucket","type":"X","code":404}}"#),
    });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let at = catalog.address;
    let error = client::load_table(&lake.entry.lake, &["n"], "t").unwrap_err();
    assert_eq!(error.to_string(), format!(r#"the Iceberg catalog at {at} has no table "n"."t": gone (404 X)"#));
    let before = Instant::now();
    let error = client::check_warehouse(&lake.entry.lake).unwrap_err();
    assert_eq!(error.to_string(), format!(r#"the Iceberg catalog at {at} has no warehouse "lake": no bucket (404 X)"#));
    assert_eq!(lake.entry.lake.problem_since(before).unwrap().kind, ProblemKind::NoWarehouse);
}
