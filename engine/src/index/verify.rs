//! Compares runs with their data files, and verifies the checksums of filters and row copies.

use coldfront_core::frame::Failure;
use coldfront_core::index::{Definition, filter};
use twox_hash::XxHash64;

use super::base::{self, Result, lock};
use super::files::cursor::{Cursor, START};
use super::files::run::Run;
use super::source::data_file::OpenFile;
use super::source::state::{State, Version};
use super::target::{Owner, Target};
use crate::request::IsCanceled;

impl Owner<'_> {
    /// Removes the runs and copies that are damaged, and returns their number.
    pub fn verify(self, version: &Version, index: &Definition, is_canceled: IsCanceled<'_>) -> Result<u64, Failure> {
        let Ok(target) = Target::new(self.store, self.table(&version.metadata), &version.metadata, index) else {
            return Ok(0);
        };
        let state = target.table.state(version, is_canceled)?;
        for run in target.index.runs() {
            compare(&target, &state, &run, is_canceled).or_else(|error| error.tolerate(&version.objects))?;
        }
        let copies: Vec<_> = lock(&target.table.copies).values().cloned().collect();
        for copy in copies {
            digests(&copy.run, is_canceled).map(drop).or_else(|error| error.tolerate(&version.objects))?;
        }
        Ok(target.table.remove_damaged(&target.index))
    }
}

/// The sum does not depend on the order of the entries.
fn add(digest: &mut u64, key: &[u8], position: u64, payload: &[u8]) {
    *digest = digest.wrapping_add(XxHash64::oneshot(XxHash64::oneshot(position, key), payload));
}

/// Reads all of a run from the disk, and returns a digest of the entries of each member.
fn digests(run: &Run, is_canceled: IsCanceled<'_>) -> Result<Vec<u64>> {
    let mut digests = vec![0; run.members.len()];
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
            has_row = cursor.step(false)?;
        }
        if let Some(extent) = segment.outline.filter
            && segment.file.read_unverified(extent)?
                != filter::build(segment.file.identity, &hashes, filter::BITS_PER_KEY)
        {
            return Err(segment.file.damaged());
        }
    }
    run.segments[run.segments.len() - 1].file.trailer().map(|_| digests)
}

fn compare(target: &Target, state: &State, run: &Run, is_canceled: IsCanceled<'_>) -> Result<()> {
    let members = run.members.iter().zip(digests(run, is_canceled)?);
    for (member, stored) in members.filter(|(member, _)| !member.is_void && !target.layout.is_computed()) {
        let Some(number) = state.number_of(member.id) else { continue };
        let file = base::wait(&state.io.objects, is_canceled, OpenFile::open(&state.io, &state.files[number].data))?;
        let mut expected = 0;
        target.layout.read_entries(&file, is_canceled, |key, position, payload| {
            add(&mut expected, key, position, payload);
            Ok(())
        })?;
        if stored != expected {
            return Err(run.segments[0].file.wrong());
        }
    }
    Ok(())
}
