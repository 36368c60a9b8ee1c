//! `coldfront.repair_file()` replaces a missing or damaged file with a good copy, and sends a good file to the standbys.
//!
//! The engine replaces an object. For a warehouse directory, the backend reads the copy, because an engine that runs as a service cannot see other directories. It verifies the
//! checksums on the way, and the engine compares the result with the table's metadata before it replaces anything.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use coldfront_core::{
    checksum::{
        self, Proof,
        file::{self, Verified},
    },
    sqlstate,
    upkeep::{Examination, Restoration, Upkeep, VerifiedTable},
    warehouse::{self, redo::is_valid_name},
};
use pgrx::{JsonB, pg_extern};

use crate::{
    catalog::embedded::{self, log},
    engine::upkeep,
    error::{Error, OrRaise, Result},
    pg::{interrupts, privilege, xact},
};

const OTHER_COPY_HINT: &str = "Use the file of another standby or backup.";

/// A file of the warehouse.
struct Target {
    root: String,
    /// The path below the warehouse.
    name: String,
    path: String,
    tables: Vec<VerifiedTable>,
}

/// A copy that has not replaced its target yet. An error removes it.
struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns what was done.
#[pg_extern]
fn _repair_file(tables: JsonB, path: &str, source: Option<&str>) -> String {
    let tables = serde_json::from_value(tables.0)
        .map_err(|error| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid request: {error}")));
    embedded::identity::verify().or_raise();
    if source.is_some() && !privilege::has_role(c"pg_read_server_files") {
        Error::refused(
            sqlstate::INSUFFICIENT_PRIVILEGE,
            "coldfront: permission denied to repair a file from a copy",
            "Only roles with the privileges of pg_read_server_files may read files of the server.",
        )
        .raise();
    }
    let outcome = match warehouse::local_path(path) {
        Some(_) => repair(&Target::new(tables.or_raise(), path).or_raise(), source),
        None => repair_object(tables.or_raise(), path, source),
    };
    outcome.or_raise().to_owned()
}

fn repair_object(tables: Vec<VerifiedTable>, path: &str, source: Option<&str>) -> Result<&'static str> {
    let request = Upkeep::RestoreObject { tables, path: path.to_owned(), source: source.map(str::to_owned) };
    let (state, reason, hint) = match upkeep::ask::<Option<Restoration>>(&request)?.ok_or_else(|| unknown_file(path))? {
        Restoration::Intact => return Ok("intact"),
        Restoration::Restored => return Ok("restored"),
        Restoration::Faulty(problem) => {
            (sqlstate::DATA_CORRUPTED, format!("it {problem}"), "Pass a good copy as the second argument.")
        }
        Restoration::NoCopy => (
            sqlstate::IO_ERROR,
            format!("\"{}\" has no copy of it that the engine can read", source.unwrap_or_default()),
            "Pass a copy with the same file name, or a bucket or a directory that has it.",
        ),
        Restoration::UnfitCopy { copy, problem } => {
            (sqlstate::DATA_CORRUPTED, format!("the copy \"{copy}\" {problem}"), OTHER_COPY_HINT)
        }
    };
    Err(refusal(path, state, &reason, hint))
}

fn repair(target: &Target, source: Option<&str>) -> Result<&'static str> {
    let is_restored = match (target.problem(None)?, source) {
        (Some(_), Some(source)) => target.restore(&target.find_copy(source)?).map(|()| true)?,
        (Some(problem), None) => {
            let hint = "Pass a good copy as the second argument. To repair a standby, you can also make this call on \
                        its primary.";
            return Err(target.refusal(sqlstate::DATA_CORRUPTED, &format!("it {problem}"), hint));
        }
        (None, _) => false,
    };
    let is_sent = !xact::is_on_standby() && log::covers(&target.path);
    if is_sent && !log::existing(std::slice::from_ref(&target.path), u64::MAX)?.1.is_empty() {
        return Err(target.refusal(sqlstate::DATA_CORRUPTED, "it is damaged", "Check the disk, and repeat the call."));
    }
    Ok(match (is_restored, is_sent) {
        (true, true) => "restored and sent",
        (true, false) => "restored",
        (false, true) => "sent",
        (false, false) => "intact",
    })
}

