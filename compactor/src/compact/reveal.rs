//! Shows other engines the [hidden] columns that every data file has by now.

use std::collections::BTreeSet;
use std::sync::Arc;

use coldfront_lake::commit::{self, locked::Commits};
use coldfront_lake::metadata::hidden;

use super::{Done, State};
use crate::error::{Error, Result};
use crate::work::Work;

/// Returns the hidden columns that some file still lacks, unless that is true of all of them.
fn remaining(state: &State) -> Option<BTreeSet<i32>> {
    let hidden = hidden::field_ids(&state.head.metadata);
    let lacking = state.view.data.iter().flat_map(|file| &file.missing_defaults);
    Some(lacking.copied().filter(|id| hidden.contains(id)).collect()).filter(|lacking| *lacking != hidden)
}

pub async fn run(work: &mut Work<'_>, state: &mut State, done: &mut Done) -> Result<()> {
    if remaining(state).is_none() {
        return Ok(());
    }
    let mut connection = work.claims().await?;
    let mut claim = work.claim(&mut connection).await?;
    let (catalog, reader) = (Arc::clone(&work.catalog), Arc::clone(&work.reader));
    let mut commits = Commits::new(&catalog, &work.relation.id, &reader);
    loop {
        state.follow(work, work.load().await?).await?;
        let Some(remaining) = remaining(state) else { return Ok(claim.release().await?) };
        let prepared = commit::reveal(&reader, &work.relation.id, &state.head, &remaining).await?;
        if let Some(head) = commits.send::<Error>(prepared, claim.is_held()).await? {
            claim.release().await?;
            done.revealed_columns += hidden::field_ids(&state.head.metadata).len() - remaining.len();
            work.loaded(&head);
            return state.follow(work, head).await;
        }
    }
}
