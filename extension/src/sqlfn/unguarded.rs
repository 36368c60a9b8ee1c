//! Lets the extension's own SQL alter registered relations without triggering the DDL guards.

use pgrx::{Spi, pg_extern};

use crate::{
    ddl::guard,
    error::{Error, OrRaise},
};

#[pg_extern]
fn _unguarded(statement: &str) {
    guard::while_suspended(|| Spi::run(statement))
        .map_err(|e| Error::value("XX000", format!("coldfront: could not execute internal statement: {e}")))
        .or_raise();
}
