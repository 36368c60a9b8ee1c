//! The requests that build, describe and remove indexes.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::frame::Failure;
use coldfront_core::index::Definition;
use coldfront_core::index::requests::{Build, Coverage};
use coldfront_core::index::seek::CacheReport;
use coldfront_lake::parquet::small_pages;
use iceberg::spec::{FormatVersion, TableMetadata};

use super::base::{Error, Result, lock};
use super::build::Batches;
use super::files::run::Run;
use super::files::segment::Segment;
use super::prewarm;
use super::registry::{Table, View};
use super::source::files::LiveFile;
use super::source::keys::Layout;
use super::source::schema::Schema;
use super::source::state::{State, Version};
use super::target::{Owner, Target};
use crate::request::IsCanceled;

/// Unpacking less than this is not worth any advice.
const LARGE_PAGES_MIN_BYTES: u64 = 32 << 20;

impl Owner<'_> {
    pub fn cover(
        self,
        version: &Version,
        index: &Definition,
        build: Build,
        is_canceled: IsCanceled<'_>,
    ) -> Result<Coverage, Failure> {
        let describe = if build == Build::OnlyFilters { Target::describe_filters } else { Target::describe };
        self.describe_after(version, index, describe, is_canceled, |target, state| {
            if matches!(build, Build::Start | Build::Wait | Build::Prewarm) {
                target.note_use();
            }
            match build {
                Build::No | Build::OnlyFilters => Ok(()),
                Build::Resume if target.index.used_ms.load(Relaxed) == 0 => Ok(()),
                Build::Start | Build::Resume => {
                    target.note_wanted();
                    target.start_build(state, is_canceled)
                }
                Build::Wait => target.build_all(state, is_canceled),
                Build::Prewarm => {
                    target.build_all(state, is_canceled).and_then(|()| target.prewarm(state, is_canceled))
                }
            }
        })
    }

    pub fn add(
        self,
        version: &Version,
        index: &Definition,
        files: &[String],
        keys: Batches<'_>,
        is_canceled: IsCanceled<'_>,
    ) -> Result<Coverage, Failure> {
        self.describe_after(version, index, Target::describe, is_canceled, |target, state| {
            target.note_wanted();
            target.add_computed(state, files, keys, is_canceled)
        })
    }

    fn describe_after(
        self,
        version: &Version,
        index: &Definition,
        describe: fn(&Target, &State, IsCanceled<'_>) -> Result<Coverage>,
        is_canceled: IsCanceled<'_>,
        work: impl FnOnce(&Target, &Arc<State>) -> Result<()>,
    ) -> Result<Coverage, Failure> {
        let (table, metadata) = (self.table(&version.metadata), &version.metadata);
        let state = table.state(version, is_canceled)?;
        let layout = Layout::new(metadata, &Schema::of(metadata), index).ok().filter(|layout| !layout.is_computed());
        let bounds =
            layout.map(|layout| state.bounds(layout.id, |file| layout.bounds(file)[0].take()).unwrap_or_default());
        let needs_small_pages = needs_small_pages(&table, metadata, &state);
        let described = Target::new(self.store, table, metadata, index).and_then(|target| {
            // Backends open the filters by name, so a descriptor or a cached block must not hide a missing file.
            let runs = [target.index.runs(), target.index.filters()].concat();
            if runs.iter().flat_map(|run| run.files()).filter(|file| file.check_size().is_err()).count() > 0 {
                target.index.remove_damaged();
            }
            work(&target, &state)?;
            describe(&target, &state, is_canceled)
        });
        let described = described.or_else(|error| {
            let (obstacle, uncovered) = (Some(error.to_string()), state.files.iter().map(name_and_rows).collect());
            error.tolerate(&version.objects).map(|()| Coverage { obstacle, uncovered, ..Coverage::default() })
        })?;
        Ok(Coverage { rows: state.rows, bounds, needs_small_pages, ..described })
    }

    /// Removes the other indexes of a table.
    pub fn retain(self, metadata: &TableMetadata, kept: &[Definition]) {
        if kept.is_empty() {
            return self.remove_table(&metadata.uuid().to_string());
        }
        let schema = Schema::of(metadata);
        let kept: Vec<_> =
            kept.iter().filter_map(|index| Some(Layout::new(metadata, &schema, index).ok()?.id)).collect();
        self.table(metadata).indexes().iter().filter(|index| !kept.contains(&index.id)).for_each(|index| index.clear());
        self.store.note_more_room();
    }

    pub fn remove_table(self, uuid: &str) {
        let Some(table) = self.store.registry().get(&self.table_id(uuid)).cloned() else { return };
        table.clear();
        self.store.note_more_room();
    }
}

