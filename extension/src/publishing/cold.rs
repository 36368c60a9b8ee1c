//! Compares the live rows of a real table's data files with those that were exported from them, and exports the new ones.
//!
//! A data file never changes, so a row is new only if its position is. The ordinary scan applies the delete files and the
//! cutoff, and chooses the state of the lake that the snapshot sees.

use std::{
    collections::{BTreeMap, HashMap},
    time::Instant,
};

use coldfront_core::{frame::FileChoice, publishing::rows::Rows};
use roaring::{RoaringBitmap, RoaringTreemap};

use super::{
    output::{Output, Projection},
    state::Leaf,
};
use crate::{
    delta::search,
    engine::{
        row_set::{self, RowSet},
        rowid,
    },
    error::Result,
    fdw::Nested,
    pg::{
        handles::{Rel, Snapshot},
        interrupts,
    },
    table::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request},
};

/// One query reads files until they have this many rows to export.
const QUERY_ROWS: u64 = 2_000_000;
const QUERY_FILES: usize = 256;
/// The budget is checked after this many rows.
const CHUNK_ROWS: usize = 256;

pub struct Cold<'a> {
    pub table: Rel<'a>,
    pub lake: &'a Lake,
    pub snapshot: Snapshot<'a>,
}

fn name_of(file: u64) -> String {
    rowid::resolve(file, |name, _| name.to_owned())
}

fn source_of(state: &Leaf, file: u64) -> String {
    format!("{} {}", state.cold_prefix, name_of(file))
}

fn widened(positions: &RoaringBitmap) -> RoaringTreemap {
    RoaringTreemap::from_bitmaps([(0, positions.clone())])
}

