//! Reads the keys of abridged runs from their data files again, for a merge.
//!
//! What a run keeps of a key tells it apart from its neighbors in that run, but does not place it among the keys of another.

use std::sync::Arc;

use super::base::{self, Error, Id, Result, lock};
use super::files::run::Run;
use super::registry::{Index, Table};
use super::source::data_file::OpenFile;
use super::source::keys::Layout;
use super::source::schema::Schema;
use super::source::state::State;
use crate::request::IsCanceled;

/// The states of a table that are in memory, each with the index as its schema defines it.
#[derive(Clone)]
pub struct Sources(Vec<(Arc<State>, Arc<Layout>)>);

impl Sources {
    pub fn find(table: &Table, index: &Index, now_ms: u64) -> Self {
        let contents = lock(&index.contents);
        let definition = contents.definition.clone().filter(|_| contents.reread_retry_ms <= now_ms);
        drop(contents);
        let states = lock(&table.history).states.clone();
        let resolve = |state: Arc<State>| {
            let layout = Layout::new(&state.metadata, &Schema::of(&state.metadata), definition.as_ref()?).ok()?;
            (layout.id == index.id).then(|| (state, Arc::new(layout)))
        };
        // The state that was loaded last is the most likely to have valid credentials.
        Self(states.into_iter().rev().filter_map(resolve).collect())
    }

    pub fn has(&self, file: Id) -> bool {
        self.0.iter().any(|(state, _)| state.number_of(file).is_some())
    }

    /// Whether all files of a run that the table still has can be read. The merge drops the others, and an older snapshot
    /// that needs them later has them indexed again.
    pub fn can_replace(&self, table: &Table, run: &Run) -> bool {
        let history = lock(&table.history);
        !self.0.is_empty() && run.members.iter().all(|member| self.has(member.id) || !history.is_current(member.id))
    }

    /// Passes on the key and the position of each row of a file.
    pub fn read(
        &self,
        file: Id,
        is_canceled: IsCanceled<'_>,
        mut consume: impl FnMut(&[u8], u64) -> Result<()>,
    ) -> Result<()> {
        let found = self.0.iter().find_map(|(state, layout)| Some((state, layout, state.number_of(file)?)));
        let (state, layout, number) = found.ok_or_else(|| Error::Declined("no state has the data file".into()))?;
        let opened = base::wait(&state.io.objects, is_canceled, OpenFile::open(&state.io, &state.files[number].data))?;
        layout.read_entries(&opened, is_canceled, |key, position, _| consume(key, position))
    }
}
