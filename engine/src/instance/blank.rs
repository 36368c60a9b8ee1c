//! Initialises an instance before it is assigned to a lake.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::{fs, io};

use super::inputs::ConnectionInputs;
use super::optimizers;
use crate::duckdb::settings::{self, Limits};
use crate::duckdb::{Database, Error};

/// The extensions that every instance loads. The first raw statement loads those for Iceberg.
const EXTENSIONS: &[&str] = &["httpfs", "icu", "json"];
/// The file beside the spill directory that describes the extensions whose signatures DuckDB has accepted.
const VERIFIED_FILE: &str = "verified-extensions";

/// An initialised DuckDB database that has no lake yet.
pub struct Blank {
    pub number: u64,
    pub database: Arc<Database>,
    pub inputs: Arc<ConnectionInputs>,
    pub limits: Limits,
}

impl Blank {
    pub fn open(limits: &Limits, number: u64) -> Result<Self, Error> {
        // Verifying the signatures is slow, so it is repeated only if the files have changed.
        let (record, files) = (limits.spill_dir.with_file_name(VERIFIED_FILE), describe_extensions(limits).ok());
        let is_verified = files.is_some() && fs::read_to_string(&record).ok() == files;
        let mut settings = limits.open_settings(number);
        settings.push(("allow_unsigned_extensions", is_verified.to_string()));
        let database = Database::open(&settings)?;
        let mut connection = database.connect()?;
        for name in EXTENSIONS {
            connection.execute(&format!("LOAD {name}"))?;
        }
        if is_verified {
            // DuckDB does not let raw SQL turn this on again.
            connection.execute("SET allow_unsigned_extensions = false")?;
        } else if let Some(Err(error)) = files.map(|files| fs::write(&record, files)) {
            tracing::warn!(%error, "could not record that DuckDB's extensions were verified");
        }
        connection.execute(settings::INSTANCE_SQL)?;
        connection.execute(&optimizers::selection_sql())?;
        let inputs = ConnectionInputs::new(&database);
        database.serve_inputs(inputs.clone())?;
        database.add_functions()?;
        Ok(Self { number, database, inputs, limits: limits.clone() })
    }
}

/// Identifies the files of all versions and platforms. Any change to a file advances its status change time.
fn describe_extensions(limits: &Limits) -> io::Result<String> {
    let (mut paths, mut lines) = (vec![limits.extension_dir.clone()], Vec::new());
    while let Some(path) = paths.pop() {
        let file = fs::metadata(&path)?;
        if file.is_dir() {
            paths.extend(fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?);
        } else {
            lines.push(format!(
                "{} {} {} {}.{}\n",
                path.display(),
                file.ino(),
                file.len(),
                file.ctime(),
                file.ctime_nsec()
            ));
        }
    }
    lines.sort();
    Ok(lines.concat())
}
