//! Tests how the gateway forwards and rewrites requests and responses.

use std::time::Duration;

use coldfront_core::frame::{CatalogAuth, Lake};
use coldfront_engine::catalog::{LakeCatalog, OpenError, client};
use coldfront_engine::raw::gateway::Gateway;

use crate::support::http::{self, Client, drop_table, register};
use crate::support::scripted::{Reply, Scripted};

#[test]
fn paths_queries_headers_and_bodies_pass_byte_for_byte() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, r#"{"defaults":{}}"#));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::Bearer { token: "upstream-token".into() }));
    let path = "/v1/p/namespaces/a%1Fb%2fc/tables/%C3%9C%22'..%2e?pageToken=&x=%20+y";
    let headers = "X-Iceberg-Access-Delegation: vended-credentials\r\nTE: trailers\r\n";
    let answer = http::read(&mut Client::of(&lake).open("GET", path, headers, b"\x00\xff")).unwrap();
    assert_eq!((answer.status(), answer.text().as_str()), (200, r#"{"defaults":{}}"#));

    let request = &catalog.requests()[0];
    assert_eq!(request.start, format!("GET {path} HTTP/1.1"));
    assert_eq!(request.body, b"\x00\xff");
    assert_eq!(request.header("authorization"), Some("Bearer upstream-token"));
    assert_eq!(request.header("x-iceberg-access-delegation"), Some("vended-credentials"));
    assert_eq!(request.header("te"), None);
    assert_eq!(request.header("host"), Some(catalog.address.to_string().as_str()));
}

#[test]
fn the_base_path_of_the_catalog_comes_first() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, "{}"));
    let gateway = Gateway::start().unwrap();
    let mut lake = catalog.lake(CatalogAuth::None);
    lake.catalog_uri.push_str("/api/catalog/");
    let lake = register(&gateway, &lake);
    Client::of(&lake).get("/v1/config?warehouse=x");
    assert_eq!(catalog.lines(), ["GET /api/catalog/v1/config?warehouse=lake"]);
    assert_eq!(catalog.requests()[0].header("authorization"), None);
}

#[test]
fn nobody_gets_in_without_the_token_of_the_lake() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, "{}"));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let other = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert_ne!(lake.entry.token, other.entry.token);
    for token in ["", "x", &other.entry.token, &lake.entry.token[1..]] {
        assert_eq!(Client::of(&lake).with_token(token).get("/v1/config").status(), 401, "{token:?}");
    }
    let client = Client::of(&lake);
    assert_eq!(client.get("/v1/config").status(), 200);
    assert_eq!(client.get("/v2/config").status(), 404);
    assert_eq!(client.post("/v1/oauth/tokens", "grant_type=client_credentials").status(), 404);
    drop(lake);
    assert_eq!(client.get("/v1/config").status(), 401);
    assert_eq!(catalog.lines(), ["GET /v1/config"]);
}

#[test]
fn a_lake_without_a_usable_catalog_address_is_refused() {
    let open =
        |uri: &str| LakeCatalog::open(&Lake { catalog_uri: uri.to_owned(), ..Lake::default() }, Duration::ZERO).err();
    assert!(matches!(open(" "), Some(OpenError::NoCatalog)));
    assert!(matches!(open("s3://x"), Some(OpenError::CatalogUri(_))));
}

#[test]
fn a_configuration_that_leads_past_the_gateway_is_corrected() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, r#"{"overrides":{"uri":"http://else.where","prefix":"p"}}"#));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    assert_eq!(Client::of(&lake).get("/v1/config").text(), r#"{"overrides":{"prefix":"p"}}"#);
}

#[test]
fn a_table_is_shown_with_its_head_long_ago_and_last() {
    let table = r#"{"metadata":{"table-uuid":"u","last-updated-ms":9,"current-snapshot-id":5,"metadata-log":[7],
        "snapshots":[{"snapshot-id":5,"sequence-number":2,"timestamp-ms":8},{"snapshot-id":6,"timestamp-ms":9}]}}"#;
    let catalog = Scripted::start(move |_, _| Reply::Json(200, table));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let path = "/v1/p/namespaces/n/tables/t?snapshots=all";
    let mut answer = Client::of(&lake).open("GET", path, "Accept-Encoding: gzip\r\n", b"");
    let shown: serde_json::Value = serde_json::from_slice(&http::read(&mut answer).unwrap().body).unwrap();
    let expected = serde_json::json!({"metadata": {
        "table-uuid": "u", "last-updated-ms": 1, "current-snapshot-id": 5, "metadata-log": [], "snapshot-log": [],
        "snapshots": [{"snapshot-id": 6, "timestamp-ms": 1},
            {"snapshot-id": 5, "sequence-number": 2, "timestamp-ms": 2}],
        "properties": {}}});
    assert_eq!(shown, expected);
    assert_eq!(catalog.requests()[0].header("accept-encoding"), None);
    assert_eq!(catalog.lines(), [format!("GET {path}")]);

    // Created tables too. What a commit answers, DuckDB does not read.
}

#[test]
fn a_redirection_is_an_error_and_not_followed() {
    let moved = b"HTTP/1.1 308 Moved\r\nLocation: https://new.place/v1/config?code=1\r\nContent-Length: 0\r\n\r\n";
    let catalog = Scripted::start(|_, _| Reply::Pieces(vec![(Duration::ZERO, moved.to_vec())]));
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let answer = Client::of(&lake).get("/v1/config");
    assert_eq!((answer.status(), answer.header("location")), (502, None));
    assert!(answer.error().contains("redirects to https://new.place/v1/config: "), "{}", answer.error());
}

#[test]
fn a_head_request_keeps_its_length_and_has_no_body() {
    let catalog = Scripted::start(|_, _| {
        Reply::Pieces(vec![(Duration::ZERO, b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n".to_vec())])
    });
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(CatalogAuth::None));
    let answer = Client::of(&lake).send("HEAD", "/v1/namespaces/a", "");
    assert_eq!((answer.status(), answer.header("content-length")), (200, Some("7")));
}

#[test]
fn the_typed_client_encodes_names_and_honours_the_prefix() {
    let metadata = r#"{"metadata":{"table-uuid":"u","location":"s3://l/t","current-snapshot-id":5,
        "snapshots":[{"snapshot-id":5,"manifest-list":"m","summary":{"total-records":"9"}}]}}"#;
    let catalog = Scripted::start(move |_, request| match request.start.contains("/v1/config") {
        true => Reply::Json(200, r#"{"defaults":{"prefix":"no"},"overrides":{"prefix":"a/b"}}"#),
        false if request.start.starts_with("DELETE") => Reply::Text(204, String::new()),
        false => Reply::Json(200, metadata),
    });
    let gateway = Gateway::start().unwrap();
    let mut lake = catalog.lake(CatalogAuth::None);
    lake.warehouse = "s3://w h".to_owned();
    let lake = register(&gateway, &lake);
    let table = client::load_table(&lake.entry.lake, &["n.1.ü"], r#"t/ "x'"#).unwrap();
    assert_eq!(table.current_snapshot().unwrap().summary["total-records"], "9");
    drop_table(&lake, true).unwrap();
    assert_eq!(
        catalog.lines(),
        [
            "GET /v1/config?warehouse=s3%3A%2F%2Fw%20h",
            "GET /v1/a/b/namespaces/n%1F1%1F%C3%BC/tables/t%2F%20%22x%27",
            "DELETE /v1/a/b/namespaces/n/tables/t?purgeRequested=true",
        ]
    );
}
