//! Validates rewritten files against the current snapshot and commits them, while holding the write lock.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change};
use coldfront_lake::metadata::NewFile;
use coldfront_lake::write;
use iceberg::spec::{DataContentType, Operation};

use super::{Done, Ready, State};
use crate::db::During;
use crate::error::{Error, Result};
use crate::evidence::rewrite::Proof;
use crate::work::Work;
use crate::{failpoint, offload};

/// Commits the rewrites in `ready` that are still valid, and discards the rest. Also removes dangling delete files.
pub async fn round(work: &mut Work<'_>, state: &mut State, ready: Vec<Ready>, done: &mut Done) -> Result<()> {
    let mut connection = work.claims().await?;
    if let Err(error) = index_files(work, &mut connection, &ready).await {
        tracing::debug!(%error, "could not index the new files; leaving them to the first lookup");
    }
    let proof = match read_evidence(work, state, &ready).await {
        Ok(proof) => proof,
        Err(error) => {
            discard(work, ready, done).await;
            return Err(error);
        }
    };
    let (ready, outage) = offload_files(work, &mut connection, state, ready, done).await;
    commit_proven(work, connection, state, ready, proof, done).await.and(outage)
}

/// Sends the large files to the table's bucket. If that fails, their rewrites are discarded, and the others go on.
async fn offload_files(
    work: &Work<'_>,
    connection: &mut sqlx::PgConnection,
    state: &State,
    ready: Vec<Ready>,
    done: &mut Done,
) -> (Vec<Ready>, Result<()>) {
    let Some(least) = work.relation.configured.offloaded_bytes else { return (ready, Ok(())) };
    let (mut kept, mut outcome) = (Vec::new(), Ok(()));
    for rewrite in ready {
        let is_large = rewrite.files.iter().any(|file| file.file_size_in_bytes() >= least);
        if is_large && outcome.is_ok() {
            outcome = offload::send_new_files(connection, work, &state.head.metadata, &rewrite.files).await;
        }
        if is_large && outcome.is_err() { discard(work, vec![rewrite], done).await } else { kept.push(rewrite) }
    }
    (kept, outcome)
}

async fn commit_proven(
    work: &mut Work<'_>,
    mut connection: sqlx::PgConnection,
    state: &mut State,
    mut ready: Vec<Ready>,
    mut proof: Proof,
    done: &mut Done,
) -> Result<()> {
    if let Err(error) = work.catalog.announce_files(&new_files(&ready)).await {
        tracing::debug!(%error, "could not log the new files; leaving that to the commit");
    }
    // The deletes of a long rewrite are read before writers have to wait.
    let mut is_fresh = work.is_fresh(&state.head);
    if !is_fresh {
        let planned = state.head.metadata.current_snapshot_id();
        state.follow(work, work.load().await?).await?;
        ready = catch_up(work, state, ready, done).await?;
        is_fresh = state.head.metadata.current_snapshot_id() == planned;
    }
    let mut claim = match work.claim(&mut connection).await {
        Ok(claim) => claim,
        Err(error) => {
            discard(work, ready, done).await;
            return Err(error);
        }
    };
    failpoint::reach(failpoint::CLAIMED).await;
    let (catalog, reader) = (Arc::clone(&work.catalog), Arc::clone(&work.reader));
    let mut commits = Commits::new(&catalog, &work.relation.id, &reader);
    loop {
        // Try a recently loaded head without reloading it. The catalog rejects the commit if it is outdated.
        if !std::mem::take(&mut is_fresh) || !work.is_fresh(&state.head) {
            state.follow(work, work.load().await?).await?;
        }
        // Always validate, because both our own and other commits may have happened since planning.
        ready = catch_up(work, state, ready, done).await?;
        let gone: HashSet<&str> = ready.iter().flat_map(Ready::replaces).collect();
        let added: Vec<_> = ready.iter().map(|r| (Arc::clone(&r.bin.partition), r.sequence)).collect();
        let dangling = state.deletes.dangling(&state.view, &gone, &added);
        if gone.is_empty() && dangling.is_empty() {
            return Ok(claim.release().await?);
        }
        let removed: HashSet<String> = gone.iter().map(|p| (*p).to_owned()).chain(dangling.iter().cloned()).collect();
        let deleted = ready.iter().flat_map(Ready::deleted_rows).collect();
        let deletes = write::position_deletes(reader.io(), &state.head.metadata, deleted).await?;
        let change = change(state, &ready, &deletes, removed);
        let prepared = commit::build(&work.reader, &work.relation.id, &state.head, change).await?;
        failpoint::reach(failpoint::PREPARED).await;
        if let Err(error) = proof.check(work, &state.as_parent(), &state.deletes, &prepared).await {
            prepared.discard(&reader).await;
            write::discard(reader.io(), &deletes).await;
            discard(work, ready, done).await;
            return Err(error);
        }
        match commits.send(prepared, claim.is_held()).await {
            Ok(None) => write::discard(reader.io(), &deletes).await,
            Ok(Some(head)) => {
                failpoint::reach(failpoint::COMMITTED).await;
                claim.release().await?;
                count(&ready, dangling.len(), done);
                work.loaded(&head);
                return state.follow(work, head).await;
            }
            Err(error) => {
                // Unless the catalog rejected the commit, the files may be part of the table.
                if !matches!(&error, Error::Lake(answer) if !answer.is_refusal()) {
                    write::discard(reader.io(), &deletes).await;
                    discard(work, ready, done).await;
                }
                return Err(error);
            }
        }
    }
}

