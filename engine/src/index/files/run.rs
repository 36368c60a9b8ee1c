//! A run has the sorted entries of all rows of some data files. Its last segment ends with a header that names the others,
//! so the run exists once that file has its final name.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use coldfront_core::index::seek::{decode, encode};
use serde::{Deserialize, Serialize};

use super::block::Place;
use super::cursor::{Cursor, Input, Merged, START};
use super::disk::{Destination, DiskFile, TEMPORARY};
use super::packs::Numbering;
use super::segment::{KeyHashes, Outline, Segment, SegmentWriter};
use crate::index::base::{self, Error, Id, Result};
use crate::request::IsCanceled;

/// The extensions of the last segment of a run, of a [bare filter](Run::of_filter), and of any other segment.
pub const RUN: &str = "run";
pub const FILTER: &str = "keys";
pub const PART: &str = "part";
/// Long loops check for cancellation after this many rows.
pub const CHECK_ROWS: u64 = 1024;

/// A data file of a run.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Member {
    pub id: Id,
    pub rows: u64,
    pub sequence: i64,
    /// The file could not be read to its end, so its entries mean nothing.
    pub is_void: bool,
    /// The positions of the rows whose keys could not be computed.
    pub omitted: Vec<u64>,
}

fn numbering(members: &[Member]) -> Arc<Numbering> {
    Arc::new(Numbering::new(members.iter().map(|member| member.rows)))
}

pub struct Run {
    /// These are sorted by ID, so rows with equal keys have the same order in every run.
    pub members: Vec<Member>,
    /// There is at least one, and only a single one can be empty.
    pub segments: Vec<Segment>,
    pub is_merging: AtomicBool,
}

impl Run {
    /// Reads the header from the last segment, and takes the others from `parts`, by identity.
    pub fn load(last: DiskFile, parts: &mut HashMap<u64, DiskFile>) -> Result<Self> {
        let trailer = last.trailer()?;
        let ((members, mut outlines), rest): ((_, Vec<Outline>), _) = decode(&trailer).map_err(|_| Error::Lost)?;
        if !rest.is_empty() {
            let savings: Vec<_> = decode(rest).map_err(|_| Error::Lost)?.0;
            outlines.iter_mut().zip(savings).for_each(|(outline, savings)| outline.savings = savings);
        }
        parts.insert(last.identity, last);
        let find = |outline: Outline| Some((parts.remove(&outline.identity)?, outline));
        Ok(Self::new(members, outlines.into_iter().map(find).collect::<Option<_>>().ok_or(Error::Lost)?))
    }

    fn new(members: Vec<Member>, segments: Vec<(DiskFile, Outline)>) -> Self {
        let numbering = numbering(&members);
        let segment = |(file, outline)| Segment { file, outline, numbering: numbering.clone() };
        Self { members, segments: segments.into_iter().map(segment).collect(), is_merging: false.into() }
    }

    /// Writes a run that has only a filter. It proves that its files lack a key, but cannot find one.
    pub fn of_filter(destination: Destination<'_>, members: Vec<Member>, keys: &KeyHashes) -> Result<Self> {
        let (mut output, outline) = keys.write(destination)?;
        output.write_trailer(&encode(&(&members, vec![&outline])))?;
        Ok(Self::new(members, vec![(output.finish(FILTER)?, outline)]))
    }

    /// Returns the member for a data file, unless it is void.
    pub fn member(&self, file: Id) -> Option<&Member> {
        let at = self.members.binary_search_by_key(&file, |member| member.id).ok()?;
        Some(&self.members[at]).filter(|member| !member.is_void)
    }

    pub fn files(&self) -> impl DoubleEndedIterator<Item = &DiskFile> {
        self.segments.iter().map(|segment| &segment.file)
    }

    pub fn keep(&self) {
        self.files().for_each(|file| file.is_kept.store(true, SeqCst));
    }

    pub fn remove(&self) {
        self.files().rev().for_each(DiskFile::remove);
    }

    pub fn is_damaged(&self) -> bool {
        self.files().any(|file| file.is_damaged.load(SeqCst))
    }

