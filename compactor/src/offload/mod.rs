//! The task `offload` moves the files of a table to where its policy wants them.
//!
//! It changes no snapshot, and so takes no lock on the table. Each step works from the files alone, so a second run
//! completes one that was interrupted at any point. See `docs/internals/offloading.md`.

pub mod expire_bucket;

use std::path::Path;
use std::time::{Duration, Instant};

use coldfront_core::offload::Rule;
use coldfront_core::warehouse::stub_file::{self, StubFile};
use coldfront_core::warehouse::{self, redo};
use coldfront_lake::embedded::reserve;
use coldfront_lake::metadata::Loaded;
use coldfront_lake::offload::transfer::{self, Uploads};
use coldfront_lake::offload::{self, layout};
use coldfront_lake::store::{file_error, object_url};
use coldfront_program::bucket_lists;
use coldfront_program::progress::Progress;
use futures::StreamExt;
use iceberg::spec::{DataFile, TableMetadata};
use sqlx::PgConnection;

use crate::clones;
use crate::db::During;
use crate::error::{Error, Result};
use crate::work::{Outcome, Work};
use crate::{failpoint, free_space, metrics};

/// An automatic run begins no further file after this time, so that it does not hold up the other tables and the passes.
const TURN: Duration = Duration::from_secs(300);

enum Step {
    /// The size is that in the manifest, unless the file is in another bucket.
    Upload {
        path: String,
        bytes: Option<u64>,
    },
    Download {
        path: String,
        bytes: u64,
    },
}

#[derive(Default)]
struct Moved {
    files: u64,
    bytes: u64,
    is_incomplete: bool,
}

pub async fn run(connection: &mut PgConnection, work: &Work<'_>, head: Loaded, is_automatic: bool) -> Result<Outcome> {
    let (reference, doing) = (&work.relation.reference, format!("reading the offload policy of {}", work.relation));
    if !work.dry_run {
        bucket_lists::renew(connection).await?;
    }
    let query = sqlx::query_as("SELECT revision::text, bucket IS NOT NULL FROM coldfront._entry_policy($1)");
    let policy: Option<(String, bool)> = query.bind(reference).fetch_optional(&mut *connection).await.during(&doing)?;
    let Some((revision, has_bucket)) = policy else { return Ok(Outcome::nothing("the table has no policy")) };
    let rule = current_rule(connection, work).await?;
    if has_bucket != rule.is_some() {
        return Ok(Outcome::nothing("postponed until the transactions that began before the policy have ended"));
    }
    // The files of such a pass would be missing from the plan.
    let query = sqlx::query_scalar("SELECT coldfront._pass_with_former_bucket($1) IS NOT NULL").bind(reference);
    if query.fetch_one(&mut *connection).await.during(&doing)? {
        return Ok(Outcome::nothing("postponed until the pass that uploads to the former bucket has ended"));
    }
    let steps = plan(work, &head.metadata, rule.as_ref()).await?;
    if work.dry_run {
        let place = rule.as_ref().map_or("the disk", |rule| &rule.bucket);
        return Ok(Outcome::nothing(format!("would move {} files to {place}", steps.len())));
    }
    if let Some(rule) = rule.as_ref().filter(|_| !steps.is_empty()) {
        clones::separate_copies(connection, work, Some(&rule.bucket)).await?;
    }
    let deadline = is_automatic.then(|| Instant::now() + TURN);
    let moved = perform(connection, work, rule.as_ref(), steps, deadline).await?;
    let text = format!("{} files with {} bytes moved", moved.files, moved.bytes);
    if !moved.is_incomplete {
        let note = sqlx::query("SELECT coldfront._note_offloaded($1, $2::uuid, $3)").bind(reference).bind(revision);
        note.bind(&head.metadata_location).execute(connection).await.during(doing)?;
    }
    Ok(Outcome::done(text, &[(metrics::FILES_MOVED_TOTAL, moved.files), (metrics::BYTES_MOVED_TOTAL, moved.bytes)]))
}

/// Returns `None` unless the table has a bucket that all sessions know of.
async fn current_rule(connection: &mut PgConnection, work: &Work<'_>) -> Result<Option<Rule>> {
    let query = sqlx::query_scalar("SELECT coldfront._entry_rule($1)::text").bind(&work.relation.reference);
    let text: Option<String> =
        query.fetch_one(connection).await.during(format!("reading the offload policy of {}", work.relation))?;
    let invalid = |error| Error::Refused(format!("the offload policy of {} is invalid: {error}", work.relation));
    let rule: Option<Rule> = text.map(|text| serde_json::from_str(&text)).transpose().map_err(invalid)?;
    Ok(rule.filter(|rule| work.catalog.stores().lake.buckets.contains(&rule.bucket)))
}

/// Returns the paths of a table's files that have stub files, including those of earlier snapshots.
pub fn files_with_stubs(metadata: &TableMetadata) -> Result<Vec<String>> {
    let Some(directory) = warehouse::local_path(metadata.location()) else { return Ok(Vec::new()) };
    let names = redo::files_in(Path::new(directory)).map_err(|error| file_error("list", directory, error.into()))?;
    let files = names.iter().filter_map(|name| stub_file::data_file_of(name));
    Ok(files.map(|name| object_url::join(directory, &name)).collect())
}

