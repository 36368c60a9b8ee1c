//! The staging journals: one file for each write transaction, without credentials. Each event is a line with
//! JSON, a tab and a checksum.
//!
//! A line is written before the object that it names can exist. It survives a crash of the process but not of the
//! machine: an `fsync` for each object would cost more than an orphan, which the compactor removes anyway. A journal is
//! therefore trusted only in its original file and until the next reboot. A copy (in a base backup) describes another
//! server's transactions, and after a power failure the last lines may be missing, including the one for COMMIT.

pub mod attempts;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use coldfront_core::frame::Lake;
use serde::{Deserialize, Serialize};

/// One line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// The identity of the journal file. This is always the first line.
    Origin(Origin),
    /// The lake that contains the objects.
    Lake { warehouse: String, catalog_uri: String },
    /// A table that the transaction writes, as it was before.
    Table(Base),
    /// An object that was written to.
    Object(String),
    /// An object that may have an unfinished upload with an unknown ID, which a listing has to find.
    Opened(String),
    /// A multipart upload that was started.
    Upload { url: String, id: String },
    /// A table location whose objects may belong to another transaction. Only releases before 0.3.0 write this.
    Shared(String),
    /// The commit is being sent or resent. From this point on, only the catalog knows whether the objects are in use.
    Committing,
}

/// Identifies a journal file. The value changes if the file is copied or the machine reboots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    boot: String,
    device: u64,
    inode: u64,
    /// The creation time guards against inode reuse. Not every file system provides it.
    created: Option<SystemTime>,
}

impl Origin {
    fn of(file: &File) -> io::Result<Self> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let metadata = file.metadata()?;
        Ok(Self { boot, device: metadata.dev(), inode: metadata.ino(), created: metadata.created().ok() })
    }
}

/// A table before the transaction wrote to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub namespace: String,
    pub name: String,
    pub uuid: String,
    pub location: String,
    /// Current snapshot; none for an empty table.
    pub snapshot: Option<i64>,
}

/// Which lake a journal belongs to, without credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LakeName {
    pub warehouse: String,
    pub catalog_uri: String,
}

impl From<&Lake> for LakeName {
    fn from(lake: &Lake) -> Self {
        Self { warehouse: lake.warehouse.clone(), catalog_uri: lake.catalog_uri.clone() }
    }
}

/// The contents of a journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    pub lake: Option<LakeName>,
    pub tables: Vec<Base>,
    /// The objects that the transaction wrote.
    pub objects: BTreeSet<String>,
    /// The objects that may have an unfinished upload with an unknown ID.
    pub opened: BTreeSet<String>,
    /// The IDs of multipart uploads, by object.
    pub uploads: BTreeMap<String, String>,
    /// Table locations where nothing may be removed.
    pub shared: BTreeSet<String>,
    pub committing: bool,
}

impl Entries {
    pub fn of(lines: Vec<Line>) -> Self {
        let mut entries = Self::default();
        lines.into_iter().for_each(|line| entries.add(line));
        entries
    }

    fn add(&mut self, line: Line) {
        match line {
            Line::Origin(_) => {}
            Line::Lake { warehouse, catalog_uri } => self.lake = Some(LakeName { warehouse, catalog_uri }),
            Line::Table(base) => {
                self.tables.retain(|known| known.uuid != base.uuid);
                self.tables.push(base);
            }
            Line::Upload { url, id } => {
                self.opened.remove(&url);
                self.uploads.insert(url, id);
            }
            Line::Object(path) => {
                self.objects.insert(path);
            }
            Line::Opened(path) => {
                self.opened.insert(path);
            }
            Line::Shared(location) => {
                self.shared.insert(location);
            }
            Line::Committing => self.committing = true,
        }
    }

    /// Reads a journal. Returns `None` if it is damaged, was copied, or predates the last reboot.
    fn read(path: &Path) -> io::Result<Option<Self>> {
        let mut file = File::open(path)?;
        let origin = Origin::of(&file)?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).map(parse_line);
        let Some(lines) = lines.collect::<Option<Vec<Line>>>() else { return Ok(None) };
        if lines.first() != Some(&Line::Origin(origin)) {
            return Ok(None);
        }
        Ok(Some(Self::of(lines)))
    }
}

/// The directory of journals.
#[derive(Debug)]
pub struct JournalDir {
    pub attempts: attempts::Attempts,
    path: PathBuf,
    next: AtomicU64,
    /// Journals whose transaction is over but whose objects may still be there.
    left_over: Mutex<Vec<LeftOver>>,
}

#[derive(Debug)]
struct LeftOver {
    path: PathBuf,
    /// The earliest time at which to process the journal.
    due: Instant,
}

