//! An index as one schema of its table defines it, and the runs that serve it in each state.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::index::Definition;
use iceberg::spec::TableMetadata;

use super::base::{Error, Id, Result, id_of, lock, now_ms};
use super::files::cursor::IGNORED;
use super::files::run::Member;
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
        let definition = &mut lock(&self.index.contents).definition;
        if definition.as_ref() != Some(&self.layout.definition) {
            *definition = Some(self.layout.definition.clone());
        }
    }

    pub fn cached_view(&self, state: &State) -> Option<Arc<View>> {
        lock(&self.index.contents).views.iter().find(|view| view.state == state.id).cloned()
    }

    pub fn view(&self, state: &State, is_canceled: IsCanceled<'_>) -> Result<Arc<View>> {
        if let Some(reason) = state.obstacle {
            return Err(Error::Declined(reason.to_owned()));
        }
        if let Some(view) = self.cached_view(state) {
            return Ok(view);
        }
        let all = self.index.runs();
        let partial = all.iter().flat_map(|run| &run.members).filter(|member| !member.omitted.is_empty());
        state.load_deletes(partial.filter_map(|member| state.number_of(member.id)), is_canceled)?;
        let mut is_covered = vec![false; state.files.len()];
        let mut assign = |member: &Member| {
            let number = state.number_of(member.id).filter(|number| !is_covered[*number] && !member.is_void)?;
            is_covered[number] = member.omitted.iter().all(|row| state.files[number].is_deleted(*row) == Some(true));
            is_covered[number].then_some(number as u32)
        };
        let mut runs = Vec::new();
        for run in &all {
            let numbers: Vec<_> = run.members.iter().map(|member| assign(member).unwrap_or(IGNORED)).collect();
            if numbers.iter().any(|number| *number != IGNORED) {
                runs.push((run.clone(), numbers));
            }
        }
        let uncovered = (0..state.files.len()).filter(|number| !is_covered[*number]);
        let uncovered = uncovered.map(|number| (number, self.layout.bounds(&state.files[number].data))).collect();
        let (view, mut contents) = (Arc::new(View { state: state.id, runs, uncovered }), lock(&self.index.contents));
        if contents.runs().iter().map(Arc::as_ptr).eq(all.iter().map(Arc::as_ptr)) {
            contents.views.truncate(STATES_MAX - 1);
            contents.views.insert(0, view.clone());
        }
        Ok(view)
    }
}
