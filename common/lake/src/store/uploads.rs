//! Aborts the multipart uploads of interrupted writes. S3 keeps their parts indefinitely and does not show them in
//! object listings. Azure discards uncommitted blocks by itself.

use std::collections::BTreeSet;
use std::sync::Once;
use std::time::Duration;

use http::Method;
use serde::Deserialize;

use super::bucket::Bucket;
use super::client::failed;
use super::endpoint::Protocol;
use super::{ErrorKind, ObjectUrl, Stores, classify};
use crate::error::Result;
use crate::error::store::{generic, response};
use crate::percent::encode;

/// The pauses before uploads are listed again: a part that is still in transit can revive an aborted upload.
const PAUSES_MS: [u64; 5] = [100, 200, 400, 800, 1600];

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Page {
    upload: Vec<Upload>,
    is_truncated: bool,
    next_key_marker: String,
    next_upload_id_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Upload {
    key: String,
    upload_id: String,
}

impl Stores {
    /// Aborts all unfinished uploads of the given objects.
    pub async fn abort_uploads(&self, urls: &[String]) -> Result<()> {
        for group in self.grouped(urls) {
            let Some(bucket) = self.bucket_with_uploads(group[0])? else { continue };
            let keys = group.iter().map(|url| ObjectUrl::parse(url).key).collect();
            let Err(error) = bucket.abort_uploads(&keys).await else { continue };
            match response(&error) {
                Some((status @ (403 | 405 | 501), _)) => warn_once(status),
                _ => return Err(failed("abort the upload of", group[0], error)),
            }
        }
        Ok(())
    }

    /// Returns the keys below `url` that have an unfinished upload.
    pub async fn unfinished_uploads(&self, url: &str) -> Result<Vec<String>> {
        let Some(bucket) = self.bucket_with_uploads(url)? else { return Ok(Vec::new()) };
        let uploads = bucket.uploads(ObjectUrl::parse(url).key).await.map_err(|error| failed("list", url, error))?;
        Ok(uploads.into_iter().map(|upload| upload.key).collect())
    }

    fn bucket_with_uploads(&self, url: &str) -> Result<Option<Bucket>> {
        Ok(self.bucket(url)?.filter(|bucket| bucket.endpoint.protocol != Protocol::Azure))
    }
}

fn warn_once(status: u16) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            status,
            "could not list or abort unfinished uploads; grant s3:ListBucketMultipartUploads and \
             s3:AbortMultipartUpload, or add a lifecycle rule to the bucket that removes them"
        );
    });
}

impl Bucket {
    async fn abort_uploads(&self, keys: &BTreeSet<&str>) -> object_store::Result<()> {
        for pause in PAUSES_MS {
            let mut uploads = self.uploads(&common_prefix(keys)).await?;
            uploads.retain(|upload| keys.contains(upload.key.as_str()));
            if uploads.is_empty() {
                break;
            }
            for Upload { key, upload_id } in uploads {
                match self.request(Method::DELETE, &key, &format!("?uploadId={}", encode(&upload_id))).await {
                    Err(error) if classify(&error) != ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        Ok(())
    }

    async fn uploads(&self, prefix: &str) -> object_store::Result<Vec<Upload>> {
        let (mut found, mut marker) = (Vec::new(), String::new());
        loop {
            let body = self.request(Method::GET, "", &format!("?uploads=&prefix={}{marker}", encode(prefix))).await?;
            let page: Page = quick_xml::de::from_reader(&*body).map_err(generic)?;
            found.extend(page.upload);
            if !page.is_truncated || page.next_upload_id_marker.is_empty() {
                return Ok(found);
            }
            let (key, id) = (encode(&page.next_key_marker), encode(&page.next_upload_id_marker));
            marker = format!("&key-marker={key}&upload-id-marker={id}");
        }
    }
}

fn common_prefix(keys: &BTreeSet<&str>) -> String {
    // The keys are sorted, so a prefix of the first and the last one is a prefix of all.
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return String::new() };
    first.chars().zip(last.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_prefix_covers_all_keys() {
        assert_eq!(common_prefix(&BTreeSet::from(["a/b/1", "a/b/22", "a/c"])), "a/");
        assert_eq!(common_prefix(&BTreeSet::from(["x"])), "x");
        assert_eq!(common_prefix(&BTreeSet::from(["a", "b"])), "");
    }
}
