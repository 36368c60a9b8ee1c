//! Keeps the sums of the data files, by reading them as a statement on the table will.
//!
//! A file never changes, but it can lose rows. Its sum is therefore valid while it has as many rows as the lake says are left.

use std::collections::{BTreeMap, HashMap};

use super::sums::{Step, Sum, Tally};
use crate::{
    convert::row_hash::Hasher,
    engine::{row_set, rowid},
    error::Result,
    fdw::Nested,
    gucs,
    pg::{interrupts, io, memory::RowMemory, privilege},
    table::{
        cold_reader::ColdReader,
        first_pass::{relations::inconsistent, step_limit::StepLimit},
        lake::Lake,
        scan::cold_scan::Request,
    },
};

/// One query reads files until they have this many rows.
const QUERY_ROWS: u64 = 1_000_000;
/// The rows between two looks for sessions that wait.
const CHUNK_ROWS: usize = 10_000;

/// Names the file of a row in a way that other transactions understand.
fn key_of(id: u64) -> u64 {
    rowid::resolve(id, |name, _| io::hash(name.as_bytes()))
}

pub fn subtract(tally: &mut Tally, id: u64, hash: u64) {
    if let Some(sum) = tally.files.get_mut(&key_of(id)) {
        *sum -= Sum::of_row(hash);
    }
}

/// Forgets the sums that are no longer valid, and computes some of the missing ones. Returns whether none is missing.
pub fn update(step: Step<'_>, tally: &mut Tally, cutoff: &str) -> Result<bool> {
    let lake = Lake::of(step.table)?.filter(|lake| lake.is_hidden);
    let lake = lake.ok_or_else(|| inconsistent(step.table.oid(), "its cutoff has moved"))?.without_cutoff();
    let listing = Request { needs: &|_| false, ..Request::all(step.table, step.snapshot) };
    let live = ColdReader::open((step.table, &lake), &listing).whole_files()?;

    let (former, mut missing) = (std::mem::take(&mut tally.files), Vec::new());
    for (file, rows) in live.counts() {
        match former.get(&key_of(file)).filter(|sum| sum.rows == rows as i64 && tally.cutoff == cutoff) {
            Some(sum) => _ = tally.files.insert(key_of(file), *sum),
            None => missing.push((file, rows)),
        }
    }
    cutoff.clone_into(&mut tally.cutoff);

    let (mut limit, mut rows_read) = (StepLimit::begin(), 0);
    while !missing.is_empty() && !limit.is_reached(rows_read) {
        let (mut files, enough) = (Vec::new(), rows_read + QUERY_ROWS.min(gucs::maintenance::pass_batch_rows()));
        while rows_read < enough
            && let Some((file, rows)) = missing.pop()
        {
            files.push(rowid::resolve(file, |name, _| name.to_owned()));
            rows_read += rows;
        }
        let Some(sums) = read(step, &lake, files, cutoff, &mut limit)? else { return Ok(false) };
        tally.files.extend(sums);
    }
    Ok(missing.is_empty())
}

/// Returns the sums of some files, or `None` if it has given way to another session.
fn read(
    step: Step<'_>,
    lake: &Lake,
    files: Vec<String>,
    cutoff: &str,
    limit: &mut StepLimit,
) -> Result<Option<BTreeMap<u64, Sum>>> {
    let bound = lake.row_cutoff.and_then(|hiding| hiding.at(cutoff).time());
    let request = Request { nested: Nested { files, ..Nested::default() }, ..Request::all(step.table, step.snapshot) };
    let (mut scan, hasher) = (ColdReader::open((step.table, lake), &request), Hasher::new(step.table.descriptor()));
    let (mut sums, mut memory) = (HashMap::<u64, Sum>::new(), RowMemory::new());
    let mut read_chunk = || {
        for _ in 0..CHUNK_ROWS {
            let Some(id) = scan.next()? else { return Ok(true) };
            if bound.is_some_and(|bound| !bound.is_above(scan.row())) {
                return Err(inconsistent(step.table.oid(), "its cutoff would hide a cold row"));
            }
            // SAFETY: the scan returns rows of the table, and the hash is a number.
            let hash = unsafe { memory.run(|| hasher.of(scan.row())) };
            *sums.entry(row_set::split(id).0).or_default() += Sum::of_row(hash);
        }
        Ok(false)
    };
    let is_complete = loop {
        interrupts::serve();
        // The conversion of a value can run the owner's code.
        let is_complete = privilege::as_restricted_owner(step.table.class().relowner, &mut read_chunk)?;
        if is_complete || limit.has_waiters() {
            break is_complete;
        }
    };
    scan.close();
    Ok(is_complete.then(|| sums.into_iter().map(|(file, sum)| (key_of(file), sum)).collect()))
}
