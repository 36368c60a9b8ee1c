//! Merges the position delete files of a data file into one, without rewriting the data file.
//!
//! Each drain adds a delete file to every data file that it changes. Rewriting a large data file for a handful of those
//! would cost hundreds of kilobytes for each updated row, and leaving them would make every query read thousands.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change};
use coldfront_lake::deletes::positions;
use coldfront_lake::metadata::NewFile;
use coldfront_lake::view::File;
use coldfront_lake::write::{self, DeletedRows};
use iceberg::spec::Operation;

use super::plan::own_deletes;
use super::{Done, State};
use crate::error::{Error, Result};
use crate::evidence::rewrite::Proof;
use crate::failpoint;
use crate::policy::Policy;
use crate::work::Work;

/// A commit merges the delete files of at most this many data files.
const DATA_FILES_MAX: usize = 2000;
/// A delete file with more rows than this, and than [`SIZE_RATIO_MAX`] times those of all smaller ones, is left alone. Each
/// position is then rewritten a logarithmic number of times.
const LARGE_ROWS: u64 = 1024;
const SIZE_RATIO_MAX: u64 = 4;
/// A merge rewrites the manifests of its inputs, which may be all manifests of delete files. It therefore waits until it
/// removes this fraction of the table's delete files, except for a data file that has this many times too many.
const REMOVED_DIVISOR: usize = 4;
const URGENT_FACTOR: usize = 8;

/// Delete files that become one.
pub struct Merge {
    data: Arc<File>,
    pub inputs: Vec<Arc<File>>,
}

fn without_outsized(mut files: Vec<Arc<File>>) -> Vec<Arc<File>> {
    files.sort_by_key(|file| file.records);
    let mut rest: u64 = files.iter().map(|file| file.records).sum();
    while let Some(largest) = files.pop_if(|file| file.records > LARGE_ROWS.max(SIZE_RATIO_MAX * (rest - file.records)))
    {
        rest -= largest.records;
    }
    files
}

/// Chooses among the data files that `is_kept` accepts.
pub fn plan(state: &State, policy: &Policy, is_kept: impl Fn(&File) -> bool) -> Vec<Merge> {
    let least = policy.delete_files.max(2);
    let of_file = |data: &Arc<File>| {
        let inputs = without_outsized(own_deletes(data, &state.deletes.applied_to(data)).cloned().collect());
        (inputs.len() >= least).then(|| Merge { data: Arc::clone(data), inputs })
    };
    let mut merges: Vec<_> = state.view.data.iter().filter(|data| is_kept(data)).filter_map(of_file).collect();
    let removed: usize = merges.iter().map(|merge| merge.inputs.len() - 1).sum();
    if removed * REMOVED_DIVISOR < state.view.deletes.len() {
        merges.retain(|merge| merge.inputs.len() >= least.saturating_mul(URGENT_FACTOR));
    }
    merges
}

pub async fn run(work: &mut Work<'_>, policy: &Policy, state: &mut State, done: &mut Done) -> Result<()> {
    for merges in plan(state, policy, |_| true).chunks(DATA_FILES_MAX) {
        let urls = merges.iter().flat_map(|merge| &merge.inputs).map(|file| file.path.as_str()).collect();
        let targets = merges.iter().map(|merge| merge.data.path.as_str()).collect();
        let mut deleted = positions::read_all(&work.reader, urls, targets).await?;
        let rows = merges.iter().map(|Merge { data, .. }| DeletedRows {
            path: data.path.clone(),
            partition: (*data.partition).clone(),
            positions: deleted.remove(&data.path).unwrap_or_default(),
        });
        let merged = write::position_deletes(work.reader.io(), &state.head.metadata, rows.collect()).await?;
        let outcome = commit(work, state, merges, &merged).await;
        // Unless the catalog rejected the commit, the files may be part of the table.
        if !matches!(&outcome, Ok(true)) && !matches!(&outcome, Err(Error::Lake(answer)) if !answer.is_refusal()) {
            write::discard(work.reader.io(), &merged).await;
        }
        if !outcome? {
            done.given_up += 1;
            break;
        }
        done.commits += 1;
        done.deletes_removed += merges.iter().map(|merge| merge.inputs.len() as u64 - 1).sum::<u64>();
        state.follow(work, work.load().await?).await?;
    }
    Ok(())
}

/// Returns false if an input has left the table, as it does in a rollback. The merged file would delete its rows again.
async fn commit(work: &mut Work<'_>, state: &mut State, merges: &[Merge], merged: &[NewFile]) -> Result<bool> {
    let removed: HashSet<String> =
        merges.iter().flat_map(|merge| &merge.inputs).map(|file| file.path.clone()).collect();
    let mut proof = Proof::default();
    let paths = removed.iter().map(String::as_str).chain(merged.iter().map(|new| new.file.file_path()));
    proof.read_positions(work, paths).await?;
    let mut connection = work.claims().await?;
    let mut claim = work.claim(&mut connection).await?;
    failpoint::reach(failpoint::CLAIMED).await;
    let (catalog, reader) = (Arc::clone(&work.catalog), Arc::clone(&work.reader));
    let mut commits = Commits::new(&catalog, &work.relation.id, &reader);
    loop {
        state.follow(work, work.load().await?).await?;
        if state.view.deletes.iter().filter(|file| removed.contains(&file.path)).count() != removed.len() {
            claim.release().await?;
            return Ok(false);
        }
        let change = Change {
            operation: Some(Operation::Replace),
            added: merged.to_vec(),
            rewritten: state.manifests_of(&removed),
            removed: removed.clone(),
            totals: Some(state.view.totals),
            notes: HashMap::from([("coldfront.task".to_owned(), "compact".to_owned())]),
            ..Change::default()
        };
        let prepared = commit::build(&work.reader, &work.relation.id, &state.head, change).await?;
        failpoint::reach(failpoint::PREPARED).await;
        if let Err(error) = proof.check(work, &state.as_parent(), &state.deletes, &prepared).await {
            prepared.discard(&reader).await;
            return Err(error);
        }
        if let Some(head) = commits.send::<Error>(prepared, claim.is_held()).await? {
            failpoint::reach(failpoint::COMMITTED).await;
            work.loaded(&head);
            // The files are part of the table now, and the lock ends with its connection in any case.
            let _ = claim.release().await;
            return Ok(true);
        }
    }
}
