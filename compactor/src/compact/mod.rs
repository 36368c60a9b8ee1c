//! The task `compact` merges small files and applies deletes. It does not block writers while it rewrites rows.
//!
//! Files are selected and rewritten from one snapshot. The result is then brought up to date with the current snapshot
//! and committed under the table's write lock. Groups of files for which that is not possible are planned again.

mod bin;
mod commit;
mod delete_files;
mod origins;
pub mod plan;
mod ready;
mod reveal;
mod rows;

use coldfront_program::progress::Progress;
use std::collections::HashSet;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec::IntoIter;

use coldfront_lake::deletes::Deletes;
use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::view::{File, View, Viewer};
use coldfront_lake::write::floor;
use futures::StreamExt;
use sqlx::PgConnection;

use crate::error::{Error, Result};
use crate::evidence::counts;
use crate::evidence::rewrite::Parent;
use crate::policy::Policy;
use crate::work::{Outcome, Work};
use crate::{failpoint, free_space};
use bin::Rewriter;
use plan::Bin;
use ready::Ready;

/// The maximum number of plans in a run. Each further plan retries the groups that conflicted.
const PLANS_MAX: usize = 5;
/// The number of bins in one commit, per concurrent job.
const BINS_PER_COMMIT: usize = 8;
/// A commit takes no further bins once they may need this many runs of origins, at 16 bytes each.
const RUNS_PER_COMMIT: u64 = 8 << 20;

/// A snapshot with the file and delete information that planning needs.
pub struct State {
    pub head: Loaded,
    pub viewer: Viewer,
    pub view: View,
    pub deletes: Deletes,
    /// The ID of the sort order that the table had when the run began.
    first_order: i64,
}

impl State {
    pub async fn load(work: &Work<'_>, policy: &Policy, head: Loaded) -> Result<Self> {
        let sorted_by = policy.sort_order(&head.metadata)?.iter().map(|field| field.source_id).collect();
        for column in work.relation.configured.sort_columns(&head.metadata).1 {
            tracing::warn!(table = %work.relation, column, "sort_by names a column that the table has lost; it is left out");
        }
        let mut viewer = Viewer::new(sorted_by);
        let view = viewer.view(&work.reader, &head).await?;
        let deletes = Deletes::of(&work.reader, &head.metadata, &view, Deletes::default()).await?;
        Ok(Self { first_order: head.metadata.default_sort_order_id(), head, viewer, view, deletes })
    }

    /// Whether the run must end, because the files that it writes in the former order would count as sorted in the new one.
    fn is_reordered(&self) -> bool {
        self.head.metadata.default_sort_order_id() != self.first_order
    }

    fn as_parent(&self) -> Parent<'_> {
        Parent { metadata: &self.head.metadata, viewer: &self.viewer, view: &self.view }
    }

    /// Returns the manifests that list any of these files.
    fn manifests_of(&self, paths: &HashSet<String>) -> HashSet<String> {
        let holds = |files: &[Arc<File>]| files.iter().any(|file| paths.contains(&file.path));
        self.view.by_manifest.iter().filter(|(_, files)| holds(files)).map(|(path, _)| path.clone()).collect()
    }

    /// Advances to a later head, reading only what has changed.
    async fn follow(&mut self, work: &Work<'_>, head: Loaded) -> Result<()> {
        self.view = self.viewer.view(&work.reader, &head).await?;
        let before = std::mem::take(&mut self.deletes);
        self.deletes = Deletes::of(&work.reader, &head.metadata, &self.view, before).await?;
        self.head = head;
        Ok(())
    }
}

pub async fn run(work: &mut Work<'_>, policy: &Policy, head: Loaded) -> Result<Outcome> {
    let what = work.relation.to_string();
    if head.metadata.current_snapshot().is_none() {
        return Ok(Outcome::nothing("the table is empty"));
    }
    writable::check(&what, &head.metadata)?;
    let mut state = State::load(work, policy, head).await?;
    if work.dry_run {
        return Ok(planned(&plan::bins(&state.view, &state.deletes, policy), &state, policy));
    }
    // A delete file would look unused if its data file were not listed.
    counts::check_view(work, &state.head.metadata, &state.view)?;
    let mut done = Done::default();
    let outcome = rounds(work, policy, &mut state, &mut done).await;
    // Record the statistics even if a partition failed, since others may have been compacted.
    work.measured = Some(state);
    outcome.map(|()| done.outcome())
}

async fn rounds(work: &mut Work<'_>, policy: &Policy, state: &mut State, done: &mut Done) -> Result<()> {
    for _ in 0..PLANS_MAX {
        let bins = plan::bins(&state.view, &state.deletes, policy);
        failpoint::reach(failpoint::PLANNED).await;
        let given_up = done.given_up;
        if bins.is_empty() {
            if done.commits == 0 && !state.deletes.dangling(&state.view, &Default::default(), &[]).is_empty() {
                commit::round(work, state, Vec::new(), done).await?;
            }
            break;
        }
        rewrite_all(work, policy, state, bins, done).await?;
        if done.given_up == given_up || state.is_reordered() {
            break;
        }
        let head = work.load().await?;
        state.follow(work, head).await?;
    }
    reveal::run(work, state, done).await?;
    delete_files::run(work, policy, state, done).await
}

/// The counters of a run.
#[derive(Default)]
pub struct Done {
    files_before: u64,
    files_after: u64,
    deletes_removed: u64,
    rows: u64,
    bytes_before: u64,
    bytes_after: u64,
    copied_row_groups: u64,
    commits: u64,
    revealed_columns: usize,
    /// The number of bins that were discarded because of concurrent changes.
    given_up: u64,
}

