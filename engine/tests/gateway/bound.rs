//! Tests that a table with the expected name but a different UUID is rejected.

use std::time::{Duration, Instant};

use coldfront_core::frame::{CatalogAuth, TableIdentity};
use coldfront_core::ident::TableRef;
use coldfront_engine::catalog::LakeCatalog;
use coldfront_engine::catalog::problem::ProblemKind;
use coldfront_engine::raw::gateway::Gateway;

use crate::support::http::Client;
use crate::support::scripted::{Reply, Scripted};

const TABLE: &str = "/v1/namespaces/n/tables/t";

#[test]
fn another_table_of_the_name_is_refused() {
    let catalog = Scripted::start(|_, _| Reply::Json(200, r#"{"metadata":{"table-uuid":"u","location":"l"}}"#));
    // A state that is kept says nothing of which table is there now.
    let gateway = Gateway::start().unwrap();
    let lake = gateway
        .register(LakeCatalog::open(&catalog.lake(CatalogAuth::None), Duration::from_secs(600)).unwrap())
        .unwrap();
    let load = |uuid: Option<&str>| {
        lake.entry.lake.bind(vec![TableIdentity { table: TableRef::new("n", "t"), uuid: uuid.map(str::to_owned) }]);
        Client::of(&lake).get(TABLE)
    };
    assert_eq!([load(None).status(), load(Some("u")).status()], [200, 200]);
    assert_eq!(catalog.requests().len(), 1);
    let began = Instant::now();
    let refusal = load(Some("v"));
    let expected = format!(
        "the Iceberg catalog at {} has another table \"n\".\"t\" in place of the one that the relation was created for",
        catalog.address
    );
    assert_eq!((refusal.status(), refusal.error()), (502, expected));
    assert_eq!(lake.entry.lake.problem_since(began).unwrap().kind, ProblemKind::OtherTable);
    assert_eq!(catalog.requests().len(), 2, "it is asked anew, since somebody may have made the table anew");
    assert_eq!(load(Some("u")).status(), 200);
}