/// Only current files leave the disk, because the others will expire. A bucket that is given up loses all files.
async fn plan(work: &Work<'_>, metadata: &TableMetadata, rule: Option<&Rule>) -> Result<Vec<Step>> {
    let mut files = offload::current_files(work.catalog.stores(), &work.reader, metadata, rule).await?;
    files.retain(|file| file.is_selected && !file.is_offloaded);
    let mut steps = Vec::new();
    for path in files_with_stubs(metadata)? {
        let is_in = |rule: &Rule, stub: &StubFile| {
            object_url::below(&stub.url, &rule.bucket).and_then(layout::time_of_object).is_some()
        };
        match (StubFile::to_follow(Path::new(&path)), rule) {
            (Ok(Some(stub)), Some(rule)) if is_in(rule, &stub) => {}
            // An earlier run was interrupted, or the file has been repaired.
            (Ok(None), _) if files.iter().any(|file| file.path == path) => {}
            (Ok(None), _) => steps.push(Step::Download { path, bytes: 0 }),
            (_, Some(_)) => steps.push(Step::Upload { path, bytes: None }),
            (stub, None) => steps.push(Step::Download { path, bytes: stub.ok().flatten().map_or(0, |it| it.bytes) }),
        }
    }
    steps.extend(files.into_iter().map(|file| Step::Upload { path: file.path, bytes: Some(file.bytes) }));
    Ok(steps)
}

/// A lost file does not keep the others from moving. Any other error would recur for each of them.
async fn perform(
    connection: &mut PgConnection,
    work: &Work<'_>,
    rule: Option<&Rule>,
    steps: Vec<Step>,
    deadline: Option<Instant>,
) -> Result<Moved> {
    let progress = Progress::start(format!("{} offload", work.relation), steps.len() as u64);
    let (mut moved, mut loss, mut claims) = (Moved::default(), None, work.claims().await?);
    let mut rule = rule.cloned();
    for batch in steps.chunks(4 * work.jobs) {
        // A run can outlast the server's list, and its policy.
        bucket_lists::renew(connection).await?;
        let before = std::mem::replace(&mut rule, current_rule(connection, work).await?);
        let is_same_place = before.map(|rule| rule.bucket).as_ref() == rule.as_ref().map(|rule| &rule.bucket);
        if !is_same_place || deadline.is_some_and(|deadline| Instant::now() > deadline) {
            moved.is_incomplete = true;
            break;
        }
        let returning = batch.iter().map(|step| if let Step::Download { bytes, .. } = step { *bytes } else { 0 }).sum();
        if returning > 0 {
            free_space::require(connection, &format!("bringing back files of {}", work.relation), 0, returning).await?;
        }
        let copies = batch.iter().map(|step| async { (&*step, copy(work, rule.as_ref(), step).await) });
        let mut copies = futures::stream::iter(copies).buffer_unordered(work.jobs);
        while let Some((step, copied)) = copies.next().await {
            match copied {
                Ok(stub) => {
                    moved.bytes += switch(&mut claims, work, step, stub).await?;
                    moved.files += 1;
                }
                Err(Error::Lake(error)) if error.is_lost() => loss = loss.or(Some(error)),
                Err(error) => return Err(error),
            }
            progress.advance(1);
        }
    }
    loss.map_or(Ok(moved), |error| Err(error.into()))
}

/// Makes a verified copy of a file. Returns its new stub file, unless the copy is on the disk.
async fn copy(work: &Work<'_>, rule: Option<&Rule>, step: &Step) -> Result<Option<StubFile>> {
    let stores = work.catalog.stores();
    Ok(match (step, rule) {
        (Step::Upload { path, bytes }, Some(rule)) => Some(Uploads::begin(stores, rule)?.copy(path, *bytes).await?),
        (Step::Upload { path, .. } | Step::Download { path, .. }, _) => {
            transfer::download(stores, path).await.map(|()| None)?
        }
    })
}

/// Has the server make all readers use the copy, also on its standbys. Returns the size of the file.
async fn switch(claims: &mut PgConnection, work: &Work<'_>, step: &Step, stub: Option<StubFile>) -> Result<u64> {
    failpoint::reach(failpoint::COPIED).await;
    work.require_job(claims).await?;
    let (Step::Upload { path, .. } | Step::Download { path, .. }) = step;
    if stub.is_some() {
        // The stub file needs room before the data file frees any. Without a reserve, the server reports a full disk.
        _ = reserve::make_room(Path::new(&work.catalog.stores().lake.warehouse), 0);
    }
    let query = sqlx::query_scalar::<_, i64>("SELECT coldfront._switch_file($1, $2::jsonb)").bind(path);
    let query = query.bind(stub.map(|stub| serde_json::json!(stub).to_string()));
    let bytes = query.fetch_one(claims).await.during(format!("moving {path}"))?;
    failpoint::reach(failpoint::SWITCHED).await;
    Ok(bytes.unsigned_abs())
}

/// Sends the new files of a compaction to the table's bucket, if they belong there. The commit then logs only stub files.
pub async fn send_new_files(
    connection: &mut PgConnection,
    work: &Work<'_>,
    metadata: &TableMetadata,
    files: &[DataFile],
) -> Result<()> {
    let Some(mut rule) = current_rule(connection, work).await? else { return Ok(()) };
    for file in files {
        if offload::is_selected(&rule, metadata, file) {
            bucket_lists::renew(connection).await?;
            rule = current_rule(connection, work).await?.unwrap_or(rule);
            let uploads = Uploads::begin(work.catalog.stores(), &rule)?;
            uploads.replace_new_file(file.file_path(), file.file_size_in_bytes()).await?;
        }
    }
    Ok(())
}
