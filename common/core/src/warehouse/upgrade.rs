//! Takes the default warehouse along in `pg_upgrade`, which itself transfers only the files of relations.
//!
//! The new server is not told where the old cluster is. A path that the old server had recorded would be wrong after
//! its directory was renamed or copied, as many upgrade procedures do. But `pg_upgrade` logs its commands in the new
//! data directory, and copies `pg_xact` from the old one before it restores any schema.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use super::DIRECTORY;

/// Each run of `pg_upgrade` has a subdirectory here.
const OUTPUT: &str = "pg_upgrade_output.d";
const COMMAND_LOG: &str = "log/pg_upgrade_utility.log";

/// Returns the old data directory of the `pg_upgrade` that is filling `new_data`, as it was given on the command line.
pub fn old_data_directory(new_data: &Path) -> io::Result<PathBuf> {
    let logs = fs::read_dir(new_data.join(OUTPUT))?.filter_map(|run| Some(run.ok()?.path().join(COMMAND_LOG)));
    let newest = logs.filter_map(|log| Some((log.metadata().ok()?.modified().ok()?, log))).max();
    let text = newest.map(|(_, log)| fs::read(log)).transpose()?.unwrap_or_default();
    let found = source_of_pg_xact(&String::from_utf8_lossy(&text)).map(PathBuf::from);
    found.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the log of pg_upgrade does not name it"))
}

fn source_of_pg_xact(log: &str) -> Option<&str> {
    log.lines().find_map(|line| Some(line.strip_prefix("command: cp -Rf \"")?.split_once("/pg_xact\" \"")?.0))
}

/// Gives the new cluster the files of the old cluster's default warehouse, and returns their number. The old cluster
/// stays usable, and can be deleted. `pg_upgrade` syncs the new data directory when it ends.
///
/// The files never change, so they are linked even if `pg_upgrade` copies relations. Each database calls this while its
/// schema is restored, possibly at the same time as others.
pub fn take_over(old_data: &Path, new_data: &Path, mut check_interrupts: impl FnMut()) -> io::Result<u64> {
    // A wrong directory must not be mistaken for a cluster without a warehouse.
    fs::metadata(old_data.join("PG_VERSION"))?;
    let (old, new) = (old_data.join(DIRECTORY), new_data.join(DIRECTORY));
    if !old.try_exists()? {
        return Ok(0);
    }
    let lock = File::open(new_data)?;
    lock.lock()?;
    let real = old.canonicalize()?;
    // The target of a symbolic link outlives the old data directory.
    if !real.starts_with(old_data.canonicalize()?) && !new.try_exists()? {
        new.parent().map_or(Ok(()), fs::create_dir_all)?;
        return std::os::unix::fs::symlink(real, new).map(|()| 0);
    }
    link_tree(&old, &new, &mut check_interrupts)
}

fn link_tree(old: &Path, new: &Path, check_interrupts: &mut dyn FnMut()) -> io::Result<u64> {
    fs::create_dir_all(new)?;
    let mut count = 0;
    for entry in fs::read_dir(old)? {
        check_interrupts();
        let entry = entry?;
        let (from, to) = (entry.path(), new.join(entry.file_name()));
        // A warehouse on a disk of its own has a directory that only root can read.
        if entry.file_name() == "lost+found" {
            continue;
        }
        if entry.file_type()?.is_dir() {
            count += link_tree(&from, &to, check_interrupts)?;
        } else if !to.try_exists()? {
            // A link cannot lead to another file system.
            fs::hard_link(&from, &to).or_else(|_| copy(&from, &to))?;
            count += 1;
        }
    }
    Ok(count)
}

/// Copies a file with its time, by which maintenance judges its age. A failure leaves nothing under the new name.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let temporary = to.with_file_name("pgsql_tmp.upgrade");
    fs::copy(from, &temporary)?;
    File::open(&temporary)?.set_modified(from.metadata()?.modified()?)?;
    fs::rename(temporary, to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_directory_is_the_source_of_pg_xact() {
        let log = "command: \"/bin/vacuumdb\" --all\n\n\
                   command: cp -Rf \"/srv/old data/pg_xact\" \"/srv/new/pg_xact\" >> \"/srv/new/x.log\" 2>&1\n\
                   command: cp -Rf \"/srv/old data/pg_multixact/offsets\" \"/srv/new/pg_multixact/offsets\"\n";
        assert_eq!(source_of_pg_xact(log), Some("/srv/old data"));
        assert_eq!(source_of_pg_xact("command: \"/bin/vacuumdb\" --all\n"), None);
    }
}
