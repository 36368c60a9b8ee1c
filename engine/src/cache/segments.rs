//! The files of the disk cache: a sequence of segments to which entries are appended, and of which the oldest is evicted.
//!
//! A segment consists of a file with the bytes of its entries and a file with a record for each of them. Any part of an entry
//! can therefore be read with one system call, like a part of a local data file.
//!
//! The disk cache of `foyer` 0.22 is no substitute. It loads only whole entries, on another thread. Even with an entry for each
//! page of 8 kB, it takes 17 µs instead of 3 for a warm page, and 500 µs instead of 36 for a block. Its `clear` also leaves
//! the bytes of the entries in its files, which an erasure must not do.
//!
//! Nothing is synced. A crash or damage can thus leave any bytes in both files, so a record has the checksum of its entry.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use bytes::{Buf, BufMut, Bytes};

use super::Key;

const ENTRIES_PREFIX: &str = "entries-";
const RECORDS_PREFIX: &str = "records-";
/// Earlier releases began the names of their segments with this. Those are only deleted.
const FORMER_PREFIX: &str = "foyer-storage-direct-fs-";
/// A record consists of the key, the offset, the length and the checksum.
const RECORD_BYTES: u64 = 16 + 8 + 4 + 4;
/// A record with this offset says that its key was removed.
const REMOVED: u64 = u64::MAX;

#[derive(Clone, Copy)]
struct Record {
    offset: u64,
    length: u32,
    checksum: u32,
}

impl Record {
    fn encode(&self, key: Key) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(RECORD_BYTES as usize);
        bytes.put_u128_le(key.0);
        bytes.put_u64_le(self.offset);
        bytes.put_u32_le(self.length);
        bytes.put_u32_le(self.checksum);
        bytes
    }

    fn decode(mut bytes: &[u8]) -> (Key, Self) {
        let key = Key(bytes.get_u128_le());
        (key, Self { offset: bytes.get_u64_le(), length: bytes.get_u32_le(), checksum: bytes.get_u32_le() })
    }
}

