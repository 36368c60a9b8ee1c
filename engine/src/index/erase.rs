//! Removes all local files of a table whose deleted rows have been erased from the lake.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use super::store::Store;

impl Store {
    /// A table has other files for each database and warehouse in which it was used, for example before its database was
    /// renamed. Any table whose UUID is not known may be one of those, and loses its files too.
    pub fn erase(&self, uuid: &str) -> io::Result<()> {
        let mut tables = self.tables();
        tables.retain(|table| table.uuid.get().is_none_or(|known| known.eq_ignore_ascii_case(uuid)));
        let files = self.files_of(&Vec::from_iter(tables.iter().map(|table| format!("{:032x}-", table.id))))?;
        for table in tables {
            table.erasures.fetch_add(1, Relaxed);
            table.clear();
        }
        self.disk.forget_blocks();
        self.note_more_room();
        // What is left belongs to unfinished builds, or could not be removed, which `clear` does not report.
        for file in &files {
            fs::remove_file(file)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        if files.is_empty() { Ok(()) } else { fs::File::open(&self.disk.directory)?.sync_all() }
    }

    fn files_of(&self, prefixes: &[String]) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(&self.disk.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let has_prefix = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        let found = entries.iter().filter(|entry| has_prefix(&entry.file_name().to_string_lossy()));
        Ok(found.map(fs::DirEntry::path).collect())
    }
}
