//! Finds the objects of a bucket that may still have erased rows, and the other servers that keep them. It only reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use coldfront_core::checksum;
use coldfront_core::offload::{ErasedTable, Keeper, Remains, Search};
use coldfront_core::warehouse::{self, redo, stub_file};

use super::layout::{self, Entry, Kind};
use super::lists::Bucket;
use super::retention::{DAY_MS, LIST_AGE_MAX_MS, UPLOAD_TIME_MAX_MS};
use crate::error::Result;
use crate::metadata::{now_ms, writable};
use crate::store::{file_error, object_url};

/// Returns what is left of each table, in the same order. `server` names the lists of this server, and `used` has the
/// keys that it needs.
pub async fn remains(
    bucket: &Bucket<'_>,
    server: Option<&str>,
    used: &BTreeSet<String>,
    tables: &[ErasedTable],
) -> Result<Vec<Remains>> {
    let (objects, entries) = (bucket.objects().await?, bucket.entries(None).await?);
    let others: Vec<_> = current_lists(&entries).filter(|entry| Some(entry.server.as_str()) != server).collect();
    // A data file without a mark may have been any table's, unless a running server still uses it.
    let mut unowned: BTreeSet<&str> = objects.keys().map(String::as_str).filter(|key| lacks_mark(key)).collect();
    unowned.retain(|key| !used.contains(*key));
    for entry in &others {
        if !unowned.is_empty() && entry.time_ms > now_ms() - LIST_AGE_MAX_MS {
            let list = bucket.read_list(entry).await?;
            unowned.retain(|key| !list.has(key));
        }
    }
    let keys = tables.iter().map(|table| remaining_keys(bucket, &objects, &unowned, table));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    let describe = |keys: &Vec<&str>| Remains {
        objects: keys.iter().map(|key| bucket.url_of(key)).collect(),
        keepers: Vec::new(),
    };
    let mut found: Vec<_> = keys.iter().map(describe).collect();
    if keys.iter().all(Vec::is_empty) {
        return Ok(found);
    }
    for entry in others {
        let list = bucket.read_list(entry).await?;
        // A list also keeps what was uploaded around its time.
        let around = entry.time_ms - UPLOAD_TIME_MAX_MS - DAY_MS..=entry.time_ms + LIST_AGE_MAX_MS + DAY_MS;
        let is_near = |key: &&str| layout::time_of_object(key).is_some_and(|time_ms| around.contains(&time_ms));
        for (keys, found) in keys.iter().zip(&mut found) {
            let is_listed = keys.iter().any(|key| list.has(key));
            if is_listed || keys.iter().any(is_near) {
                found.keepers.push(Keeper { server: entry.server.clone(), listed_at_ms: entry.time_ms, is_listed });
            }
        }
    }
    Ok(found)
}

fn remaining_keys<'a>(
    bucket: &Bucket<'_>,
    objects: &'a BTreeMap<String, u64>,
    unowned: &BTreeSet<&str>,
    table: &ErasedTable,
) -> Result<Vec<&'a str>> {
    let existing = |url: &String| Some(objects.get_key_value(object_url::below(url, bucket.url)?)?.0.as_str());
    let mut keys: BTreeSet<&str> = table.objects.iter().filter_map(existing).collect();
    if let Some(search) = &table.search {
        keys.extend(objects.keys().map(String::as_str).filter(is_of_table(search, unowned)));
        // The files that an erasure has kept have no deleted row, and neither have their copies.
        let kept = file_names(&search.directory)?;
        keys.retain(|key| !kept.contains(checksum::name(key)));
    }
    Ok(Vec::from_iter(keys))
}

/// Only the name of a data file shows its table. A metadata file that release 0.6.0 has published stands for its manifests.
fn is_of_table(search: &Search, unowned: &BTreeSet<&str>) -> impl Fn(&&str) -> bool {
    let uuids: Vec<uuid::Uuid> = search.uuids.iter().filter_map(|uuid| uuid.parse().ok()).collect();
    let location = layout::table_location("", search.names.each_ref().map(String::as_str));
    let (location, before_ms) = (format!("{}/", location.trim_start_matches('/')), search.before_ms);
    move |key| {
        let has_mark = uuids.iter().any(|uuid| !writable::is_foreign(*uuid, key));
        (has_mark || key.starts_with(&location) || unowned.contains(*key))
            && layout::time_of_object(key).is_some_and(|time_ms| time_ms <= before_ms)
    }
}

/// Release 0.6.0, raw SQL and other programs write data files without the mark of [`writable::is_foreign`].
fn lacks_mark(key: &str) -> bool {
    let ending = key.strip_suffix(".parquet").and_then(|name| name.rsplit(['-', '/']).next());
    ending.is_some_and(|ending| ending != "deletes" && ending.strip_prefix("cf").is_none_or(|mark| mark.len() != 12))
}

/// A stub file counts as its data file.
fn file_names(directory: &str) -> Result<BTreeSet<String>> {
    let Some(path) = warehouse::local_path(directory) else { return Ok(BTreeSet::new()) };
    let files = redo::files_in(Path::new(path)).map_err(|error| file_error("list", path, error.into()))?;
    let files = files.into_iter().map(|file| stub_file::data_file_of(&file).unwrap_or(file));
    Ok(files.map(|file| checksum::name(&file).to_owned()).collect())
}

/// Returns the last list of each server, unless that has ended. The entries are sorted.
fn current_lists(entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    let servers = entries.chunk_by(|one, next| one.server == next.server);
    let last = servers.filter_map(|entries| entries.iter().rfind(|entry| entry.kind != Kind::Horizon));
    last.filter(|entry| entry.kind == Kind::List)
}
