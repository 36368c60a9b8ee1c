//! Finds other tables of the catalog whose files are in or under this table's location.

use coldfront_lake::LakeError;
use coldfront_lake::catalog::{TableId, TableLocation};
use coldfront_lake::metadata::writable;
use coldfront_lake::store::ObjectUrl;
use futures::{StreamExt, TryStreamExt};

use crate::error::{Error, Result};
use crate::work::Work;

/// The number of tables to load concurrently.
const CONCURRENCY: usize = 32;
/// Properties that can put a table's files outside its location.
const PATH_PROPERTIES: [&str; 4] =
    ["write.data.path", "write.metadata.path", "write.folder-storage.path", "write.object-storage.path"];

/// Whether an object or a directory is inside a location.
pub fn is_below(url: &str, location: &str) -> bool {
    let ((scheme, bucket, key), of) = (ObjectUrl::parse(url).identity(), ObjectUrl::parse(location).identity());
    let is_inside = |rest: &str| rest.starts_with('/') || (of.2.is_empty() && !rest.is_empty());
    (scheme, bucket) == (of.0, of.1) && key.strip_prefix(&*of.2).is_some_and(is_inside)
}

/// A directory that a table uses.
pub struct TableDirectory {
    table: TableId,
    directory: String,
    /// Whether the table owns all subdirectories too. That is not so for its location, which may contain other tables.
    is_recursive: bool,
}

/// Returns the directories of other tables under a location.
pub async fn below(work: &Work<'_>, location: &str) -> Result<Vec<String>> {
    let all = work.locations.get_or_try_init(|| locations(work)).await?;
    let others = all.iter().filter(|used| used.table != work.relation.id && is_below(&used.directory, location));
    Ok(others.map(|used| used.directory.clone()).collect())
}

/// Rejects a directory that another table also uses, because the owner of its files cannot be determined.
pub async fn refuse_shared(work: &Work<'_>, directory: &str) -> Result<()> {
    let all = work.locations.get_or_try_init(|| locations(work)).await?;
    match all.iter().find(|used| used.table != work.relation.id && used.has(directory)) {
        Some(TableDirectory { table, .. }) => {
            Err(Error::Refused(format!("{table} keeps files in {directory} too, so none of them is removed")))
        }
        None => Ok(()),
    }
}

/// Returns another table that keeps its files in the directory of an object.
pub async fn owner_of(work: &Work<'_>, url: &str) -> Result<Option<TableId>> {
    let all = work.locations.get_or_try_init(|| locations(work)).await?;
    let directory = url.rsplit_once('/').map_or("", |(directory, _)| directory);
    Ok(all.iter().find(|used| used.table != work.relation.id && used.has(directory)).map(|used| used.table.clone()))
}

impl TableDirectory {
    fn has(&self, directory: &str) -> bool {
        ObjectUrl::parse(&self.directory).identity() == ObjectUrl::parse(directory).identity()
            || (self.is_recursive && is_below(directory, &self.directory))
    }
}

/// Returns the directories of all tables in the catalog.
async fn locations(work: &Work<'_>) -> Result<Vec<TableDirectory>> {
    let catalog = &work.catalog;
    let mut loads = futures::stream::iter(catalog.list_tables().await?)
        .map(|table: TableId| async move {
            match catalog.place(&table).await {
                // Dropped since it was listed.
                Err(LakeError::NotFound { .. }) => Ok(None),
                other => other.map(|directory| Some((table, directory))),
            }
        })
        .buffer_unordered(CONCURRENCY);
    let mut out = Vec::new();
    while let Some(found) = loads.try_next().await? {
        let Some((table, TableLocation { location, properties })) = found else { continue };
        let mut add = |directory: &str, is_recursive| {
            out.push(TableDirectory { table: table.clone(), directory: directory.to_owned(), is_recursive })
        };
        add(&location, false);
        PATH_PROPERTIES.iter().filter_map(|name| properties.get(*name)).for_each(|directory| add(directory, true));
        for kind in ["data", "metadata"] {
            add(&writable::dir(&location, &properties, kind), true);
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_among_the_files_of_another_table_is_shared() {
        let used = |directory: &str, is_recursive| TableDirectory {
            table: TableId { namespace: vec!["n".into()], name: "t".into() },
            directory: directory.into(),
            is_recursive,
        };
        assert!(used("s3://b/t", false).has("s3a://b/t/") && !used("s3://b/t", false).has("s3://b/t/u"));
        assert!(
            used("s3://b/t/data", true).has("s3://b/t/data") && used("s3://b/t/data", true).has("s3://b/t/data/k=1")
        );
        assert!(!used("s3://b/t/data", true).has("s3://b/t") && !used("s3://b/t/data", true).has("s3://b/t/data2"));
    }

    #[test]
    fn places_below_are_recognised() {
        assert!(is_below("s3://b/n/t/u/data/x", "s3a://b/n/t/u/"));
        assert!(!is_below("s3://b/n/t/uv/data/x", "s3://b/n/t/u"));
        assert!(is_below("s3://b/t", "s3://b") && !is_below("s3://b", "s3://b") && !is_below("s3://bc/t", "s3://b"));
    }
}
