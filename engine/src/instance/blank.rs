//! Initialises an instance before it is assigned to a lake. Loading extensions and settings takes most of a second.

use std::sync::Arc;

use super::inputs::ConnectionInputs;
use super::optimizers;
use super::settings::{self, Limits};
use crate::duckdb::{Database, Error};

/// Extensions every instance loads, in an order that satisfies their dependencies.
const EXTENSIONS: &[&str] = &["avro", "httpfs", "icu", "json", "iceberg"];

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
        for name in EXTENSIONS {
            connection.execute(&format!("LOAD {name}"))?;
        }
        connection.execute(settings::INSTANCE_SQL)?;
        connection.execute(&optimizers::selection_sql())?;
        let inputs = ConnectionInputs::new(&database);
        database.serve_inputs(inputs.clone())?;
        database.add_functions()?;
        Ok(Self { number, database, inputs, limits: limits.clone() })
    }
}