/// Reads as much as possible for the check of the commit, before writers have to wait.
async fn read_evidence(work: &Work<'_>, state: &State, ready: &[Ready]) -> Result<Proof> {
    let mut proof = Proof::new(ready.iter().map(|ready| ready.sequence).min().unwrap_or_default());
    proof.read_written(work, ready.iter().flat_map(|ready| &ready.files)).await?;
    let inputs = ready.iter().flat_map(|ready| &ready.bin.inputs);
    let inputs: Vec<_> = inputs.map(|input| Arc::clone(&input.file)).collect();
    proof.read_deletes(work, &state.head.metadata, &state.deletes, &inputs).await?;
    let dangling = state.deletes.dangling(&state.view, &HashSet::new(), &[]);
    let dangling: HashSet<&str> = dangling.iter().map(String::as_str).collect();
    let positions = state.view.deletes.iter().filter(|file| file.content == DataContentType::PositionDeletes);
    proof.read_positions(work, positions.map(|file| file.path.as_str()).filter(|path| dangling.contains(path))).await?;
    Ok(proof)
}

fn new_files(ready: &[Ready]) -> Vec<String> {
    ready.iter().flat_map(|ready| &ready.files).map(|file| file.file_path().to_owned()).collect()
}

/// Has the engine add the new files to the indexes that are in use, so that lookups need not scan them after the commit.
async fn index_files(work: &Work<'_>, connection: &mut sqlx::PgConnection, ready: &[Ready]) -> Result<()> {
    let files = || ready.iter().flat_map(|ready| &ready.files);
    let query = sqlx::query("SELECT coldfront._index_future_files($1, $2, $3, $4)")
        .bind(&work.relation.reference)
        .bind(new_files(ready))
        .bind(files().map(|file| file.file_size_in_bytes() as i64).collect::<Vec<_>>())
        .bind(files().map(|file| file.record_count() as i64).collect::<Vec<_>>());
    query.execute(connection).await.during("indexing the new files")?;
    Ok(())
}

/// Returns the rewrites that can be applied to `state`, and discards the others.
async fn catch_up(work: &Work<'_>, state: &State, ready: Vec<Ready>, done: &mut Done) -> Result<Vec<Ready>> {
    let live: HashSet<&str> = state.view.data.iter().map(|file| file.path.as_str()).collect();
    let (mut valid, mut invalid) = (Vec::new(), Vec::new());
    for mut ready in ready {
        match !state.is_reordered() && ready.catch_up(&work.reader, state, &live).await? {
            true => valid.push(ready),
            false => invalid.push(ready),
        }
    }
    discard(work, invalid, done).await;
    Ok(valid)
}

fn change(state: &State, ready: &[Ready], deletes: &[NewFile], removed: HashSet<String>) -> Change {
    let added = ready.iter().flat_map(|ready| {
        let spec_id = ready.bin.partition.spec_id;
        ready.files.iter().map(move |file| NewFile { file: file.clone(), spec_id })
    });
    Change {
        operation: Some(Operation::Replace),
        restored: Vec::new(),
        may_add_former_files: false,
        truncate: false,
        rewritten: state.manifests_of(&removed),
        added: added.chain(deletes.iter().cloned()).collect(),
        sequence: ready.iter().map(|ready| ready.sequence).min(),
        removed,
        totals: Some(state.view.totals),
        notes: HashMap::from([("coldfront.task".to_owned(), "compact".to_owned())]),
    }
}

async fn discard(work: &Work<'_>, ready: Vec<Ready>, done: &mut Done) {
    done.given_up += ready.len() as u64;
    if let Err(error) = work.catalog.remove_files(&new_files(&ready)).await {
        tracing::debug!(%error, "could not remove discarded files; leaving them to the orphan task");
    }
}

fn count(ready: &[Ready], dangling: usize, done: &mut Done) {
    done.commits += 1;
    done.deletes_removed += dangling as u64;
    for ready in ready {
        done.files_before += ready.replaces().count() as u64;
        done.bytes_before += ready.bin.bytes();
        done.files_after += ready.files.len() as u64;
        done.bytes_after += ready.files.iter().map(|file| file.file_size_in_bytes()).sum::<u64>();
    }
}