/// The checksum includes the key, so that a damaged record cannot give one key the bytes of another.
fn checksum(key: Key, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&key.0.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

struct Segment {
    number: u64,
    entries: Arc<File>,
    entry_bytes: u64,
    /// The key of each record.
    keys: Vec<Key>,
}

impl Segment {
    fn record_bytes(&self) -> u64 {
        self.keys.len() as u64 * RECORD_BYTES
    }

    fn bytes(&self) -> u64 {
        self.entry_bytes + self.record_bytes()
    }
}

#[derive(Default)]
struct Written {
    /// The oldest is first.
    segments: VecDeque<Segment>,
    /// The file with the records of the last segment. The other segments only need one descriptor.
    records: Option<File>,
}

pub struct Segments {
    directory: PathBuf,
    segment_bytes: u64,
    capacity: u64,
    /// A thread that needs both locks takes this one first.
    written: Mutex<Written>,
    places: RwLock<HashMap<Key, (Arc<File>, Record)>>,
}

impl Segments {
    /// Reads the records of the segments that a directory has, and deletes those that are unreadable or do not fit.
    pub fn open(directory: &Path, segment_bytes: u64, capacity: u64) -> io::Result<Self> {
        let (written, places) = Default::default();
        let opened = Self { directory: directory.to_owned(), segment_bytes, capacity, written, places };
        let found = files(directory)?;
        let number_of = |path: &PathBuf| path.file_name()?.to_str()?.strip_prefix(ENTRIES_PREFIX)?.parse::<u32>().ok();
        let mut numbers = Vec::from_iter(found.iter().filter_map(number_of).map(u64::from));
        numbers.sort_unstable();
        let segments: VecDeque<_> = numbers.into_iter().filter_map(|number| opened.load(number).ok()).collect();
        let kept = Vec::from_iter(segments.iter().flat_map(|segment| opened.paths(segment.number)));
        found.iter().filter(|path| !kept.contains(path)).try_for_each(fs::remove_file)?;
        let mut written = Written { segments, records: None };
        opened.make_room(&mut written, 0)?;
        *opened.lock() = written;
        Ok(opened)
    }

    pub fn has(&self, key: Key) -> bool {
        self.place(key).is_some()
    }

    /// Returns an entry after verifying it.
    pub fn get(&self, key: Key) -> io::Result<Option<Bytes>> {
        let Some((file, record)) = self.place(key) else { return Ok(None) };
        let mut bytes = vec![0; record.length as usize];
        file.read_exact_at(&mut bytes, record.offset)?;
        if checksum(key, &bytes) != record.checksum {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Some(bytes.into()))
    }

    /// Fills `output` from an offset within an entry, and returns whether the entry has those bytes. They are not verified.
    pub fn read_part(&self, key: Key, offset: u64, output: &mut [u8]) -> io::Result<bool> {
        match self.place(key) {
            Some((file, record)) if offset + output.len() as u64 <= record.length.into() => {
                file.read_exact_at(output, record.offset + offset).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    pub fn add(&self, key: Key, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let mut written = self.lock();
        let (entries, range) = self.reserve(&mut written, length.into())?;
        entries.write_all_at(bytes, range.start)?;
        let record = Record { offset: range.start, length, checksum: checksum(key, bytes) };
        written.append(key, &record)?;
        self.places.write().unwrap_or_else(PoisonError::into_inner).insert(key, (entries, record));
        Ok(())
    }

    /// Removes an entry, so that it does not return after a restart either. Its bytes stay until their segment is evicted.
    pub fn remove(&self, key: Key) -> io::Result<()> {
        if !self.has(key) {
            return Ok(());
        }
        let mut written = self.lock();
        self.places.write().unwrap_or_else(PoisonError::into_inner).remove(&key);
        self.reserve(&mut written, 0)?;
        written.append(key, &Record { offset: REMOVED, length: 0, checksum: 0 })
    }

    /// Discards all entries together with their bytes.
    pub fn erase(&self) -> io::Result<()> {
        let mut written = self.lock();
        *written = Written::default();
        self.places.write().unwrap_or_else(PoisonError::into_inner).clear();
        erase(&self.directory)
    }

    fn place(&self, key: Key) -> Option<(Arc<File>, Record)> {
        self.places.read().unwrap_or_else(PoisonError::into_inner).get(&key).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn paths(&self, number: u64) -> [PathBuf; 2] {
        [ENTRIES_PREFIX, RECORDS_PREFIX].map(|prefix| self.directory.join(format!("{prefix}{number}")))
    }

    fn load(&self, number: u64) -> io::Result<Segment> {
        let [entries, records] = self.paths(number);
        let (entries, records) = (Arc::new(open_file(&entries)?), fs::read(records)?);
        let (entry_bytes, mut keys) = (entries.metadata()?.len(), Vec::new());
        let mut places = self.places.write().unwrap_or_else(PoisonError::into_inner);
        for (key, record) in
            records.as_chunks::<{ RECORD_BYTES as usize }>().0.iter().map(|bytes| Record::decode(bytes))
        {
            keys.push(key);
            // This is also false for a removal, and for an entry whose bytes did not reach the disk before a crash.
            if record.offset.saturating_add(record.length.into()) <= entry_bytes {
                places.insert(key, (entries.clone(), record));
            } else {
                places.remove(&key);
            }
        }
        Ok(Segment { number, entries, entry_bytes, keys })
    }

    /// Evicts the oldest segments until some more bytes fit.
    fn make_room(&self, written: &mut Written, bytes: u64) -> io::Result<()> {
        while written.segments.iter().map(Segment::bytes).sum::<u64>() + bytes > self.capacity
            && let Some(oldest) = written.segments.pop_front()
        {
            let mut places = self.places.write().unwrap_or_else(PoisonError::into_inner);
            for key in &oldest.keys {
                // A later segment may have the key too.
                if places.get(key).is_some_and(|(file, _)| Arc::ptr_eq(file, &oldest.entries)) {
                    places.remove(key);
                }
            }
            drop(places);
            self.paths(oldest.number).iter().try_for_each(fs::remove_file)?;
        }
        Ok(())
    }

    /// Prepares the last segment for one more record, and returns the place for the bytes of its entry.
    fn reserve(&self, written: &mut Written, length: u64) -> io::Result<(Arc<File>, Range<u64>)> {
        let number = written.segments.back().map_or(0, |last| last.number + 1);
        self.make_room(written, length + RECORD_BYTES)?;
        let mut last = match written.segments.pop_back_if(|last| last.bytes() < self.segment_bytes) {
            Some(last) => last,
            None => {
                written.records = None;
                let entries = Arc::new(open_file(&self.paths(number)[0])?);
                Segment { number, entries, entry_bytes: 0, keys: Vec::new() }
            }
        };
        let (entries, range) = (last.entries.clone(), last.entry_bytes..last.entry_bytes + length);
        let [_, records] = self.paths(last.number);
        last.entry_bytes = range.end;
        written.segments.push_back(last);
        if written.records.is_none() {
            written.records = Some(open_file(&records)?);
        }
        Ok((entries, range))
    }
}

impl Written {
    fn append(&mut self, key: Key, record: &Record) -> io::Result<()> {
        let (last, records) = self.segments.back_mut().zip(self.records.as_ref()).ok_or(io::ErrorKind::NotFound)?;
        records.write_all_at(&record.encode(key), last.record_bytes())?;
        last.keys.push(key);
        Ok(())
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Returns the files of the cache. Its directory may have others too.
pub fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let (entry, prefixes) = (entry?, [ENTRIES_PREFIX, RECORDS_PREFIX, FORMER_PREFIX]);
        let has_number = |name: &str, prefix| name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u64>().is_ok());
        if entry.file_name().to_str().is_some_and(|name| prefixes.iter().any(|prefix| has_number(name, *prefix))) {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Deletes the files of the cache durably.
pub fn erase(directory: &Path) -> io::Result<()> {
    files(directory)?.iter().try_for_each(fs::remove_file)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        Key::default().block(number)
    }

    fn content(number: u64) -> Vec<u8> {
        (0..number * 37 % 900).map(|at| (at * 31 + number) as u8).collect()
    }

    fn open(directory: &Path) -> Segments {
        Segments::open(directory, 4000, 20_000).unwrap()
    }

    fn size(directory: &Path) -> u64 {
        files(directory).unwrap().iter().map(|path| path.metadata().unwrap().len()).sum()
    }

    #[test]
    fn the_newest_entries_stay_within_the_capacity_and_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        for round in 0..10 {
            let segments = open(directory.path());
            for number in round * 20..(round + 1) * 20 {
                segments.add(key(number), &content(number)).unwrap();
                assert!(size(directory.path()) <= 20_000);
            }
        }
        let segments = open(directory.path());
        assert_eq!(segments.get(key(100)).unwrap(), None);
        for number in 175..200 {
            assert_eq!(segments.get(key(number)).unwrap().unwrap(), content(number));
        }
        drop(segments);
        Segments::open(directory.path(), 4000, 10_000).unwrap();
        assert!((1..=10_000).contains(&size(directory.path())));
    }

    #[test]
    fn a_part_is_read_only_from_within_its_entry() {
        let directory = tempfile::tempdir().unwrap();
        let (segments, mut part) = (open(directory.path()), [0; 7]);
        [1, 2].iter().for_each(|number| segments.add(key(*number), &content(*number)).unwrap());
        assert!(segments.read_part(key(1), 30, &mut part).unwrap());
        assert_eq!(part, content(1)[30..]);
        assert!(!segments.read_part(key(1), 31, &mut part).unwrap());
        assert!(!segments.read_part(key(3), 0, &mut part).unwrap());
    }

    #[test]
    fn a_removed_entry_does_not_return_and_a_replaced_one_outlives_its_first_segment() {
        let directory = tempfile::tempdir().unwrap();
        let segments = open(directory.path());
        [1, 2].iter().for_each(|number| segments.add(key(*number), b"former").unwrap());
        segments.remove(key(1)).unwrap();
        assert_eq!(open(directory.path()).get(key(1)).unwrap(), None);
        (10..14).for_each(|number| segments.add(key(number), &[0; 4000]).unwrap());
        segments.add(key(2), b"later").unwrap();
        segments.add(key(14), &[0; 4000]).unwrap();
        assert_eq!(segments.get(key(10)).unwrap(), None);
        assert_eq!(segments.get(key(2)).unwrap().unwrap(), &b"later"[..]);
    }

    #[test]
    fn damage_never_gives_other_bytes() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut lost = 0;
        for _ in 0..100 {
            let directory = tempfile::tempdir().unwrap();
            let segments = open(directory.path());
            (1..20).for_each(|number| segments.add(key(number), &content(number)).unwrap());
            for path in files(directory.path()).unwrap() {
                let mut bytes = fs::read(&path).unwrap();
                let at = random.usize(..bytes.len());
                if random.bool() {
                    bytes[at] ^= 1 << random.u8(..8)
                } else {
                    bytes.truncate(at)
                }
                fs::write(path, bytes).unwrap();
            }
            let segments = open(directory.path());
            segments.add(key(20), &content(20)).unwrap();
            assert_eq!(segments.get(key(20)).unwrap().unwrap(), content(20));
            for number in 1..20 {
                match segments.get(key(number)) {
                    Ok(Some(bytes)) => assert_eq!(bytes, content(number)),
                    _ => lost += 1,
                }
            }
        }
        assert!(lost > 100);
    }

    #[test]
    fn only_files_of_the_cache_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let (former, foreign) =
            (directory.path().join(format!("{FORMER_PREFIX}01")), directory.path().join("entries-x"));
        [&former, &foreign].iter().for_each(|path| fs::write(path, "rows").unwrap());
        let segments = open(directory.path());
        assert!(!former.exists());
        segments.add(key(1), &content(1)).unwrap();
        segments.erase().unwrap();
        assert_eq!((segments.get(key(1)).unwrap(), size(directory.path())), (None, 0));
        assert!(foreign.exists());
        segments.add(key(2), &content(2)).unwrap();
        assert_eq!(open(directory.path()).get(key(2)).unwrap().unwrap(), content(2));
    }
}
