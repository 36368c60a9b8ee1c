//! Proves that a table is whole, and that it does not need the files that a task has chosen for removal.
//!
//! A file that the current snapshot has lost may survive under another name, or its rows in an earlier snapshot. While
//! anything is missing, nothing is therefore given up.

use std::collections::HashSet;

use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::{history, vectors};
use futures::{StreamExt, TryStreamExt, stream};
use sqlx::PgConnection;

use super::{CONCURRENCY, DAMAGE_HINT, counts, if_lost, store_reader, unproven};
use crate::error::Result;
use crate::names::Names;
use crate::neighbors::{self, is_below};
use crate::work::Work;
use crate::{clones, db};

const PLAN_HINT: &str = "Run coldfront-compactor verify, and then repeat the task.";

/// Fails unless the current snapshot lists all its files, and the store has them. Returns their names.
pub async fn require_whole(work: &Work<'_>, head: &Loaded) -> Result<Names> {
    let mut names = Names::default();
    let Some(snapshot) = head.metadata.current_snapshot() else { return Ok(names) };
    let reader = store_reader(work);
    let manifests = reader.manifests(&head.metadata, snapshot).await.map_err(|error| if_lost(work, error))?;
    counts::check_list(work, snapshot, &manifests)?;
    names.add(snapshot.manifest_list());
    let (mut contents, mut files) = (reader.each_manifest(manifests), Vec::new());
    while let Some((manifest, content)) = contents.try_next().await.map_err(|error| if_lost(work, error))? {
        let before = files.len();
        files.extend(content.entries.iter().filter(|entry| entry.is_alive()).map(|entry| entry.file_path().to_owned()));
        counts::check_manifest(work, &manifest, files.len() - before)?;
        names.add(&manifest.manifest_path);
    }
    files.iter().for_each(|file| names.add(file));
    require_present(work, head, files).await?;
    Ok(names)
}

async fn require_present(work: &Work<'_>, head: &Loaded, mut files: Vec<String>) -> Result<()> {
    let stores = work.catalog.stores();
    // A listing only saves requests. Each file that it does not show is asked for, also if the store cannot list.
    if files.len() > CONCURRENCY
        && let Ok(mut listing) = stores.list(&writable::data_dir(&head.metadata))
    {
        let mut listed = Names::default();
        while let Some(Ok((url, _))) = listing.next().await {
            listed.add(&url);
        }
        files.retain(|file| !listed.has(file));
    }
    let sizes = stream::iter(&files).map(|file| async move { stores.size_of(file).await.map(|size| (file, size)) });
    let mut sizes = sizes.buffer_unordered(CONCURRENCY);
    while let Some((file, size)) = sizes.try_next().await? {
        if size.is_none() {
            return Err(unproven(work, format!("the current snapshot needs {file}, which is missing"), DAMAGE_HINT));
        }
    }
    Ok(())
}

/// The last check before files are removed. It loads the table anew, and fails unless it is still this job's table, no
/// other server has used it, it is whole, and it does not need any of the files.
///
/// The result stays true without a lock, because a commit adds only new files and those of retained snapshots.
pub async fn require_unused(connection: &mut PgConnection, work: &Work<'_>, files: &[&[String]]) -> Result<()> {
    let mut files = files.iter().flat_map(|files| files.iter()).peekable();
    if files.peek().is_none() {
        return Ok(());
    }
    work.require_job(connection).await?;
    db::require_owner(connection, work.relation, None).await?;
    clones::require_sole_run(connection, work).await?;
    let head = work.load().await?;
    let (metadata, mut needed) = (&head.metadata, require_whole(work, &head).await?);
    let statistics = (metadata.statistics_iter().map(|file| file.statistics_path.as_str()))
        .chain(metadata.partition_statistics_iter().map(|file| file.statistics_path.as_str()));
    (head.metadata_location.as_deref().into_iter().chain(history::newest_file(metadata)))
        .chain(metadata.snapshots().map(|snapshot| snapshot.manifest_list()))
        .chain(statistics)
        .for_each(|url| needed.add(url));
    vectors::files(metadata).for_each(|url| needed.add(url));
    let own = [writable::data_dir(metadata), writable::metadata_dir(metadata)];
    let mut foreign = HashSet::new();
    for file in files {
        if needed.has(file) {
            return Err(unproven(work, format!("{file} was chosen for removal, but the table needs it"), PLAN_HINT));
        }
        if !own.iter().any(|directory| is_below(file, directory)) && !is_below(file, metadata.location()) {
            foreign.insert(file.as_str());
        }
    }
    // A manifest can name any file, such as one that was added from another table without being copied.
    for file in foreign {
        if let Some(table) = neighbors::owner_of(work, file).await? {
            let problem = format!("{file} was chosen for removal, but it is among the files of {table}");
            return Err(unproven(work, problem, PLAN_HINT));
        }
    }
    Ok(())
}
