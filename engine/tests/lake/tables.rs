//! Tests operations on Iceberg tables.

use coldfront_core::frame::{Kind, Scope, Stats, TableStats};
use coldfront_core::write::Written;

use super::world::{client_at, client_with, lake, stage};
use crate::support::engine::Engine;

#[test]
fn several_statements_on_several_tables_commit_together() {
    let engine = Engine::start();
    let mut client = client_with(&engine, "left", "");
    client_with(&engine, "right", "PARTITIONED BY (bucket(3, n))");
    client.exec(Scope::Write, "INSERT INTO \"ice\".\"t\".\"left\" SELECT i, 'row ' || i FROM range(100) r(i)").unwrap();
    let write = stage(&mut client, "right");
    assert_eq!(client.number(Scope::Write, "SELECT count(*) FROM ice.t.left").unwrap(), 100);
    client.input(1, 4, 1000);
    assert_eq!(client.call(Kind::Write, &write).unwrap().json::<Written>().unwrap().inserted, 4000);
    let update = "UPDATE \"ice\".\"t\".\"left\" SET s = 'changed' WHERE n < 10";
    assert_eq!(client.exec(Scope::Write, update).unwrap(), 10);
    let own = "SELECT count(*) FROM \"ice\".\"t\".\"left\" WHERE s = 'changed'";
    assert_eq!(client.number(Scope::Write, own).unwrap(), 10);
    let mut other = client_at(&engine, lake());
    assert_eq!(other.number(Scope::Read(1), own).unwrap(), 0);
    client.commit().unwrap();
    assert_eq!(other.number(Scope::Read(1), own).unwrap(), 0, "a snapshot stays as it is");
    assert_eq!(other.number(Scope::Read(2), own).unwrap(), 10);
    assert_eq!(other.number(Scope::Read(2), "SELECT count(*) FROM \"ice\".\"t\".\"right\"").unwrap(), 4000);
}

#[test]
fn rows_are_changed_by_file_and_position() {
    let engine = Engine::start();
    let mut client = client_with(&engine, "positions", "");
    client.exec(Scope::Write, "INSERT INTO \"ice\".\"t\".\"positions\" SELECT i, 'old' FROM range(1000) r(i)").unwrap();
    client.commit().unwrap();
    let create = "CREATE TEMP TABLE picked AS SELECT filename AS f, file_row_number AS p FROM \"ice\".\"t\".\"positions\" WHERE n % 100 = 7";
    client.exec(Scope::Write, create).unwrap();
    let update = "UPDATE \"ice\".\"t\".\"positions\" AS t SET s = 'new' FROM picked WHERE t.filename = picked.f AND t.file_row_number = picked.p";
    assert_eq!(client.exec(Scope::Write, update).unwrap(), 10);
    client.commit().unwrap();
    let sql = "SELECT count(*) FROM \"ice\".\"t\".\"positions\" WHERE s = 'new' AND n % 100 = 7";
    assert_eq!(client.number(Scope::Read(1), sql).unwrap(), 10);
}

#[test]
fn sizes_follow_the_commits() {
    let engine = Engine::start();
    let mut client = client_with(&engine, "sizes", "");
    let mut size = || {
        let stats = Stats { namespace: "t".into(), table: "sizes".into(), ..Stats::default() };
        let frame = client.call(Kind::Stats, &stats).unwrap();
        let rows = frame.json::<TableStats>().unwrap().rows;
        client.exec(Scope::Write, "INSERT INTO \"ice\".\"t\".\"sizes\" SELECT i, '' FROM range(50) r(i)").unwrap();
        client.commit().unwrap();
        rows
    };
    assert_eq!([size(), size(), size()], [0, 50, 100]);
}

#[test]
fn a_dropped_table_is_gone_with_its_files_if_that_is_asked_for() {
    let engine = Engine::start();
    let mut client = client_with(&engine, "dropped", "");
    client.exec(Scope::Write, "INSERT INTO \"ice\".\"t\".\"dropped\" VALUES (1, 'x')").unwrap();
    client.commit().unwrap();
    client.exec(Scope::Write, "DROP TABLE \"ice_drop_purge\".\"t\".\"dropped\"").unwrap();
    client.commit().unwrap();
    assert!(super::world::objects("dropped").is_empty());
    let failure = client.number(Scope::Read(1), "SELECT count(*) FROM \"ice\".\"t\".\"dropped\"").unwrap_err();
    assert_eq!(failure.sqlstate, "42P01");
}

#[test]
fn a_transaction_may_create_and_fill_or_fill_and_drop_tables() {
    let engine = Engine::start();
    let mut client = client_with(&engine, "there", "");
    let mut run = |statements: &[&str]| {
        for sql in statements {
            client.exec(Scope::Write, sql).unwrap_or_else(|e| panic!("{sql}: {}", e.message));
        }
        client.commit().unwrap_or_else(|e| panic!("{statements:?}: {}", e.message));
    };
    let (create, insert) = ("CREATE TABLE ice.t.made (n BIGINT)", "INSERT INTO ice.t.made VALUES (1)");
    run(&[create, insert]);
    // Rows and a drop with its files, of one table and of two.
    run(&[insert, "DROP TABLE ice_drop_purge.t.made"]);
    run(&["INSERT INTO ice.t.there VALUES (1, 'x')", create]);
    run(&["INSERT INTO ice.t.there VALUES (2, 'y')", "DROP TABLE ice_drop_purge.t.made"]);
    run(&[create, insert]);
    assert_eq!(client.number(Scope::Read(1), "SELECT count(*) FROM ice.t.there").unwrap(), 2);
    assert_eq!(client.number(Scope::Read(1), "SELECT count(*) FROM ice.t.made").unwrap(), 1);
}

#[test]
fn a_transaction_sees_the_head_of_each_table_when_it_first_uses_it() {
    let engine = Engine::start();
    let (mut ours, mut other) = (client_with(&engine, "early", ""), client_with(&engine, "late", ""));
    ours.exec(Scope::Write, "INSERT INTO ice.t.early VALUES (1, 'x')").unwrap();
    other.exec(Scope::Write, "INSERT INTO ice.t.late VALUES (1, 'x'), (2, 'y')").unwrap();
    other.commit().unwrap();
    assert_eq!(ours.exec(Scope::Write, "DELETE FROM ice.t.late WHERE n = 1").unwrap(), 1);
    ours.commit().unwrap();
    assert_eq!(other.number(Scope::Read(1), "SELECT min(n) FROM ice.t.late").unwrap(), 2);
}
