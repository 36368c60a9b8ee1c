//! Lookups in tables of a REST catalog, whose files and deletes DuckDB has written through another engine.

use std::sync::Arc;

use coldfront_core::frame::Scope;
use coldfront_core::ident::TableRef;
use coldfront_core::index::requests::Build;
use coldfront_core::index::seek::Seek;
use coldfront_core::types::ColumnType;

use super::world::{client_at, client_with, lake};
use crate::index::table::{Table, column, points};
use crate::support::engine::Engine;

#[test]
fn a_lookup_is_as_fresh_as_a_scan() {
    let other = Engine::start();
    for (name, arguments, stale_rows) in [("seek_fresh", &[][..], 2), ("seek_cached", &["--single-node"], 3)] {
        let mut writer = client_with(&other, name, "PARTITIONED BY (bucket(2, n))");
        let mut run = |sql: String| writer.exec(Scope::Write, &sql).and_then(|_| writer.commit()).unwrap();
        run(format!("INSERT INTO ice.t.{name} SELECT i, 'row ' || i FROM range(100) r(i)"));
        let engine = Engine::with(Arc::new(tempfile::tempdir().unwrap()), arguments);
        let columns = vec![column("n", ColumnType::Int8), column("s", ColumnType::Text)];
        let mut table = Table::open(client_at(&engine, lake()), engine, TableRef::new("t", name), columns);
        let snapshot = table.check(&points(0..3), "WHERE n < 3").snapshot;
        assert_eq!(table.cover(Build::Prewarm).cached_rows, 100);
        table.check(&points(0..3), "WHERE n < 3");
        run(format!("DELETE FROM ice.t.{name} WHERE n = 1"));
        assert_eq!(table.check(&points(0..3), "WHERE n < 3").rows.len(), stale_rows);
        assert_eq!(table.check(&Seek { refresh_heads: true, ..points(0..3) }, "WHERE n < 3").rows.len(), 2);
        table.check(&points(0..3), "WHERE n < 3");
        table.delete("n = 2");
        table.client.commit().unwrap();
        assert_eq!(table.check(&points(0..3), "WHERE n < 3").rows.len(), 1);
        assert_eq!(table.seek(&Seek { snapshot, ..points(0..3) }).unwrap().1.len(), 3);
    }
}
