//! Removes objects. An object that does not exist counts as removed. Of an offloaded file, only the stub file is removed.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use futures::{FutureExt, StreamExt, stream};
use http::Method;
use object_store::ObjectStoreExt;

use super::client::failed;
use super::object_url::EMPTY_SEGMENT;
use super::{ErrorKind, ObjectUrl, Stores, classify};
use crate::error::{LakeError, Result};

/// The largest bulk delete that S3 accepts.
const BATCH_SIZE: usize = 1000;
const CONCURRENT_BATCHES: usize = 8;
const CONCURRENT_SINGLE_DELETES: usize = 16;

/// How many objects were removed, and how many could not be.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Removed {
    pub objects: u64,
    pub failed: u64,
}

/// An error, with the number of objects that it concerns.
type Failure = (usize, LakeError);

impl Stores {
    /// Removes as many of the objects as possible, and logs the failures.
    pub async fn remove(&self, urls: &[String]) -> Result<Removed> {
        let mut failed = 0;
        for (objects, error) in self.remove_in_batches(urls).await? {
            tracing::warn!(objects, %error, "could not remove objects; the next pass will try again");
            failed += objects as u64;
        }
        let attempted = urls.iter().filter(|url| !ObjectUrl::parse(url).is_managed()).count();
        Ok(Removed { objects: (attempted as u64).saturating_sub(failed), failed })
    }

    /// Removes as many of the objects as possible, and returns an error if any remain.
    pub async fn remove_all(&self, urls: &[String]) -> Result<()> {
        self.remove_in_batches(urls).await?.pop().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Splits URLs into groups that share a bucket and credentials. Objects in managed buckets are omitted.
    pub(super) fn grouped<'a>(&self, urls: &'a [String]) -> Vec<Vec<&'a str>> {
        let mut groups: HashMap<_, Vec<&str>> = HashMap::new();
        for url in urls.iter().filter(|url| !ObjectUrl::parse(url).is_managed()) {
            let ObjectUrl { scheme, bucket, .. } = ObjectUrl::parse(url);
            groups.entry((scheme, bucket, self.vended.find(url).map(|(location, _)| location))).or_default().push(url);
        }
        groups.into_values().collect()
    }

    async fn remove_in_batches(&self, urls: &[String]) -> Result<Vec<Failure>> {
        let stub_files = self.stub_files_of(urls);
        let groups = [self.grouped(urls), self.grouped(&stub_files)].concat();
        let batches = groups.iter().flat_map(|group| group.chunks(BATCH_SIZE));
        let removals: Vec<_> = batches.map(|batch| self.remove_batch(batch).boxed()).collect();
        let results: Vec<_> = stream::iter(removals).buffer_unordered(CONCURRENT_BATCHES).collect().await;
        Ok(results.into_iter().collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    async fn remove_batch(&self, urls: &[&str]) -> Result<Vec<Failure>> {
        let (store, _) = self.locate(urls[0])?;
        let paths = urls.iter().map(|url| ObjectUrl::parse(url).path()).collect::<Result<Vec<_>, _>>()?;
        // The placeholder is removed only from URLs, not from the body of a bulk request.
        if paths.iter().any(|path| path.as_ref().contains(EMPTY_SEGMENT)) {
            return Ok(self.remove_individually(urls).await);
        }
        self.requests.fetch_add(1, Relaxed);
        let results: Vec<_> = store.delete_stream(stream::iter(paths).map(Ok).boxed()).collect().await;
        // Even a 404 is checked object by object, since it may refer to the bulk operation itself.
        let Some(error) = results.into_iter().find_map(Result::err) else { return Ok(Vec::new()) };
        if matches!(classify(&error), ErrorKind::Unreachable | ErrorKind::Busy) {
            return Ok(vec![(urls.len(), failed("remove", urls[0], error))]);
        }
        tracing::debug!(%error, "bulk delete failed; deleting the objects individually");
        Ok(self.remove_individually(urls).await)
    }

    async fn remove_individually(&self, urls: &[&str]) -> Vec<Failure> {
        let removals: Vec<_> = urls.iter().map(|url| self.remove_one(url).boxed()).collect();
        let results: Vec<_> = stream::iter(removals).buffer_unordered(CONCURRENT_SINGLE_DELETES).collect().await;
        results.into_iter().filter_map(|result| Some((1, result.err()?))).collect()
    }

    /// Sends a plain DELETE. `object_store` would use a bulk request even for one object, and Google Cloud Storage and
    /// some other stores do not implement those.
    async fn remove_one(&self, url: &str) -> Result<()> {
        let (store, path) = self.locate(url)?;
        if path.as_ref().is_empty() {
            return Err(LakeError::Refused(format!("cannot remove {url} because it does not name an object")));
        }
        self.requests.fetch_add(1, Relaxed);
        let result = match self.bucket(url)? {
            Some(bucket) => bucket.request(Method::DELETE, path.as_ref(), "").await.map(drop),
            None => store.delete(&path).await,
        };
        result.or_else(|error| match classify(&error) {
            ErrorKind::NotFound | ErrorKind::NoBucket => Ok(()),
            _ => Err(failed("remove", url, error)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn local_files_are_removed_by_their_literal_names() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name).display().to_string();
        for name in ["a%20b", "a b", "ü+#?x"] {
            std::fs::write(path(name), "x").unwrap();
        }
        let urls = [format!("file://{}", path("a%20b")), format!("file:{}", path("ü+#?x")), path("missing")];
        Stores::new(&Default::default(), crate::net::Profile::Batch).remove_all(&urls).await.unwrap();
        let left: Vec<_> = std::fs::read_dir(root.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(left, ["a b"]);
    }
}