    /// Whether the run has damage that a power failure does not explain.
    pub fn has_unexplained_damage(&self) -> bool {
        self.files().any(|file| file.is_damaged.load(SeqCst) && !file.may_be_torn.load(SeqCst))
    }

    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }

    pub fn rows(&self) -> u64 {
        self.segments.iter().map(|segment| segment.outline.rows).sum()
    }

    /// Returns the number of rows of whose keys the run has only the [beginnings](super::packs).
    pub fn abridged_rows(&self) -> u64 {
        self.segments.iter().map(|segment| segment.outline.savings.abridged_rows).sum()
    }

    pub fn is_abridged(&self) -> bool {
        self.abridged_rows() > 0
    }

    /// Returns the sequence number of the newest data file.
    pub fn sequence(&self) -> i64 {
        self.members.iter().map(|member| member.sequence).max().unwrap_or(0)
    }

    pub fn last(&self) -> Place<'_> {
        self.segments[self.segments.len() - 1].outline.last()
    }

    pub fn overlaps(&self, low: &[u8], high: &[u8]) -> bool {
        low <= self.last().0 && &self.segments[0].outline.first_key[..] < high
    }
}

pub struct RunWriter<'a> {
    destination: Destination<'a>,
    extension: &'static str,
    has_filters: bool,
    /// Set if keys may be abridged.
    numbering: Option<Arc<Numbering>>,
    segments: Vec<(DiskFile, Outline)>,
    current: SegmentWriter<'a>,
}

impl<'a> RunWriter<'a> {
    pub fn create(destination: Destination<'a>, extension: &'static str, has_filters: bool) -> Result<Self> {
        let current = SegmentWriter::create(destination, has_filters)?;
        Ok(Self { destination, extension, has_filters, numbering: None, segments: Vec::new(), current })
    }

    /// Lets the writer abridge keys. It must have no rows yet, and has to be finished with the same members.
    pub fn abridge(&mut self, members: &[Member]) {
        self.current.abridge(self.numbering.insert(numbering(members)).clone());
    }

    /// Places must ascend.
    pub fn push(&mut self, place: Place<'_>, payload: &[u8]) -> Result<()> {
        if self.current.is_full() {
            let mut next = SegmentWriter::create(self.destination, self.has_filters)?;
            if let Some(numbering) = &self.numbering {
                next.abridge(numbering.clone());
            }
            let (output, outline) = std::mem::replace(&mut self.current, next).end()?;
            let file = output.finish(if self.extension == TEMPORARY { TEMPORARY } else { PART })?;
            self.segments.push((file, outline));
        }
        self.current.push(place, payload)
    }

    /// Writes the rows of other runs, each with the new numbers of its members. A member without one is left out.
    pub fn merge<'r>(
        &mut self,
        runs: impl Iterator<Item = (&'r Run, &'r [Option<u32>])>,
        is_canceled: IsCanceled<'_>,
    ) -> Result<()> {
        let (mut rows, mut count) = (Merged::new(false), 0u64);
        for (run, numbers) in runs {
            assert!(!run.is_abridged(), "only whole keys can be merged");
            if let Some(cursor) = Cursor::open(&run.segments, START, false, false)? {
                rows.add(Input::new(cursor, Box::new(|member| numbers[member as usize])));
            }
        }
        while let Some(row) = rows.current() {
            if let (key, Some(file), position) = row.place() {
                self.push((key, file, position), row.cursor.payload())?;
            }
            rows.step()?;
            count += 1;
            if count.is_multiple_of(CHECK_ROWS) {
                base::check(is_canceled)?;
            }
        }
        Ok(())
    }

    pub fn finish(mut self, members: Vec<Member>) -> Result<Run> {
        let (mut output, outline) = self.current.end()?;
        let outlines: Vec<_> = self.segments.iter().map(|(_, outline)| outline).chain([&outline]).collect();
        let savings: Vec<_> = outlines.iter().map(|outline| &outline.savings).collect();
        output.write_trailer(&encode(&(&members, outlines, savings)))?;
        self.segments.push((output.finish(self.extension)?, outline));
        Ok(Run::new(members, self.segments))
    }
}
