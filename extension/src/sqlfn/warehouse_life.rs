//! Functions for `sql/lake/warehouse_identity.sql` and `sql/recovery/unused_files.sql`.

use std::path::Path;

use coldfront_core::sqlstate;
use pgrx::{iter::TableIterator, name, pg_extern};

use crate::{
    catalog::embedded::{self, identity::Directory},
    error::{Error, OrRaise},
    worker::sweep::{self, Extent},
};

#[pg_extern]
fn _warehouse_problem() -> Option<String> {
    Directory::configured()?.problem()
}

#[pg_extern]
fn _accept_warehouse() {
    let failed = |error| format!("coldfront: could not identify the warehouse {}: {error}", embedded::warehouse());
    let accepted = Directory::configured().map_or(Ok(()), |directory| directory.accept());
    accepted.map_err(|error| Error::value(sqlstate::IO_ERROR, failed(error))).or_raise();
}

#[pg_extern]
fn _path_exists(path: &str) -> bool {
    path.starts_with('/') && Path::new(path).try_exists().unwrap_or(true)
}

#[pg_extern]
fn _sweep_warehouse() -> i64 {
    sweep::run(Extent::All).or_raise() as i64
}

#[pg_extern]
fn _request_sweep() {
    sweep::request().or_raise();
}

#[pg_extern]
fn _leftover_directories() -> TableIterator<'static, (name!(directory, String), name!(was_dropped, bool))> {
    TableIterator::new(sweep::leftovers().or_raise())
}
