//! The data files of a state, sorted by their IDs.
//!
//! Each drain makes a new state, which differs from the previous one in a few files. The states of a table therefore share
//! a [`Base`], and keep only their differences from it. A new base is made once those have grown large.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use coldfront_lake::Result;

use crate::cache::Key;
use crate::index::base::{Id, id_of, lock};
use crate::index::files::run::Member;
use crate::scan::{DataFile, Scan};

/// A state is derived from a base if that takes no more than this many files of other manifests.
const CHANGES_MAX: usize = if cfg!(test) { 8 } else { 4096 };

/// A range of encoded keys, without its upper end.
pub type Bounds = (Vec<u8>, Vec<u8>);

#[derive(Clone)]
pub struct LiveFile {
    pub id: Id,
    pub data: Arc<DataFile>,
}

impl LiveFile {
    pub fn new(data: Arc<DataFile>) -> Self {
        Self { id: *data.index_id.get_or_init(|| id_of(format!("{} {} {}", data.size, data.rows, data.url))), data }
    }

    pub fn member(&self) -> Member {
        Member { id: self.id, rows: self.data.rows, sequence: self.data.sequence_number, ..Member::default() }
    }
}

/// Returns the sorted files that have rows, and whether one of them is listed twice.
fn sorted(listed: Vec<(Option<Key>, Arc<DataFile>)>) -> (Vec<(Option<Key>, LiveFile)>, bool) {
    let with_rows = listed.into_iter().filter(|(_, file)| file.rows > 0);
    let mut files: Vec<_> = with_rows.map(|(manifest, file)| (manifest, LiveFile::new(file))).collect();
    files.sort_unstable_by_key(|(_, file)| file.id);
    let has_duplicates = files.windows(2).any(|pair| pair[0].1.id == pair[1].1.id);
    (files, has_duplicates)
}

/// The files of the manifests that one snapshot had.
struct Base {
    /// No other base has this number.
    serial: u64,
    files: Vec<LiveFile>,
    ids: Arc<[Id]>,
    /// The positions of each manifest's files. Staged files have no manifest.
    manifests: HashMap<Option<Key>, Vec<usize>>,
    rows: u64,
    bytes: u64,
    /// The bounds of all files, by the index for which they were computed.
    bounds: Mutex<HashMap<Id, Option<Bounds>>>,
}

/// Each file has a number, which is valid only within its state.
pub struct Files {
    base: Arc<Base>,
    /// The positions of the files of the base that this state lacks.
    removed: HashSet<usize>,
    added: Vec<LiveFile>,
    pub has_duplicates: bool,
}

