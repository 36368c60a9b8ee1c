//! A catalog that commits one table at a time.

use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

use coldfront_core::frame::{CatalogAuth, Scope};

use super::world::{client_at, client_with, lake, ports};
use crate::support::engine::Engine;
use crate::support::http::{self, Message};
use crate::support::scripted::{Reply, Scripted};

/// What the catalog says that it has.
const ENDPOINTS: &[&str] = &[
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "POST /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

/// Carries a request to the catalog behind.
fn pass_on(request: &Message) -> Message {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, ports().0)).unwrap();
    let headers = request.headers.iter().filter(|(name, _)| name != "connection");
    let headers: String = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    write!(stream, "{}\r\n{headers}Connection: close\r\n\r\n", request.start).unwrap();
    stream.write_all(&request.body).unwrap();
    http::read(&mut BufReader::new(stream)).expect("an answer")
}

#[test]
fn two_tables_are_published_in_turn() {
    let catalog = Scripted::start(|_, request| {
        let answer = pass_on(request);
        let mut body = answer.text();
        if request.start.contains("/v1/config") {
            let mut config: serde_json::Value = serde_json::from_str(&body).unwrap();
            config["endpoints"] = ENDPOINTS.into();
            body = config.to_string();
        }
        Reply::Text(answer.status(), body)
    });
    let engine = Engine::start();
    for name in ["one", "other"] {
        client_with(&engine, name, "");
    }
    let mut lake = lake();
    lake.catalog_uri = catalog.lake(CatalogAuth::None).catalog_uri;
    let mut client = client_at(&engine, lake);
    let insert = |name: &str| format!("INSERT INTO \"ice\".\"t\".\"{name}\" VALUES (1, 'x')");
    client.exec(Scope::Write, &insert("one")).unwrap();
    client.exec(Scope::Write, &insert("one")).unwrap();
    client.exec(Scope::Write, &insert("other")).unwrap();
    client.commit().unwrap();
    for (name, rows) in [("one", 2), ("other", 1)] {
        let sql = format!("SELECT count(*) FROM \"ice\".\"t\".\"{name}\"");
        assert_eq!(client.number(Scope::Read(1), &sql).unwrap(), rows, "{name}");
    }
    assert!(!catalog.lines().iter().any(|line| line.ends_with("/transactions/commit")));
}
