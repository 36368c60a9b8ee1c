//! Builds bare filters for the files that a unique index has no room for.
//!
//! Without a filter for every file, each new random key would have to be looked for with a scan. A bare filter takes only a
//! part of the space of a run, so it displaces runs, and is evicted after them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::base::{self, Error, MINUTE_MS, Result, lock, now_ms};
use super::files::disk::Destination;
use super::files::run::Run;
use super::files::segment::KeyHashes;
use super::jobs::Lane;
use super::registry::View;
use super::source::data_file::OpenFile;
use super::source::files::LiveFile;
use super::source::state::State;
use super::store::Purpose;
use super::target::Target;

/// A filter takes this many rows, or one file. Their hashes are in memory while it is built.
const FILTER_ROWS: u64 = 8_000_000;

impl Target {
    /// Returns the files that have no filter and will get no run.
    fn needing_filters<'a>(&self, state: &'a State, view: &View) -> Vec<&'a LiveFile> {
        let contents = lock(&self.index.contents);
        let has_filters = self.layout.definition.is_unique && !self.layout.is_computed();
        let Some((last, _)) = contents.no_room.as_ref().filter(|_| has_filters && contents.filter_retry_ms <= now_ms())
        else {
            return Vec::new();
        };
        let files = view.unfiltered.iter().map(|number| &state.files[*number]);
        files.filter(|file| file.data.sequence_number <= *last).collect()
    }

    pub fn filter_later(&self, state: &Arc<State>, view: &View) {
        if self.needing_filters(state, view).is_empty() || self.index.is_filtering.swap(true, Relaxed) {
            return;
        }
        let (target, state) = (self.clone(), state.clone());
        let job = move || {
            if let Err(error) = target.filter_all(&state) {
                tracing::debug!(%error, "could not build the filters of an index");
                lock(&target.index.contents).filter_retry_ms = now_ms() + 10 * MINUTE_MS;
            }
            target.index.is_filtering.store(false, Relaxed);
        };
        if !self.store.jobs.add(Lane::Long, job) {
            self.index.is_filtering.store(false, Relaxed);
        }
    }

    /// A new filter may evict a run, whose files then need one too.
    fn filter_all(&self, state: &State) -> Result<()> {
        let is_canceled = &|| !self.index.is_wanted();
        loop {
            let (mut files, mut rows) = (self.needing_filters(state, &*self.view(state, is_canceled)?), 0);
            files.retain(|file| {
                rows += file.data.rows;
                rows - file.data.rows < FILTER_ROWS
            });
            if files.is_empty() {
                return Ok(());
            }
            let (mut keys, erasures) = (KeyHashes::default(), self.table.erasures.load(Relaxed));
            for file in &files {
                let opened = base::wait(&state.io.objects, is_canceled, OpenFile::open(&state.io, &file.data))?;
                self.layout.read_entries(&opened, is_canceled, |key, _, _| {
                    keys.add(key);
                    Ok(())
                })?;
            }
            let prefix = self.table.prefix(self.index.id);
            let reserve = |bytes| self.store.reserve(bytes, Purpose::Build(&self.index, i64::MAX));
            let destination = Destination { disk: &self.store.disk, prefix: &prefix, reserve: &reserve };
            let filter = Run::of_filter(destination, files.iter().map(|file| file.member()).collect(), &keys)?;
            let mut contents = lock(&self.index.contents);
            if contents.definition.is_none() || self.table.erasures.load(Relaxed) != erasures {
                return Err(Error::Lost);
            }
            contents.add_filter(filter);
        }
    }
}
