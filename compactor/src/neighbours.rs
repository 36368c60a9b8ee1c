//! Where other tables of the catalog keep files: in this table's place, below it, or elsewhere.

use coldfront_lake::LakeError;
use coldfront_lake::catalog::{TableId, TablePlace};
use coldfront_lake::commit::writable;
use coldfront_lake::store::ObjectUrl;
use futures::{StreamExt, TryStreamExt};

use crate::error::{Error, Result};
use crate::work::Work;

/// Tables asked for at a time.
const AT_ONCE: usize = 32;
/// Properties that put a table's files elsewhere than below its location.
const PATH_PROPERTIES: [&str; 4] =
    ["write.data.path", "write.metadata.path", "write.folder-storage.path", "write.object-storage.path"];

/// Whether an object, or a place, is inside of a location.
pub fn is_below(url: &str, location: &str) -> bool {
    let ((scheme, bucket, key), of) = (ObjectUrl::parse(url).identity(), ObjectUrl::parse(location).identity());
    let is_inside = |rest: &str| rest.starts_with('/') || (of.2.is_empty() && !rest.is_empty());
    (scheme, bucket) == (of.0, of.1) && key.strip_prefix(of.2).is_some_and(is_inside)
}

/// A place that belongs to a table.
pub struct Used {
    table: TableId,
    place: String,
    /// The table's files are in here and anywhere below; its location may have other tables below.
    is_full: bool,
}

/// Where other tables keep files below a location.
pub async fn below(work: &Work<'_>, location: &str) -> Result<Vec<String>> {
    let all = work.locations.get_or_try_init(|| locations(work)).await?;
    let others = all.iter().filter(|used| used.table != work.relation.id && is_below(&used.place, location));
    Ok(others.map(|used| used.place.clone()).collect())
}

/// Refuses a place where another table of the catalog keeps files too: nobody can tell whose they are.
pub async fn refuse_shared(work: &Work<'_>, place: &str) -> Result<()> {
    let all = work.locations.get_or_try_init(|| locations(work)).await?;
    match all.iter().find(|used| used.table != work.relation.id && used.has(place)) {
        Some(Used { table, .. }) => {
            Err(Error::Refused(format!("{table} keeps files in {place} too, so none of them is removed")))
        }
        None => Ok(()),
    }
}

impl Used {
    fn has(&self, place: &str) -> bool {
        ObjectUrl::parse(&self.place).identity() == ObjectUrl::parse(place).identity()
            || (self.is_full && is_below(place, &self.place))
    }
}

/// Where all tables of the catalog keep files.
async fn locations(work: &Work<'_>) -> Result<Vec<Used>> {
    let catalog = &work.catalog;
    let mut loads = futures::stream::iter(catalog.list_tables().await?)
        .map(|table: TableId| async move {
            match catalog.place(&table).await {
                // Dropped since it was listed.
                Err(LakeError::NotFound { .. }) => Ok(None),
                other => other.map(|place| Some((table, place))),
            }
        })
        .buffer_unordered(AT_ONCE);
    let mut out = Vec::new();
    while let Some(found) = loads.try_next().await? {
        let Some((table, TablePlace { location, properties })) = found else { continue };
        let mut add = |place: &str, is_full| out.push(Used { table: table.clone(), place: place.to_owned(), is_full });
        add(&location, false);
        PATH_PROPERTIES.iter().filter_map(|name| properties.get(*name)).for_each(|place| add(place, true));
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
        let used = |place: &str, is_full| Used {
            table: TableId { namespace: vec!["n".into()], name: "t".into() },
            place: place.into(),
            is_full,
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
