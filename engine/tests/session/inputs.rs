//! Tests spooled inputs.

use coldfront_core::frame::Scope;

use crate::support::engine::Engine;

const CREATE: &str = "CREATE TABLE t (n BIGINT, s VARCHAR)";

#[test]
fn a_kept_input_is_read_as_often_as_a_statement_likes() {
    let engine = Engine::start();
    let mut client = engine.client();
    client.exec(Scope::Write, CREATE).unwrap();
    // More than fits into memory, so that a part of it is on disk.
    client.input(3, 20, 100_000);
    let sql = "INSERT INTO t SELECT a.n, b.s FROM coldfront_input(3) a JOIN coldfront_input(3) b USING (n)";
    assert_eq!(client.exec(Scope::Write, sql).unwrap(), 1_800_000);
    client.commit().unwrap();
    let failure = client.exec(Scope::Write, "INSERT INTO t SELECT * FROM coldfront_input(3)").unwrap_err();
    assert!(failure.message.contains("input 3"), "{failure:?}");
}

#[test]
fn columns_can_be_left_out_and_counted() {
    let engine = Engine::start();
    let mut client = engine.client();
    client.input(1, 3, 5000);
    assert_eq!(client.number(Scope::Read(1), "SELECT count(*) FROM coldfront_input(1)").unwrap(), 15_000);
    let sql = "SELECT count(s) FROM coldfront_input(1) WHERE n % 2 = 0";
    assert_eq!(client.number(Scope::Read(1), sql).unwrap(), 7500);
}

#[test]
fn an_input_belongs_to_its_session() {
    let engine = Engine::start();
    let (mut mine, mut other) = (engine.client(), engine.client());
    mine.input(1, 1, 10);
    assert_eq!(mine.number(Scope::Read(1), "SELECT count(*) FROM coldfront_input(1)").unwrap(), 10);
    let failure = other.number(Scope::Read(1), "SELECT count(*) FROM coldfront_input(1)").unwrap_err();
    assert!(failure.message.contains("no input 1"), "{failure:?}");
}
