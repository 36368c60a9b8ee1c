//! The gateway in front of a real catalog.

use coldfront_engine::catalog::client;
use coldfront_engine::raw::gateway::{Gateway, Registration};
use coldfront_lake::LakeError;
use serde_json::json;

use crate::support::http;
use crate::support::http::{drop_table, register};
use crate::support::seaweed::{SECRET, SeaweedFs, WAREHOUSE};

fn create_table(lake: &Registration) {
    for _ in 0..2 {
        client::create_namespace(&lake.entry.lake, "n").unwrap();
    }
    let table = json!({"name": "t", "schema": {"type": "struct", "schema-id": 0, "fields":
        [{"id": 1, "name": "a", "required": false, "type": "long"}]}});
    http::post(lake, "/v1/lake/namespaces/n/tables", &table.to_string()).unwrap();
}

fn commit(uuid: &str, value: &str) -> String {
    json!({"identifier": {"namespace": ["n"], "name": "t"},
        "requirements": [{"type": "assert-table-uuid", "uuid": uuid}],
        "updates": [{"action": "set-properties", "updates": {"colour": value}}]})
    .to_string()
}

#[test]
fn a_table_lives_and_dies_behind_the_gateway() {
    let catalog = SeaweedFs::start();
    let gateway = Gateway::start().unwrap();
    let lake = register(&gateway, &catalog.lake(SECRET, WAREHOUSE));
    client::check_warehouse(&lake.entry.lake).unwrap();
    create_table(&lake);
    let table = client::load_table(&lake.entry.lake, &["n"], "t").unwrap();
    assert_eq!((table.current_snapshot_id, table.snapshots.len()), (None, 0));

    http::commit(&lake, &commit(&table.table_uuid, "red")).unwrap();
    assert_eq!(client::load_table(&lake.entry.lake, &["n"], "t").unwrap().properties["colour"], "red");

    assert!(http::commit(&lake, &commit("00000000-0000-0000-0000-000000000000", "blue")).unwrap_err().is_refusal());

    drop_table(&lake, true).unwrap();
    let error = client::load_table(&lake.entry.lake, &["n"], "t").unwrap_err();
    assert!(matches!(error, LakeError::NotFound { .. }), "{error}");

    let at = format!("the Iceberg catalog at 127.0.0.1:{}", catalog.catalog_port);
    let stranger = register(&gateway, &catalog.lake("wrong-secret", WAREHOUSE));
    let error = client::check_warehouse(&stranger.entry.lake).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{at} rejected the credentials")), "{error}");
    let nowhere = register(&gateway, &catalog.lake(SECRET, "nosuch"));
    let error = client::check_warehouse(&nowhere.entry.lake).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{at} has no warehouse \"nosuch\"")), "{error}");
}