impl<'a> Cold<'a> {
    /// Opens a scan that ignores tombstones.
    fn open(&self, lake: &Lake, needs: &dyn Fn(i16) -> bool, nested: Nested) -> ColdReader<'a> {
        let nested = Nested { with_deleted: true, needs_only_values: true, may_stop_early: true, ..nested };
        ColdReader::open((self.table, lake), &Request { needs, nested, ..Request::all(self.table, self.snapshot) })
    }

    /// Reads the IDs of the rows of some files, or of all if none is named.
    fn scan_ids(&self, files: Vec<String>) -> Result<RowSet> {
        let (mut scan, mut rows) =
            (self.open(self.lake, &|_| false, Nested { files, ..Nested::default() }), RowSet::default());
        while let Some(id) = scan.next()? {
            rows.insert(id);
            if id.is_multiple_of(CHUNK_ROWS as u64) {
                interrupts::serve_or_give_way();
            }
        }
        scan.close();
        Ok(rows)
    }

    /// Returns the cold rows that the snapshot sees. Usually the manifests and the delete files suffice.
    fn live_rows(&self, state: &Leaf, exported: &Rows) -> Result<RowSet> {
        if self.lake.is_hidden {
            return Ok(RowSet::default());
        }
        let replaced = search::replaced_rows_in(self.lake.delta, self.snapshot)?;
        let mut live = self.open(&self.lake.without_cutoff(), &|_| false, Nested::default()).whole_files()?;
        if live.is_empty() {
            // The engine does not list the files of format version 3.
            live = self.scan_ids(Vec::new())?;
        } else if self.lake.upper_bound.is_some() {
            live.remove_all(&replaced);
            // The archiver copies rows before it moves the cutoff past them.
            let has_same_cutoff = state.cutoff == self.cutoff();
            let is_known = |file, rows: &RoaringBitmap| {
                has_same_cutoff
                    && exported.get(&source_of(state, file)).is_some_and(|known| widened(rows).is_subset(known))
            };
            let mut unknown = live.split_off(|file, rows| !is_known(file, rows));
            if !unknown.is_empty() {
                let file_choice = Some(FileChoice::Named(unknown.files().map(name_of).collect()));
                let below =
                    self.open(self.lake, &|_| false, Nested { file_choice, ..Nested::default() }).whole_files()?;
                unknown.remove_all(&below);
                live.add_all(&below);
            }
            for files in Vec::from_iter(unknown.files()).chunks(QUERY_FILES) {
                live.add_all(&self.scan_ids(files.iter().copied().map(name_of).collect())?);
            }
        }
        live.remove_all(&replaced);
        Ok(live)
    }

    fn cutoff(&self) -> Option<String> {
        self.lake.upper_bound.map(|cutoff| format!("{cutoff:?}"))
    }

    /// Takes the rows that are still live out of `exported`, and returns how many others are left to export.
    ///
    /// # Safety
    /// The projection was made for the table.
    pub unsafe fn compare(
        &self,
        projection: &Projection,
        state: &mut Leaf,
        exported: &mut Rows,
        output: &mut Output,
    ) -> Result<u64> {
        let start = Instant::now();
        let live = self.live_rows(state, exported)?;
        state.cutoff = self.cutoff();
        // The files are read in the order of their names, which does not depend on this transaction.
        let mut wanted = BTreeMap::new();
        for (file, rows) in live.bitmaps() {
            let (source, rows) = (source_of(state, file), widened(rows));
            let former = exported.take(&source);
            let new = &rows - &former;
            exported.add(&source, former - &rows);
            wanted.extend(
                new.bitmaps().next().filter(|(_, new)| !new.is_empty()).map(|(_, new)| (source, (file, new.clone()))),
            );
        }
        let mut remaining: u64 = wanted.values().map(|(_, rows)| rows.len()).sum();
        output.clock.excuse(start);
        while !wanted.is_empty() && !output.is_full() {
            let (mut rows, mut sources) = (RowSet::default(), HashMap::new());
            while rows.len() < QUERY_ROWS
                && sources.len() < QUERY_FILES
                && let Some((source, (file, positions))) = wanted.pop_first()
            {
                rows.insert_file(file, positions);
                sources.insert(file, source);
            }
            let mut excluded = live.clone().split_off(|file, _| sources.contains_key(&file));
            excluded.remove_all(&rows);
            // SAFETY: the condition on the projection is the same.
            remaining -= unsafe { self.export(projection, (&rows, &sources), excluded, output) }?;
        }
        Ok(remaining)
    }

    /// Returns how many of the rows it has exported. Another program may have replaced their file meanwhile.
    ///
    /// # Safety
    /// As for [`Self::compare`].
    unsafe fn export(
        &self,
        projection: &Projection,
        (rows, sources): (&RowSet, &HashMap<u64, String>),
        excluded: RowSet,
        output: &mut Output,
    ) -> Result<u64> {
        // A distant store can take longer than the step to deliver the first rows.
        let mut opened = Some(Instant::now());
        let nested = Nested { files: rows.files().map(name_of).collect(), excluded, ..Nested::default() };
        let (mut scan, mut count) = (self.open(self.lake, &|number| projection.needs(number), nested), 0);
        let (mut ids, mut has_ended) = (Vec::with_capacity(CHUNK_ROWS), false);
        while !has_ended && (count == 0 || !output.is_full()) {
            interrupts::serve_or_give_way();
            ids.clear();
            for _ in 0..CHUNK_ROWS {
                match scan.next()? {
                    Some(id) if rows.contains(id) => {
                        // SAFETY: the scan returns rows of the table.
                        unsafe { output.add(projection, scan.row()) }?;
                        ids.push(row_set::split(id));
                    }
                    Some(_) => {}
                    None => {
                        has_ended = true;
                        break;
                    }
                }
            }
            opened.take().into_iter().for_each(|start| output.clock.excuse(start));
            for of_file in ids.chunk_by(|one, next| one.0 == next.0) {
                let positions: Vec<u64> = of_file.iter().map(|(_, position)| u64::from(*position)).collect();
                output.note_sources(&sources[&of_file[0].0], &positions);
            }
            count += ids.len() as u64;
        }
        scan.close();
        Ok(count)
    }
}