/// A rewrite pays once lookups have unpacked more from large pages than it would read itself.
fn needs_small_pages(table: &Table, metadata: &TableMetadata, state: &State) -> bool {
    let mut unpacked = lock(&table.large_page_bytes);
    unpacked.retain(|file, _| state.number_of(*file).is_some());
    unpacked.values().sum::<u64>() >= state.bytes.max(LARGE_PAGES_MIN_BYTES)
        && small_pages::are_wanted(metadata, true)
        && metadata.format_version() < FormatVersion::V3
}

fn name_and_rows(file: &LiveFile) -> (String, u64) {
    (file.data.url.to_string(), file.data.rows)
}

/// Whether a file is uncovered because the run omits some of its rows.
fn lacks_keys(run: &Run, state: &State, view: &View) -> bool {
    let mut partial = run.members.iter().filter(|member| !member.omitted.is_empty());
    partial.any(|member| view.uncovered.iter().any(|(number, _)| state.files[*number].id == member.id))
}

impl Target {
    /// The user has asked for this, so earlier failures do not count.
    fn build_all(&self, state: &Arc<State>, is_canceled: IsCanceled<'_>) -> Result<()> {
        let mut contents = lock(&self.index.contents);
        (contents.no_room, contents.unreadable, contents.was_evicted, contents.retry_ms) = Default::default();
        contents.filter_retry_ms = 0;
        drop(contents);
        let view = self.view(state, is_canceled)?;
        self.index.remove(|run| lacks_keys(run, state, &view));
        self.build(state, self.buildable(state, &*self.view(state, is_canceled)?), is_canceled)?;
        self.filter_later(state, &*self.view(state, is_canceled)?);
        Ok(())
    }

    /// Returns only what a key check needs, which takes no time for each file.
    fn describe_filters(&self, state: &State, is_canceled: IsCanceled<'_>) -> Result<Coverage> {
        let view = self.view(state, is_canceled)?;
        let segments = view.runs.iter().chain(&view.filters).flat_map(|run| &run.segments);
        let filters = segments.map(Segment::filters).collect::<Option<Vec<_>>>().map(|all| all.concat());
        let are_complete = self.layout.definition.is_unique && view.unfiltered.is_empty();
        Ok(Coverage { filters: filters.filter(|_| are_complete), ..Coverage::default() })
    }

    fn describe(&self, state: &State, is_canceled: IsCanceled<'_>) -> Result<Coverage> {
        let is_building =
            self.index.is_building.load(Relaxed) || self.index.turns.iter().any(|turn| turn.try_lock().is_err());
        let (view, runs) = (self.view(state, is_canceled)?, self.index.runs());
        let mut uncovered: Vec<_> = view.uncovered.iter().map(|(number, _)| &state.files[*number]).collect();
        uncovered.sort_by_key(|file| Reverse(file.data.sequence_number));
        let lacks_keys = runs.iter().any(|run| lacks_keys(run, state, &view));
        let obstacle = uncovered.iter().find_map(|file| self.obstacle(file));
        let filters = self.describe_filters(state, is_canceled)?.filters;
        let cache = Some(CacheReport { fitting_percent: prewarm::fitting_percent(state), latency_us: 0 });
        let (cached_rows, contents) = (self.cached_rows(state), lock(&self.index.contents));
        Ok(Coverage {
            cached_rows,
            cache,
            is_building: is_building && !uncovered.is_empty(),
            uncovered: uncovered.into_iter().map(name_and_rows).collect(),
            lacks_space: obstacle == Some(Error::Full.to_string()),
            obstacle: obstacle.or_else(|| lacks_keys.then(|| "the key of a row could not be computed".to_owned())),
            bytes: runs.iter().chain(contents.filters()).map(|run| run.bytes()).sum(),
            last_used: Some(self.index.used_ms.load(Relaxed) / 1000).filter(|seconds| *seconds > 0),
            evictions: contents.evictions,
            damaged_files: contents.damaged_files,
            filters,
            ..Coverage::default()
        })
    }
}
