//! Changes of registered relations by the extension's own SQL.

use pgrx::{Spi, pg_extern};

use crate::{
    ddl::guard,
    error::{Error, OrRaise},
};

#[pg_extern]
fn _unguarded(statement: &str) {
    guard::while_suspended(|| Spi::run(statement))
        .map_err(|e| Error::value("XX000", format!("coldfront: a statement could not be run: {e}")))
        .or_raise();
}
