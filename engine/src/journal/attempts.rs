//! Records the metadata files that this engine writes to a shared warehouse, until it learns the outcome of their commits.
//!
//! A metadata file that a crash has left looks exactly like the commit of a clone, which must stop the removal of files.
//! Only this record tells them apart. It is an empty file, which is durable before the metadata file can exist.

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use coldfront_lake::embedded::{file_name, version};

/// The records are normally in the data directory, where a base backup accepts only short paths.
const TABLE_PREFIX_CHARS: usize = 8;

/// The directory of the records.
#[derive(Debug, Clone)]
pub struct Attempts(PathBuf);

/// The record of one metadata file. Dropping it keeps the record.
#[derive(Debug)]
pub struct Attempt(PathBuf);

impl Attempts {
    pub fn new(directory: PathBuf) -> Self {
        Self(directory)
    }

    /// Records a metadata file that is about to be written. The commit can go on if that fails.
    pub fn begin(&self, table_uuid: &str, location: &str) -> Attempt {
        let path = self.0.join(record_name(table_uuid, location));
        let create = || {
            DirBuilder::new().recursive(true).mode(0o750).create(&self.0)?;
            OpenOptions::new().create_new(true).write(true).mode(0o640).open(&path)?;
            File::open(&self.0)?.sync_all()
        };
        if let Err(error) = create() {
            tracing::warn!(path = %path.display(), %error, "could not record a commit; after a crash, it may have to be dismissed");
        }
        Attempt(path)
    }

    /// Returns those of a table's strays that this engine has not written. The records of earlier metadata files than
    /// `current` are removed unless they explain a stray.
    pub fn unexplained(&self, table_uuid: &str, current: &str, mut strays: Vec<String>) -> io::Result<Vec<String>> {
        let mut unused = HashSet::new();
        match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            entries => {
                for entry in entries? {
                    unused.extend(entry?.file_name().into_string());
                }
            }
        }
        strays.retain(|stray| !unused.remove(&record_name(table_uuid, stray)));
        let prefix = record_name(table_uuid, "");
        for name in unused {
            if name.strip_prefix(&prefix).is_some_and(|file| version(file) < version(current)) {
                Attempt(self.0.join(name)).end();
            }
        }
        Ok(strays)
    }
}

impl Attempt {
    /// Must be called only when the metadata file has become current or has been removed.
    pub fn end(self) {
        // A record that stays is removed when the table is next searched for strays.
        let _ = fs::remove_file(self.0);
    }
}

fn record_name(table_uuid: &str, location: &str) -> String {
    let table: String = table_uuid.chars().take(TABLE_PREFIX_CHARS).collect();
    format!("{table}.{}", file_name(location).trim_end_matches(".metadata.json"))
}