impl JournalDir {
    /// Opens the directory and queues the journals of earlier processes for recovery.
    pub fn open(path: PathBuf) -> io::Result<Arc<Self>> {
        let mut left_over = Vec::new();
        for entry in fs::read_dir(&path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == "jsonl") {
                left_over.push(LeftOver { path, due: Instant::now() });
            }
        }
        if !left_over.is_empty() {
            tracing::info!(transactions = left_over.len(), "an earlier engine left staged objects behind");
        }
        // Names never repeat across processes, so a left-over file is never appended to.
        let start = UNIX_EPOCH.elapsed().map_or(0, |t| u64::try_from(t.as_micros()).unwrap_or(0));
        let attempts = attempts::Attempts::new(path.with_file_name("commits"));
        Ok(Arc::new(Self { attempts, path, next: AtomicU64::new(start), left_over: Mutex::new(left_over) }))
    }

    /// Begins the journal of a transaction. Its file appears with the first object.
    pub fn begin(&self, lake: &Lake) -> Journal {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let LakeName { warehouse, catalog_uri } = lake.into();
        let path = self.path.join(format!("{number}.jsonl"));
        let state = State { file: JournalFile::NotYet, pending: vec![Line::Lake { warehouse, catalog_uri }] };
        Journal { path, state: Mutex::new(state) }
    }

    /// Takes a lake's left-over journals that are due. The caller must resolve each one or return it with
    /// [`Self::leave`].
    pub fn take_left_over(&self, lake: &LakeName) -> Vec<(PathBuf, Entries)> {
        let mut taken = Vec::new();
        let now = Instant::now();
        self.lock().retain(|LeftOver { path, due }| {
            if *due > now {
                return true;
            }
            match Entries::read(path) {
                Ok(Some(entries)) if entries.lake.as_ref() == Some(lake) => {
                    taken.push((path.clone(), entries));
                    false
                }
                Ok(Some(_)) => true,
                Ok(None) => {
                    tracing::warn!(path = %path.display(), "a staging journal was copied, truncated, or written before the machine started; its objects are left to the compactor");
                    forget(path);
                    false
                }
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "could not read a staging journal");
                    error.kind() != io::ErrorKind::NotFound
                }
            }
        });
        taken
    }

    /// Queues a journal for recovery after `delay`.
    pub fn leave(&self, path: PathBuf, delay: Duration) {
        self.lock().push(LeftOver { path, due: Instant::now() + delay });
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LeftOver>> {
        self.left_over.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The journal of one transaction.
#[derive(Debug)]
pub struct Journal {
    pub path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
enum JournalFile {
    NotYet,
    Open(File),
    /// It could not be written, and was removed.
    Lost,
}

#[derive(Debug)]
struct State {
    file: JournalFile,
    /// Lines that are buffered until the first object is recorded.
    pending: Vec<Line>,
}

impl Journal {
    /// Returns true if objects were staged and the journal file records them.
    pub fn is_kept(&self) -> bool {
        matches!(self.lock().file, JournalFile::Open(_))
    }

    /// Removes the file once no cleanup remains.
    pub fn forget(&self) {
        if self.is_kept() {
            forget(&self.path);
        }
    }

    /// Appends a line. If that fails, the journal is removed, because recovery must not rely on a partial one. The
    /// statement continues, but a crash may then orphan its objects.
    pub fn append(&self, line: Line) {
        let mut state = self.lock();
        let can_wait = matches!(state.file, JournalFile::NotYet) && !matches!(line, Line::Object(_));
        state.pending.push(line);
        if can_wait {
            return;
        }
        if let Err(error) = std::mem::take(&mut state.pending).iter().try_for_each(|line| self.write(&mut state, line))
        {
            tracing::error!(path = %self.path.display(), %error, "could not write a staging journal; after a crash, its objects are left to the compactor");
            state.file = JournalFile::Lost;
            forget(&self.path);
        }
    }

    fn write(&self, state: &mut State, line: &Line) -> io::Result<()> {
        if let JournalFile::NotYet = state.file {
            // The umask decides whether a backup tool in the server's group can read the file.
            let mut file = OpenOptions::new().create_new(true).append(true).mode(0o640).open(&self.path)?;
            let origin = Origin::of(&file)?;
            write_line(&mut file, &Line::Origin(origin))?;
            state.file = JournalFile::Open(file);
        }
        match &mut state.file {
            JournalFile::Open(file) => write_line(file, line),
            _ => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether an object lies below a table location. DuckDB writes local paths without their scheme.
pub fn is_below(path: &str, location: &str) -> bool {
    let bare =
        |url: &str| url.trim_start_matches("file://").trim_start_matches("file:").trim_end_matches('/').to_owned();
    bare(path).starts_with(&(bare(location) + "/"))
}

fn write_line(file: &mut File, line: &Line) -> io::Result<()> {
    let json = serde_json::to_string(line)?;
    file.write_all(format!("{json}\t{}\n", checksum(&json)).as_bytes())
}

/// Returns `None` if the line is damaged. Earlier releases wrote no checksum.
fn parse_line(line: &[u8]) -> Option<Line> {
    let line = std::str::from_utf8(line).ok()?;
    let json = match line.split_once('\t') {
        Some((json, recorded)) => (recorded == checksum(json)).then_some(json)?,
        None => line,
    };
    serde_json::from_str(json).ok()
}

fn checksum(json: &str) -> String {
    format!("{:08x}", crc32fast::hash(json.as_bytes()))
}

/// Removes a journal file.
pub fn forget(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "could not remove a staging journal");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lake() -> Lake {
        Lake { warehouse: "w".into(), catalog_uri: "http://c".into(), ..Lake::default() }
    }

    /// Returns what a restarted engine finds, and whether the file still exists.
    fn found(root: &Path) -> (Vec<Entries>, bool) {
        let directory = JournalDir::open(root.to_owned()).unwrap();
        let taken = directory.take_left_over(&(&lake()).into());
        assert!(directory.take_left_over(&(&lake()).into()).is_empty(), "taken once");
        (taken.into_iter().map(|(_, entries)| entries).collect(), fs::read_dir(root).unwrap().count() > 0)
    }

    #[test]
    fn a_journal_survives_its_process_and_is_found_by_lake() {
        let root = tempfile::tempdir().unwrap();
        {
            let journal = JournalDir::open(root.path().to_owned()).unwrap().begin(&lake());
            let base = Base {
                namespace: "n".into(),
                name: "t".into(),
                uuid: "u".into(),
                location: "l".into(),
                snapshot: Some(7),
            };
            journal.append(Line::Table(base));
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0, "no object, no file");
            journal.append(Line::Object("s3://b/1".into()));

            journal.append(Line::Committing);
        }
        let other = LakeName { warehouse: "other".into(), catalog_uri: "http://c".into() };
        assert!(JournalDir::open(root.path().to_owned()).unwrap().take_left_over(&other).is_empty());
        let (taken, _) = found(root.path());
        let [entries] = taken.as_slice() else { panic!("{taken:?}") };
        assert_eq!(entries.objects.iter().collect::<Vec<_>>(), ["s3://b/1"]);
        assert!(entries.committing && entries.tables.len() == 1 && entries.tables[0].snapshot == Some(7));
    }

    #[test]
    fn a_journal_of_version_0_1_0_is_read() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("1.jsonl");
        let file = File::create(&path).unwrap();
        let Origin { boot, device, inode, created } = Origin::of(&file).unwrap();
        let (boot, created) = (serde_json::json!(boot), serde_json::json!(created));
        let lines = [
            &format!(r#"{{"origin":{{"boot":{boot},"device":{device},"inode":{inode},"created":{created}}}}}"#),
            r#"{"lake":{"warehouse":"w","catalog_uri":"http://c"}}"#,
            r#"{"table":{"namespace":"n","name":"t","uuid":"u","location":"s3://b/n/t","snapshot":null}}"#,
            r#"{"opened":"s3://b/n/t/data/1.parquet"}"#,
            r#"{"object":"s3://b/n/t/data/1.parquet"}"#,
            r#"{"shared":"s3://b/n/t"}"#,
            r#""committing""#,
        ];
        fs::write(&path, lines.join("\n") + "\n").unwrap();
        let (taken, _) = found(root.path());
        let [entries] = taken.as_slice() else { panic!("{taken:?}") };
        assert!(entries.committing && entries.tables[0].location == "s3://b/n/t");
        assert_eq!((entries.objects.len(), entries.opened.len(), entries.shared.len()), (1, 1, 1));
    }

    #[test]
    fn a_journal_that_is_not_as_it_was_written_counts_for_nothing() {
        type Harm = fn(&Path, Vec<u8>);
        let harms: [(&str, Harm); 5] = [
            ("a bit has flipped", |path, text| {
                fs::write(path, String::from_utf8(text).unwrap().replace("s3://b/1", "s3://b/3")).unwrap();
            }),
            ("copied", |path, text| {
                fs::write(path.with_extension("copy"), text).unwrap();
                fs::rename(path.with_extension("copy"), path).unwrap();
            }),
            ("the machine started again", |path, text| {
                let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
                fs::write(path, String::from_utf8(text).unwrap().replace(boot.trim(), "before")).unwrap();
            }),
            ("a line is cut in half", |path, text| {
                fs::write(path, [&text[..], b"{\"object\":\"s3\n\"committing\"\n"].concat()).unwrap();
            }),
            ("its end was never written", |path, text| fs::write(path, [&text[..], &[0; 9]].concat()).unwrap()),
        ];
        for (what, harm) in harms {
            let root = tempfile::tempdir().unwrap();
            let journal = JournalDir::open(root.path().to_owned()).unwrap().begin(&lake());
            journal.append(Line::Object("s3://b/1".into()));
            harm(&journal.path, fs::read(&journal.path).unwrap());
            assert_eq!(found(root.path()), (Vec::new(), false), "{what}");
        }
    }

    #[test]
    fn a_journal_that_cannot_be_written_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let journal = JournalDir::open(root.path().to_owned()).unwrap().begin(&lake());
        journal.append(Line::Object("s3://b/1".into()));
        journal.lock().file = JournalFile::Open(OpenOptions::new().write(true).open("/dev/full").unwrap());
        journal.append(Line::Committing);
        assert!(!journal.is_kept());
        journal.append(Line::Object("s3://b/2".into()));
        assert_eq!(found(root.path()), (Vec::new(), false));
    }
}