impl Files {
    pub async fn load(scan: &Scan, earlier: Option<&Self>) -> Result<Self> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        if let Some(earlier) = earlier.filter(|earlier| !earlier.has_duplicates)
            && let Some(derived) = Self::derive(scan, &earlier.base).await?
        {
            return Ok(derived);
        }
        let (listed, has_duplicates) = sorted(scan.files_of(|_| true).await?);
        let mut manifests: HashMap<_, Vec<usize>> = scan.manifest_keys().map(|key| (Some(key), Vec::new())).collect();
        listed.iter().enumerate().for_each(|(at, (manifest, _))| manifests.entry(*manifest).or_default().push(at));
        let files: Vec<_> = listed.into_iter().map(|(_, file)| file).collect();
        let base = Base {
            serial: SERIAL.fetch_add(1, Relaxed),
            ids: files.iter().map(|file| file.id).collect(),
            rows: files.iter().map(|file| file.data.rows).sum(),
            bytes: files.iter().map(|file| file.data.size).sum(),
            files,
            manifests,
            bounds: Mutex::default(),
        };
        Ok(Self { base: Arc::new(base), removed: HashSet::new(), added: Vec::new(), has_duplicates })
    }

    /// Returns `None` if the snapshot needs a base of its own.
    async fn derive(scan: &Scan, base: &Arc<Base>) -> Result<Option<Self>> {
        let present: HashSet<_> = scan.manifest_keys().map(Some).collect();
        let gone = || base.manifests.iter().filter(|(key, _)| !present.contains(*key)).map(|(_, files)| files);
        if present.len() != scan.manifest_keys().count() || gone().map(Vec::len).sum::<usize>() > CHANGES_MAX {
            return Ok(None);
        }
        let (listed, has_duplicates) = sorted(scan.files_of(|key| !base.manifests.contains_key(&Some(key))).await?);
        if has_duplicates || listed.len() > CHANGES_MAX {
            return Ok(None);
        }
        let (mut removed, mut added) = (gone().flatten().copied().collect::<HashSet<_>>(), Vec::new());
        for (_, file) in listed {
            let Ok(at) = base.ids.binary_search(&file.id) else {
                added.push(file);
                continue;
            };
            // The file has moved to another manifest. Its deletes depend on its sequence number and its partition.
            let placement = |file: &DataFile| (file.sequence_number, file.spec_id, file.partition);
            if !removed.remove(&at) || placement(&base.files[at].data) != placement(&file.data) {
                return Ok(None);
            }
        }
        Ok(Some(Self { base: base.clone(), removed, added, has_duplicates: false }))
    }

    pub fn len(&self) -> usize {
        self.base.files.len() - self.removed.len() + self.added.len()
    }

    pub fn numbers(&self) -> impl Iterator<Item = usize> {
        (0..self.base.files.len() + self.added.len()).filter(|number| !self.removed.contains(number))
    }

    pub fn iter(&self) -> impl Iterator<Item = &LiveFile> {
        self.numbers().map(|number| &self[number])
    }

    pub fn number_of(&self, id: Id) -> Option<usize> {
        match self.base.ids.binary_search(&id) {
            Ok(at) => (!self.removed.contains(&at)).then_some(at),
            Err(_) => self.added.binary_search_by_key(&id, |file| file.id).ok().map(|at| self.base.files.len() + at),
        }
    }

    /// Returns the serial number of the base, and its files, which this state may lack.
    pub fn shared(&self) -> (u64, &[Id]) {
        (self.base.serial, &self.base.ids)
    }

    /// Returns the files that the base lacks.
    pub fn added(&self) -> &[LiveFile] {
        &self.added
    }

    fn total(&self, of_base: u64, of_file: impl Fn(&DataFile) -> u64) -> u64 {
        let removed: u64 = self.removed.iter().map(|at| of_file(&self.base.files[*at].data)).sum();
        of_base - removed + self.added.iter().map(|file| of_file(&file.data)).sum::<u64>()
    }

    pub fn rows(&self) -> u64 {
        self.total(self.base.rows, |file| file.rows)
    }

    pub fn bytes(&self) -> u64 {
        self.total(self.base.bytes, |file| file.size)
    }

    /// Returns a range that has the keys of all files in an index, and perhaps those of files that have been removed.
    pub fn bounds(&self, index: Id, of_file: impl Fn(&DataFile) -> Option<Bounds>) -> Option<Bounds> {
        let union = |all: Bounds, next: Bounds| (all.0.min(next.0), all.1.max(next.1));
        let of_all = |files: &[LiveFile]| files.iter().filter_map(|file| of_file(&file.data)).reduce(union);
        let of_base = lock(&self.base.bounds).entry(index).or_insert_with(|| of_all(&self.base.files)).clone();
        of_base
            .filter(|_| self.removed.len() < self.base.files.len())
            .into_iter()
            .chain(of_all(&self.added))
            .reduce(union)
    }

    pub fn ids(&self) -> Ids {
        let (removed, added) = (self.removed.clone(), self.added.iter().map(|file| file.id).collect());
        Ids { base: self.base.ids.clone(), removed, added }
    }
}

impl std::ops::Index<usize> for Files {
    type Output = LiveFile;

    fn index(&self, number: usize) -> &LiveFile {
        self.base.files.get(number).unwrap_or_else(|| &self.added[number - self.base.files.len()])
    }
}

/// The IDs of some [`Files`], which take much less memory.
#[derive(Default)]
pub struct Ids {
    base: Arc<[Id]>,
    removed: HashSet<usize>,
    added: Vec<Id>,
}

impl Ids {
    pub fn contains(&self, id: Id) -> bool {
        self.base
            .binary_search(&id)
            .map_or_else(|_| self.added.binary_search(&id).is_ok(), |at| !self.removed.contains(&at))
    }
}
