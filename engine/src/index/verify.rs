//! Compares runs with their data files, and verifies the checksums of filters.

use coldfront_core::frame::Failure;
use coldfront_core::index::{Definition, filter};
use twox_hash::XxHash64;

use super::base::{self, Result};
use super::files::block::Place;
use super::files::cursor::{Cursor, START};
use super::files::packs;
use super::files::run::Run;
use super::source::data_file::OpenFile;
use super::source::state::{State, Version};
use super::target::{Owner, Target};
use crate::request::IsCanceled;

impl Owner<'_> {
    /// Removes the runs that are damaged, and returns their number.
    pub fn verify(self, version: &Version, index: &Definition, is_canceled: IsCanceled<'_>) -> Result<u64, Failure> {
        let Ok(target) = Target::new(self.store, self.table(&version.metadata), &version.metadata, index) else {
            return Ok(0);
        };
        let state = target.table.state(version, is_canceled)?;
        for run in target.index.runs() {
            compare(&target, &state, &run, is_canceled).or_else(|error| error.tolerate(&version.objects))?;
        }
        Ok(target.index.remove_damaged())
    }
}

/// The sum does not depend on the order of the entries.
fn add(digest: &mut u64, key: &[u8], position: u64, payload: &[u8]) {
    *digest = digest.wrapping_add(XxHash64::oneshot(XxHash64::oneshot(position, key), payload));
}

type OwnedPlace = (Vec<u8>, u32, u64);

/// For each pack of a run, the places between which its abridged rows lie, and the bits that it keeps of their keys.
#[derive(Default)]
struct Packs {
    ended: Vec<(OwnedPlace, OwnedPlace, usize)>,
    /// The last row with a whole key, and the bits of the abridged rows that have followed it.
    previous: OwnedPlace,
    kept_bits: Option<usize>,
}

impl Packs {
    /// Takes the rows of the run in their order.
    fn note(&mut self, cursor: &Cursor<'_>) {
        let (key, file, position) = cursor.place();
        let before = std::mem::replace(&mut self.kept_bits, cursor.kept_bits());
        if self.kept_bits.is_none() {
            self.ended.extend(before.map(|bits| (self.previous.clone(), (key.to_vec(), file, position), bits)));
            key.clone_into(&mut self.previous.0);
            (self.previous.1, self.previous.2) = (file, position);
        }
    }

    /// Returns what the run should have of a row's key, unless that is all of it.
    fn abridged_key(&self, place: Place<'_>) -> Option<Vec<u8>> {
        let compare = |(key, file, position): &OwnedPlace| (&key[..], *file, *position).cmp(&place);
        let (start, _, bits) = self.ended.get(self.ended.partition_point(|(_, end, _)| compare(end).is_le()))?;
        compare(start).is_lt().then(|| packs::lower_bound(place.0, *bits))
    }
}

/// Reads all of a run from the disk, and returns a digest of the entries of each member.
fn digests(run: &Run, is_canceled: IsCanceled<'_>) -> Result<(Vec<u64>, Packs)> {
    let (mut digests, mut packs) = (vec![0; run.members.len()], Packs::default());
    for segment in &run.segments {
        segment.file.close();
        segment.file.check_size()?;
        let Some(mut cursor) = Cursor::open(std::slice::from_ref(segment), START, false, false)? else { continue };
        let (mut hashes, mut has_row) = (Vec::new(), true);
        while has_row {
            base::check(is_canceled)?;
            let (key, file, position) = cursor.place();
            add(&mut digests[file as usize], key, position, cursor.payload());
            hashes.extend(segment.outline.filter.map(|_| filter::hash(key)));
            packs.note(&cursor);
            has_row = cursor.step(false)?;
        }
        // The filter cannot be built again from abridged keys, so only its checksums are verified then.
        let is_right = |stored: Vec<u8>| match segment.outline.savings.abridged_rows {
            0 => stored == filter::build(segment.file.identity, &hashes, filter::BITS_PER_KEY),
            _ => filter::is_intact(segment.file.identity, &stored),
        };
        if let Some(extent) = segment.outline.filter
            && !is_right(segment.file.read_unverified(extent)?)
        {
            return Err(segment.file.damaged());
        }
    }
    run.segments[run.segments.len() - 1].file.trailer().map(|_| (digests, packs))
}

fn compare(target: &Target, state: &State, run: &Run, is_canceled: IsCanceled<'_>) -> Result<()> {
    let (digests, packs) = digests(run, is_canceled)?;
    let members = run.members.iter().zip(digests).zip(0..);
    for ((member, stored), at) in members.filter(|((member, _), _)| !member.is_void && !target.layout.is_computed()) {
        let Some(number) = state.number_of(member.id) else { continue };
        let file = base::wait(&state.io.objects, is_canceled, OpenFile::open(&state.io, &state.files[number].data))?;
        let mut expected = 0;
        target.layout.read_entries(&file, is_canceled, |key, position, payload| {
            add(&mut expected, packs.abridged_key((key, at, position)).as_deref().unwrap_or(key), position, payload);
            Ok(())
        })?;
        if stored != expected {
            return Err(run.segments[0].file.wrong());
        }
    }
    Ok(())
}
