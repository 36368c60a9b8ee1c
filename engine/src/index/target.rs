//! An index as one schema of its table defines it, and the runs that serve it in each state.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::index::Definition;
use iceberg::spec::TableMetadata;

use super::base::{Error, Id, Result, id_of, lock, now_ms};
use super::files::run::Run;
use super::registry::{Index, STATES_MAX, Table, View};
use super::source::keys::Layout;
use super::source::schema::Schema;
use super::source::state::State;
use super::store::Store;
use crate::request::IsCanceled;

/// Databases share no index files, because each has its own credentials and its own indexes.
#[derive(Clone, Copy)]
pub struct Owner<'a> {
    pub store: &'a Arc<Store>,
    pub database: &'a str,
    pub warehouse: &'a str,
}

impl Owner<'_> {
    pub(super) fn table_id(self, uuid: &str) -> Id {
        id_of(format!("{:?}", (self.database, self.warehouse, uuid.to_ascii_lowercase())))
    }

    pub(super) fn table(self, metadata: &TableMetadata) -> Arc<Table> {
        let uuid = metadata.uuid().to_string();
        let table = self.store.table(self.table_id(&uuid));
        table.uuid.get_or_init(|| uuid);
        table
    }
}

#[derive(Clone)]
pub struct Target {
    pub store: Arc<Store>,
    pub table: Arc<Table>,
    pub index: Arc<Index>,
    pub schema: Arc<Schema>,
    pub layout: Arc<Layout>,
}

impl Target {
    pub fn new(
        store: &Arc<Store>,
        table: Arc<Table>,
        metadata: &TableMetadata,
        definition: &Definition,
    ) -> Result<Self> {
        if store.has_size(Some(0)) {
            return Err(Error::Declined("coldfront.index_size_mb is 0".to_owned()));
        }
        let schema = Arc::new(Schema::of(metadata));
        let layout = Arc::new(Layout::new(metadata, &schema, definition)?);
        Ok(Self { store: store.clone(), index: table.index(layout.id), table, schema, layout })
    }

    pub fn note_use(&self) {
        self.index.used_ms.store(now_ms(), Relaxed);
        self.note_wanted();
    }

    /// Lets the index get new runs. That counts as a use only if it has had none, because they would expire at once.
    pub fn note_wanted(&self) {
        if self.index.used_ms.load(Relaxed) == 0 {
            self.index.used_ms.store(now_ms(), Relaxed);
        }
        let definition = &mut lock(&self.index.contents).definition;
        if definition.as_ref() != Some(&self.layout.definition) {
            *definition = Some(self.layout.definition.clone());
        }
    }

    pub fn cached_view(&self, state: &State) -> Option<Arc<View>> {
        lock(&self.index.contents).views.iter().find(|view| view.numbering == state.numbering()).cloned()
    }

    pub fn view(&self, state: &State, is_canceled: IsCanceled<'_>) -> Result<Arc<View>> {
        if let Some(reason) = state.obstacle {
            return Err(Error::Declined(reason.to_owned()));
        }
        if let Some(view) = self.cached_view(state) {
            return Ok(view);
        }
        let (serial, shared) = state.files.shared();
        let (all, mut filters, version, doubtful) = {
            let contents = lock(&self.index.contents);
            let doubtful = contents.doubtful.as_ref().filter(|(base, _)| *base == serial).map(|(_, ids)| ids.clone());
            (contents.runs().to_vec(), contents.filters().to_vec(), contents.version, doubtful)
        };
        let is_in_doubt = |id: &Id| !all.iter().any(|run| run.member(*id).is_some_and(|it| it.omitted.is_empty()));
        let doubtful: HashSet<Id> = match doubtful {
            Some(ids) => ids.into_iter().filter(|id| is_in_doubt(id) && shared.binary_search(id).is_ok()).collect(),
            None => shared.iter().copied().filter(is_in_doubt).collect(),
        };
        let added = state.files.added().iter().map(|file| file.id).filter(is_in_doubt);
        let mut missing: Vec<_> =
            doubtful.iter().copied().chain(added).filter_map(|id| Some((id, state.number_of(id)?))).collect();
        missing.sort_unstable();

        // A run that omits some rows of a file covers it once those are deleted.
        let partial = |id: Id| all.iter().filter_map(move |run| run.member(id));
        let with_partial_runs = missing.iter().filter(|(id, _)| partial(*id).next().is_some());
        state.load_deletes(with_partial_runs.map(|(_, number)| *number), is_canceled)?;
        missing.retain(|(id, number)| {
            !partial(*id).any(|member| member.omitted.iter().all(|row| state.is_deleted(*number, *row) == Some(true)))
        });

        filters.retain(|filter| missing.iter().any(|(id, _)| filter.member(*id).is_some()));
        let unfiltered = missing.iter().filter(|(id, _)| filters.iter().all(|filter| filter.member(*id).is_none()));
        let is_used = |run: &&Arc<Run>| run.members.iter().any(|it| !it.is_void && state.number_of(it.id).is_some());
        let view = Arc::new(View {
            numbering: state.numbering(),
            runs: all.iter().filter(is_used).cloned().collect(),
            uncovered: missing.iter().map(|(_, at)| (*at, self.layout.bounds(&state.files[*at].data))).collect(),
            unfiltered: unfiltered.map(|(_, number)| *number).collect(),
            filters,
        });
        let mut contents = lock(&self.index.contents);
        if contents.version == version {
            contents.doubtful = Some((serial, doubtful));
            contents.views.truncate(STATES_MAX - 1);
            contents.views.insert(0, view.clone());
        }
        Ok(view)
    }
}
