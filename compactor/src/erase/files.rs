//! Removes all files of an Iceberg table that its current state does not need, whatever their age, and their copies.
//!
//! A writer's files are unreferenced until it commits. The files are therefore listed first, then every transaction of
//! that time has to end, and only then is the table loaded to see which of them it needs. That cannot cover other
//! programs, so a recent file that one of them may have written stops the erasure.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use coldfront_core::{quote, sqlstate, warehouse};
use coldfront_lake::embedded;
use coldfront_lake::metadata::{Loaded, writable};
use futures::TryStreamExt;
use sqlx::PgConnection;
use uuid::{Uuid, Version};

use super::{Target, checks, refusal, waits};
use crate::db::During;
use crate::error::{Error, Result};
use crate::evidence::removal;
use crate::orphans::{self, Referenced};
use crate::policy::Policy;
use crate::{clones, failpoint, neighbors, run};

/// No writer is expected to commit a file later than this. It is also the lowest age that the task `orphans` accepts.
const UPLOAD_AGE: Duration = Duration::from_secs(3600);

/// Whether ColdFront names files like this. Other engines name their data files differently, and write those first.
pub fn has_own_name(url: &str) -> bool {
    let name = url.rsplit('/').next().unwrap_or_default();
    let is_random = |id: &str| Uuid::try_parse(id).is_ok_and(|id| id.get_version() == Some(Version::Random));
    // A relocation names its copies by a hash, and leaves those of the one before it behind.
    let relocated = ["-m0.avro", "-deletes.parquet", "-deletes.puffin"].iter().find_map(|end| name.strip_suffix(end));
    name.ends_with(".metadata.json")
        || relocated.is_some_and(|hash| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
        || name.ends_with(".avro") && (name.starts_with("snap-") || name.starts_with("history-"))
        || name.get(..36).is_some_and(is_random)
            && [".parquet", ".avro", "-deletes.puffin"].iter().any(|end| name.ends_with(end))
}

/// Returns the files below the table's location that are at least this old, except those of other tables.
async fn list(target: &Target<'_>, head: &Loaded, age: Duration) -> Result<BTreeSet<String>> {
    let others = neighbors::below(&target.work, head.metadata.location()).await?;
    let policy = Policy { orphan_age: age, ..target.policy(head)? };
    Ok(orphans::list(&target.work, &policy, head, &others).await?.into_iter().map(|file| file.url).collect())
}

pub async fn refuse_foreign_uploads(target: &Target<'_>, head: &Loaded) -> Result<()> {
    let listed = list(target, head, Duration::ZERO).await?;
    let (now, mut referenced) = (target.work.load().await?, Referenced::default());
    let mut unknown: Vec<_> =
        listed.iter().filter(|url| !target.former.has(url) && (target.may_be_foreign)(url)).collect();
    if !unknown.is_empty() {
        referenced.read(&target.work, &target.policy(&now)?, &now).await?;
        unknown.retain(|url| !referenced.has(url));
    }
    refuse_recent(target, head, &unknown).await
}

async fn refuse_recent(target: &Target<'_>, head: &Loaded, unknown: &[&String]) -> Result<()> {
    let old = if unknown.is_empty() { BTreeSet::new() } else { list(target, head, UPLOAD_AGE).await? };
    unknown.iter().find(|url| !old.contains(**url)).map_or(Ok(()), |url| Err(uploading(target, url)))
}

fn uploading(target: &Target<'_>, url: &str) -> Error {
    let call =
        format!("CALL coldfront.erase_deleted_rows({}, no_other_writers => true);", quote::literal(&target.name));
    refusal(
        format!("another program may be about to commit {url} to {}", target.name),
        format!("Repeat the call when that file is an hour old. If nothing else is writing to the table, run {call}"),
    )
}

/// Fails if a clone of this server may need the table's files. It leaves a mark in the lake, so a dry run omits it.
pub async fn require_sole_owner(connection: &mut PgConnection, target: &Target<'_>) -> Result<()> {
    run::load_owned(connection, &target.work).await?;
    let is_too_early = clones::check(connection, &target.work).await?;
    clones::require_sole_run(connection, &target.work).await?;
    if is_too_early {
        let problem = format!("the server has not run long enough to know that no clone uses {}", target.name);
        return Err(refusal(problem, "Repeat the call when it has run for coldfront.mark_interval."));
    }
    clones::separate_copies(connection, &target.work, None).await
}

/// `after` is the state in which the earlier snapshots had expired.
pub async fn remove_unreferenced(connection: &mut PgConnection, target: &Target<'_>, after: &Loaded) -> Result<()> {
    let work = &target.work;
    let mut claims = work.claims().await?;
    let (mut listed, partial) = (list(target, after, Duration::ZERO).await?, partial_files(target, after)?);
    let superseded = superseded_metadata(target, after).await?;
    failpoint::reach(failpoint::LISTED).await;
    waits::for_older_transactions(connection, work.settings, false).await?;
    // The write lock also waits for the other servers of a mesh, and publishes a pending commit.
    work.claim(&mut claims).await?.release().await?;
    let (now, mut referenced) = (run::load_owned(connection, work).await?, Referenced::default());
    checks::refuse_settings(target, &now)?;
    referenced.read(work, &target.policy(&now)?, &now).await?;
    listed.retain(|url| !referenced.has(url));
    let unknown: Vec<_> = listed.iter().filter(|url| !target.former.has(url) && (target.may_be_foreign)(url)).collect();
    refuse_recent(target, after, &unknown).await?;
    if target.doomed.iter().any(|url| referenced.has(url)) {
        return Err(refusal(
            format!("a rollback has brought earlier files of {} back", target.name),
            "Repeat the call.",
        ));
    }
    // Transactions that began during the first wait can read states that have left the metadata since.
    waits::for_older_transactions(connection, work.settings, false).await?;
    listed.extend(superseded);
    failpoint::reach(failpoint::REMOVING).await;
    require_sole_owner(connection, target).await?;
    let listed = Vec::from_iter(listed);
    removal::require_unused(&mut claims, work, &[&listed]).await?;
    let removed = work.catalog.remove_files(&listed).await?;
    let is_left = |path: &&PathBuf| std::fs::remove_file(path).is_err_and(|error| error.kind() != ErrorKind::NotFound);
    match removed.failed + partial.iter().filter(is_left).count() as u64 {
        0 => Ok(()),
        count => Err(Error::Stated {
            sqlstate: sqlstate::IO_ERROR,
            problem: format!("{count} files in {} could not be removed", after.metadata.location()),
            hint: "See the log for the cause, and repeat the call.".to_owned(),
        }),
    }
}

/// Returns the earlier metadata files, which the metadata log keeps. Their summaries can have values of partitions.
async fn superseded_metadata(target: &Target<'_>, after: &Loaded) -> Result<Vec<String>> {
    let mut found: Vec<_> = after.metadata.metadata_log().iter().map(|entry| entry.metadata_file.clone()).collect();
    // After a relocation, the log can name the files of another warehouse.
    found.retain(|url| neighbors::is_below(url, after.metadata.location()));
    let (directory, current) = (writable::metadata_dir(&after.metadata), after.metadata_location.as_deref());
    let (mut listed, current) =
        (target.work.catalog.stores().list(&directory)?, embedded::version(current.unwrap_or_default()));
    while let Some((url, _)) = listed.try_next().await? {
        let is_beside = url.rsplit_once('/').is_some_and(|(parent, _)| !neighbors::is_below(parent, &directory));
        if is_beside && url.ends_with(".metadata.json") && (1..current).contains(&embedded::version(&url)) {
            found.push(url);
        }
    }
    Ok(found)
}

/// A local file is written as `name#1` and then renamed. A listing omits what a crash has left under such a name.
fn partial_files(target: &Target<'_>, head: &Loaded) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for directory in checks::directories(&head.metadata).iter().filter_map(|url| warehouse::local_path(url)) {
        let entries = match std::fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.map_err(|error| Error::Refused(format!("could not list {directory}: {error}")))?,
        };
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some((name, _)) = name.rsplit_once('#').filter(|(_, number)| number.parse::<u32>().is_ok()) else {
                continue;
            };
            let age = entry.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
            if (target.may_be_foreign)(name) && age.is_some_and(|age| age < UPLOAD_AGE) {
                return Err(uploading(target, &entry.path().display().to_string()));
            }
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Has the engines of this server and of its standbys discard what they have derived from the table's files. They cache the
/// pages of heaps too, so that is also necessary for a table without a target.
pub async fn empty_caches(connection: &mut PgConnection, name: &str, targets: &[Target<'_>]) -> Result<()> {
    let query = "SELECT coldfront._erase_caches($1), coldfront._log_erasure($1, $2)";
    let mut tables = Vec::from_iter(targets.is_empty().then(|| (Uuid::nil(), String::new())));
    for target in targets {
        let head = run::load_owned(connection, &target.work).await?;
        tables.push((head.metadata.uuid(), head.metadata.location().to_owned()));
    }
    for (uuid, location) in tables {
        let erase = sqlx::query(query).bind(uuid.to_string()).bind(location);
        erase.execute(&mut *connection).await.during(format!("emptying the caches of {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_files_of_other_engines_are_told_by_their_names() {
        let id = Uuid::new_v4();
        for own in [
            "{}.parquet",
            "{}-deletes.parquet",
            "{}-deletes.puffin",
            "{}-m0.avro",
            "snap-1-0-{}.avro",
            "00003-{}.metadata.json",
        ] {
            assert!(has_own_name(&format!("s3://b/t/{}", own.replace("{}", &id.to_string()))), "{own}");
        }
        for other in [
            "00000-0-{}-00001.parquet",
            "00000-0-{}.avro",
            "20260101_000000_00001_abcde-{}.parquet",
            "{}.orc",
            "00000-1-{}-00001-deletes.puffin",
        ] {
            assert!(!has_own_name(&format!("s3://b/t/{}", other.replace("{}", &id.to_string()))), "{other}");
        }
        assert!(has_own_name("s3://b/t/data/01912345-6789-4abc-8def-0123456789ab-cf0123456789ab.parquet"));
        assert!(has_own_name("/w/t/0e82da6e3a4a1b641a650b9914260e1a-deletes.puffin"));
        assert!(has_own_name("/w/t/0e82da6e3a4a1b641a650b9914260e1a-m0.avro"));
        assert!(!has_own_name("s3://b/t/data/01912345-6789-7abc-8def-0123456789ab.parquet"));
    }
}
