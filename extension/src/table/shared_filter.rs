//! Passes a key filter from the process that has built it to the others, through a temporary file.
//!
//! A copy lists the data files that it covers, so it stays valid however old it is. It is only a cache: every failure here
//! means that a process builds its own filter. The server removes the files when it starts.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Write},
};

use coldfront_core::key_filter::KeyFilter;
use pgrx::pg_sys;

use crate::{delta::shmem, pg::catalog};

const DIRECTORY: &str = "base/pgsql_tmp";

/// Returns the beginning of the names of this database's files. A file may be torn after a crash of the machine.
fn prefix() -> String {
    // SAFETY: a plain read of process-local state.
    format!("pgsql_tmp.coldfront.{}.{}.", shmem::server_start(), unsafe { pg_sys::MyDatabaseId }.to_u32())
}

fn path(index: pg_sys::Oid) -> String {
    format!("{DIRECTORY}/{}{}", prefix(), index.to_u32())
}

pub fn load(index: pg_sys::Oid) -> Option<(KeyFilter, HashSet<String>)> {
    let (mut file, mut names) = (BufReader::new(File::open(path(index)).ok()?), String::new());
    file.read_line(&mut names).ok()?;
    KeyFilter::read(&mut file).ok().zip(serde_json::from_str(&names).ok())
}

/// Replaces the copy of an index's filter, and removes those of dropped indexes.
pub fn store(index: pg_sys::Oid, filter: &KeyFilter, files: &HashSet<String>) {
    let unfinished = format!("{}.{}", path(index), std::process::id());
    let write = || -> io::Result<()> {
        fs::create_dir_all(DIRECTORY)?;
        let mut file = BufWriter::new(File::create(&unfinished)?);
        writeln!(file, "{}", serde_json::to_string(files)?)?;
        filter.write(&mut file)?;
        file.flush()?;
        fs::rename(&unfinished, path(index))
    };
    if write().is_err() {
        _ = fs::remove_file(&unfinished);
    }
    for entry in fs::read_dir(DIRECTORY).into_iter().flatten().flatten() {
        let other = entry.file_name().to_str().and_then(|name| name.strip_prefix(&prefix())?.parse::<u32>().ok());
        if other.is_some_and(|other| catalog::relation_kind(other.into()) == 0) {
            _ = fs::remove_file(entry.path());
        }
    }
}
