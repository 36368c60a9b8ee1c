//! Brings rewritten files into the table: validated against the head, under the claim.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change, NewFile};
use coldfront_lake::view::File;
use iceberg::spec::Operation;

use super::{Done, Ready, State};
use crate::error::{Error, Result};
use crate::failpoint;
use crate::work::Work;

/// Commits what is still valid of `ready`, and gives the rest up. Also removes delete files that apply to nothing.
pub async fn round(work: &mut Work<'_>, state: &mut State, mut ready: Vec<Ready>, done: &mut Done) -> Result<()> {
    let mut connection = work.claims().await?;
    let mut claim = work.claim(&mut connection).await?;
    failpoint::reach(failpoint::CLAIMED).await;
    let (catalog, reader) = (Arc::clone(&work.catalog), Arc::clone(&work.reader));
    let mut commits = Commits::new(&catalog, &work.relation.id, &reader);
    let mut is_first = true;
    loop {
        // The catalog compares: if the head is still the one that was planned from, it need not be read again.
        if !std::mem::take(&mut is_first) || !work.is_fresh(&state.head) {
            let head = work.load().await?;
            state.follow(work, head).await?;
        }
        // Commits of the same plan may have come in between, and others before those.
        let (valid, invalid) = split(state, ready);
        ready = valid;
        give_up(work, invalid, done).await;
        let gone: HashSet<&str> =
            ready.iter().flat_map(|r| &r.bin.inputs).map(|input| input.file.path.as_str()).collect();
        let added: Vec<_> = ready.iter().map(|r| (Arc::clone(&r.bin.partition), r.sequence)).collect();
        let dangling = state.deletes.dangling(&state.view, &gone, &added);
        if gone.is_empty() && dangling.is_empty() {
            return Ok(claim.release().await?);
        }
        let removed: HashSet<String> = gone.iter().map(|p| (*p).to_owned()).chain(dangling.iter().cloned()).collect();
        let prepared =
            commit::build(&work.reader, &work.relation.id, &state.head, change(state, &ready, removed)).await?;
        failpoint::reach(failpoint::PREPARED).await;
        match commits.send(prepared, claim.is_held()).await {
            Ok(None) => {}
            Ok(Some(head)) => {
                failpoint::reach(failpoint::COMMITTED).await;
                claim.release().await?;
                count(&ready, dangling.len(), done);
                work.loaded(&head);
                return state.follow(work, head).await;
            }
            Err(error) => {
                // Where the catalog did not say no, the files may be part of the table.
                if !matches!(&error, Error::Lake(answer) if !answer.is_refusal()) {
                    give_up(work, ready, done).await;
                }
                return Err(error);
            }
        }
    }
}

/// A bin is valid while all its files are live and the deletes that were applied when it was rewritten are still there, as
/// they are not after a rollback; of position deletes, no others may have come. Equality deletes that came later have a
/// higher sequence number than the rewritten file gets, and still apply to it.
fn split(state: &State, ready: Vec<Ready>) -> (Vec<Ready>, Vec<Ready>) {
    let live: HashSet<&str> = state.view.data.iter().map(|file| file.path.as_str()).collect();
    ready.into_iter().partition(|ready| {
        ready.bin.inputs.iter().all(|input| {
            let (then, now) = (&input.deletes, state.deletes.applied_to(&input.file));
            live.contains(input.file.path.as_str())
                && paths(&then.positions) == paths(&now.positions)
                && paths(&then.equality).is_subset(&paths(&now.equality))
        })
    })
}

fn paths(files: &[Arc<File>]) -> HashSet<&str> {
    files.iter().map(|file| file.path.as_str()).collect()
}

/// Manifests that hold removed files.
fn touched(state: &State, removed: &HashSet<String>) -> HashSet<String> {
    let holds = |files: &[Arc<File>]| files.iter().any(|file| removed.contains(&file.path));
    state.view.by_manifest.iter().filter(|(_, files)| holds(files)).map(|(path, _)| path.clone()).collect()
}

fn change(state: &State, ready: &[Ready], removed: HashSet<String>) -> Change {
    let added = ready.iter().flat_map(|ready| {
        let spec_id = ready.bin.partition.spec_id;
        ready.files.iter().map(move |file| NewFile { file: file.clone(), spec_id })
    });
    Change {
        operation: Some(Operation::Replace),
        truncate: false,
        rewritten: touched(state, &removed),
        added: added.collect(),
        sequence: ready.iter().map(|ready| ready.sequence).min(),
        removed,
        totals: Some(state.view.totals),
        notes: HashMap::from([("coldfront.task".to_owned(), "compact".to_owned())]),
    }
}

async fn give_up(work: &Work<'_>, ready: Vec<Ready>, done: &mut Done) {
    done.given_up += ready.len() as u64;
    let urls: Vec<String> =
        ready.iter().flat_map(|ready| &ready.files).map(|file| file.file_path().to_owned()).collect();
    if let Err(error) = work.catalog.stores().remove(&urls).await {
        tracing::debug!(%error, "left given up files to the orphan pass");
    }
}

fn count(ready: &[Ready], dangling: usize, done: &mut Done) {
    done.commits += 1;
    done.deletes_removed += dangling as u64;
    for ready in ready {
        done.files_before += ready.bin.inputs.len() as u64;
        done.bytes_before += ready.bin.bytes();
        done.files_after += ready.files.len() as u64;
        done.bytes_after += ready.files.iter().map(|file| file.file_size_in_bytes()).sum::<u64>();
    }
}