impl Done {
    fn outcome(&self) -> Outcome {
        let text = match self.commits {
            0 if self.given_up > 0 => "postponed because the files kept changing while they were merged".to_owned(),
            0 if self.revealed_columns > 0 => format!("{} columns revealed to other engines", self.revealed_columns),
            0 => "nothing to do".to_owned(),
            _ => format!(
                "{} files became {}, {} delete files removed, {} rows, {} bytes became {}, {} row groups copied, {} groups given up, {} commits",
                self.files_before,
                self.files_after,
                self.deletes_removed,
                self.rows,
                self.bytes_before,
                self.bytes_after,
                self.copied_row_groups,
                self.given_up,
                self.commits
            ),
        };
        Outcome::done(
            text,
            &[
                (crate::metrics::FILES_REWRITTEN_TOTAL, self.files_before),
                (crate::metrics::FILES_WRITTEN_TOTAL, self.files_after),
                (crate::metrics::ROWS_TOTAL, self.rows),
                (crate::metrics::BYTES_READ_TOTAL, self.bytes_before),
                (crate::metrics::BYTES_WRITTEN_TOTAL, self.bytes_after),
                (crate::metrics::CONFLICTS_TOTAL, self.given_up),
            ],
        )
    }
}

fn planned(bins: &[Bin], state: &State, policy: &Policy) -> Outcome {
    let gone: HashSet<_> = bins.iter().flat_map(|bin| &bin.inputs).map(|input| input.file.path.as_str()).collect();
    let files: usize = bins.iter().map(|bin| bin.inputs.len()).sum();
    let rows: u64 = bins.iter().map(Bin::records).sum();
    let bytes: u64 = bins.iter().map(Bin::bytes).sum();
    let merges = delete_files::plan(state, policy, |file| !gone.contains(file.path.as_str()));
    let merged: usize = merges.iter().map(|merge| merge.inputs.len() - 1).sum();
    let dangling = merged + state.deletes.dangling(&state.view, &gone, &[]).len();
    if files + dangling == 0 {
        return Outcome::nothing("nothing to do");
    }
    Outcome::nothing(format!(
        "would rewrite {files} files with {rows} rows and {bytes} bytes into {} and remove {dangling} delete files",
        bins.len()
    ))
}

/// Takes the bins of the next commit, and at least one. The replaced files stay for the recovery window, so the new ones
/// need room of their own.
async fn next_chunk(
    work: &Work<'_>,
    connection: &mut PgConnection,
    policy: &Policy,
    bins: &mut Peekable<IntoIter<Bin>>,
) -> Result<Vec<Bin>> {
    let (mut chunk, mut runs, mut bytes) = (Vec::new(), 0, 0);
    while chunk.len() < work.jobs * if runs < RUNS_PER_COMMIT { BINS_PER_COMMIT } else { 1 }
        && let Some(bin) = bins.peek()
    {
        (runs, bytes) = (runs + bin.runs_max(policy), bytes + bin.bytes());
        if chunk.is_empty() {
            free_space::require(connection, &format!("compacting {}", work.relation), 0, bytes).await?;
        } else if !free_space::fits_lake(connection, bytes).await? {
            break;
        }
        chunk.extend(bins.next());
    }
    Ok(chunk)
}

async fn rewrite_all(
    work: &mut Work<'_>,
    policy: &Policy,
    state: &mut State,
    mut bins: Vec<Bin>,
    done: &mut Done,
) -> Result<()> {
    let progress = Progress::start(format!("{} compact", work.relation), bins.len() as u64);
    let (metadata, sequence) = (Arc::clone(&state.head.metadata), state.view.sequence);
    // The state has been read, so this transaction comes after the writers of all its rows.
    let stamp = crate::db::new_stamp(&mut work.claims().await?).await?;
    // If the disk has no room for all bins, the small ones gain the most.
    bins.sort_by_key(Bin::bytes);
    let (mut bins, mut failure) = (bins.into_iter().peekable(), None);
    while bins.peek().is_some() && !state.is_reordered() {
        let mut connection = work.claims().await?;
        let chunk = next_chunk(work, &mut connection, policy, &mut bins).await?;
        let kept_bytes = free_space::lake_kept_bytes(&mut connection).await?;
        drop(connection);
        let mut rewrites = futures::stream::iter(chunk)
            .map(|bin| {
                let (reader, metadata, policy) = (Arc::clone(&work.reader), Arc::clone(&metadata), policy.clone());
                let output = floor::above(Arc::clone(reader.io()), kept_bytes);
                // Spawn a task for each bin, so that encoding uses several cores.
                tokio::spawn(async move {
                    let rewriter = Rewriter { reader: &reader, metadata: &metadata, policy: &policy, output, stamp };
                    (rewriter.rewrite(&bin).await, bin)
                })
            })
            .buffer_unordered(work.jobs);
        let mut ready = Vec::new();
        while let Some(ended) = rewrites.next().await {
            match ended {
                Ok((Ok(rewritten), bin)) => {
                    done.rows += rewritten.origins.rows();
                    done.copied_row_groups += rewritten.copied_row_groups;
                    ready.push(Ready::new(bin, rewritten.files, rewritten.origins, sequence));
                    progress.advance(1);
                }
                Ok((Err(error), _)) => failure = failure.or(Some(error)),
                Err(error) => failure = failure.or(Some(Error::Task(error))),
            }
        }
        drop(rewrites);
        failpoint::reach(failpoint::REWRITTEN).await;
        // Commit the successful rewrites even if others failed, for example on unsupported files.
        if !ready.is_empty() {
            commit::round(work, state, ready, done).await?;
        }
    }
    failure.map_or(Ok(()), Err)
}
