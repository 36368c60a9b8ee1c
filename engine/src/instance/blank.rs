//! Initialises an instance before it is assigned to a lake.

use std::sync::Arc;

use super::inputs::ConnectionInputs;
use super::optimizers;
use crate::duckdb::settings::{self, Limits};
use crate::duckdb::{Database, Error};

/// These extensions are part of DuckDB's library. Only raw SQL loads others, from files.
const BUILT_IN_EXTENSIONS: &str = "LOAD icu; LOAD json";

/// An initialised DuckDB database that has no lake yet.
pub struct Blank {
    pub number: u64,
    pub database: Arc<Database>,
    pub inputs: Arc<ConnectionInputs>,
    pub limits: Limits,
}

impl Blank {
    pub fn open(limits: &Limits, number: u64) -> Result<Self, Error> {
        let database = Database::open(&limits.open_settings(number))?;
        let mut connection = database.connect()?;
        connection.execute(BUILT_IN_EXTENSIONS)?;
        connection.execute(settings::INSTANCE_SQL)?;
        connection.execute(&optimizers::selection_sql())?;
        let inputs = ConnectionInputs::new(&database);
        database.serve_inputs(inputs.clone())?;
        database.add_functions()?;
        Ok(Self { number, database, inputs, limits: limits.clone() })
    }
}