impl Target {
    /// Also accepts the path that the file has in the default warehouse of another server.
    fn new(tables: Vec<VerifiedTable>, path: &str) -> Result<Self> {
        let root = embedded::warehouse();
        if !embedded::is_used() || !root.starts_with('/') {
            return Err(Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: cannot repair file \"{path}\", because it is not in a warehouse directory"),
                "Copy a good file to that path, and run coldfront-compactor verify.",
            ));
        }
        let name = warehouse::name_below(path, &root).or_else(|| warehouse::name_elsewhere(path, &root));
        match name.filter(|name| is_valid_name(name)) {
            Some(name) => Ok(Self { path: format!("{root}/{name}"), name: name.to_owned(), root, tables }),
            None => Err(unknown_file(path)),
        }
    }

    /// Returns what is wrong with the file, or with a copy in its place.
    fn problem(&self, copy: Option<&Path>) -> Result<Option<String>> {
        let (tables, path) = (self.tables.clone(), self.path.clone());
        let request = Upkeep::Examine { tables, path, copy: copy.map(|copy| copy.display().to_string()) };
        let examination: Option<Examination> = upkeep::ask(&request)?;
        examination.map(|examination| examination.problem).ok_or_else(|| unknown_file(&self.path))
    }

    /// `source` is the copy itself, a data directory, a warehouse, or the directory that has the copy.
    fn find_copy(&self, source: &str) -> Result<PathBuf> {
        let (source, name) = (Path::new(source), checksum::name(&self.name));
        let in_data_directory = source.join(warehouse::DIRECTORY).join(&self.name);
        let places = [source.to_owned(), in_data_directory, source.join(&self.name), source.join(name)];
        places.into_iter().find(|place| place.is_file()).ok_or_else(|| {
            let reason = format!("\"{}\" has no copy of it that the server can read", source.display());
            self.refusal(sqlstate::IO_ERROR, &reason, "Pass the copy, or a data directory or a warehouse that has it.")
        })
    }

    fn restore(&self, copy: &Path) -> Result<()> {
        let (path, name) = (Path::new(&self.path), checksum::name(&self.name));
        // Base backups skip a name with this prefix, and the suffix tells the engine the format. With the file's UUID in
        // its name, the temporary file would seem to have the content of another one.
        let suffix = name.split_once('.').map_or(name, |(_, suffix)| suffix);
        let temporary = Temporary(path.with_file_name(format!("pgsql_tmp.{}.{suffix}", std::process::id())));
        let unfit = |problem: &str| {
            self.refusal(
                sqlstate::DATA_CORRUPTED,
                &format!("the copy \"{}\" {problem}", copy.display()),
                OTHER_COPY_HINT,
            )
        };
        let failed = |error: io::Error| {
            let hint = "The server's operating system user must be able to read the copy and to write the warehouse.";
            self.refusal(sqlstate::IO_ERROR, &error.to_string(), hint)
        };
        let proof = self.write(copy, &temporary.0).map_err(|error| match error {
            file::Error::Damaged(damage) => unfit(&format!("is damaged: {}", damage.cause)),
            file::Error::Io(error) => failed(error),
        })?;
        // Without a checksum, only the name says which file a copy is. Nor can such a copy be a file that has one.
        let is_same_file = match proof {
            Proof::Intact => true,
            Proof::OtherName => false,
            Proof::Absent => copy.ends_with(name) && !self.has_checksum(),
        };
        if !is_same_file {
            return Err(unfit("is another file"));
        }
        if let Some(problem) = self.problem(Some(&temporary.0))? {
            return Err(unfit(&problem));
        }
        fs::rename(&temporary.0, path).map_err(failed)?;
        let mut directories = path.ancestors().skip(1).take_while(|directory| directory.starts_with(&self.root));
        directories.try_for_each(|directory| File::open(directory)?.sync_all()).map_err(failed)
    }

    /// Whether the faulty file is known to have been written with a checksum.
    fn has_checksum(&self) -> bool {
        matches!(file::verify(Path::new(&self.path)), Err(file::Error::Damaged(damage)) if damage.is_mismatch())
    }

    fn write(&self, copy: &Path, temporary: &Path) -> std::result::Result<Proof, file::Error> {
        let copy = Verified::open(copy, &self.path)?;
        let directory = temporary.parent().unwrap_or(temporary);
        // A link may lead out of the warehouse.
        let existing = directory.ancestors().find(|above| above.exists()).unwrap_or(directory);
        if !existing.canonicalize()?.starts_with(Path::new(&self.root).canonicalize()?) {
            return Err(io::Error::other("its directory is not in the warehouse").into());
        }
        fs::create_dir_all(directory)?;
        let mut file = File::create_new(temporary)?;
        let proof = copy.read_all(|part| {
            interrupts::serve();
            file.write_all(part)
        })?;
        file.sync_all()?;
        Ok(proof)
    }

    fn refusal(&self, state: &'static str, reason: &str, hint: &str) -> Error {
        refusal(&self.path, state, reason, hint)
    }
}

fn refusal(path: &str, state: &'static str, reason: &str, hint: &str) -> Error {
    Error::refused(state, format!("coldfront: could not repair file \"{path}\": {reason}"), hint)
}

fn unknown_file(path: &str) -> Error {
    Error::refused(
        sqlstate::INVALID_PARAMETER,
        format!("coldfront: no table of this database has the file \"{path}\""),
        "Pass a path that coldfront.check() reports. Repair a metadata file or a manifest before the files that it lists.",
    )
}
