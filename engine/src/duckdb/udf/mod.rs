//! Scalar functions that give PostgreSQL's results where DuckDB's own functions differ or are missing.

mod exact;
mod json;
mod number_order;
mod quotient;
mod text;
mod time;

use super::{Connection, Error};

/// Registers all functions in the connection's database.
pub(super) fn register(connection: &Connection) -> Result<(), Error> {
    text::register(connection)?;
    time::register(connection)
}
