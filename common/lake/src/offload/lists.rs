//! The lists by which each server says which objects of a bucket it needs, and what else it can learn there.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use coldfront_core::checksum;
use coldfront_core::offload::{Expiry, OtherServer, Survey};
use coldfront_core::warehouse::{redo, stub_file, stub_file::StubFile};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::layout::{self, Entry};
use crate::error::{LakeError, Result};
use crate::metadata::now_ms;
use crate::store::{Stores, file_error, object_url};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The keys of the objects, below the URL of the bucket.
    pub keys: BTreeSet<String>,
    /// The names of the files whose stub files are damaged. Any object with such a name may be needed.
    pub names: BTreeSet<String>,
}

impl List {
    pub fn has(&self, key: &str) -> bool {
        self.keys.contains(key) || self.names.contains(checksum::name(key))
    }

    pub fn extend(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.names.extend(other.names);
    }
}

pub struct Bucket<'a> {
    pub stores: &'a Arc<Stores>,
    pub url: &'a str,
}

impl Bucket<'_> {
    pub fn url_of(&self, key: &str) -> String {
        object_url::join(self.url, key)
    }

    /// Returns the keys below a directory, with their sizes.
    async fn keys(&self, directory: &str) -> Result<BTreeMap<String, u64>> {
        let (mut listed, mut keys) = (self.stores.list(&self.url_of(directory))?, BTreeMap::new());
        while let Some((url, object)) = listed.try_next().await? {
            keys.extend(object_url::below(&url, self.url).map(|key| (key.to_owned(), object.size)));
        }
        Ok(keys)
    }

    /// Returns the offloaded and the published objects, with their sizes.
    pub async fn objects(&self) -> Result<BTreeMap<String, u64>> {
        let mut objects = self.keys(layout::FILES).await?;
        objects.append(&mut self.keys(layout::TABLES).await?);
        objects.retain(|key, _| layout::time_of_object(key).is_some());
        Ok(objects)
    }

    /// Returns the lists and the dismissals of one server or of all, in the order of the servers and then of time.
    pub async fn entries(&self, server: Option<&str>) -> Result<Vec<Entry>> {
        let directory = server.map_or(layout::SERVERS.to_owned(), |server| format!("{}/{server}", layout::SERVERS));
        let mut entries: Vec<_> = self.keys(&directory).await?.keys().filter_map(|key| Entry::parse(key)).collect();
        entries.sort();
        Ok(entries)
    }

    /// The format's own checksum reveals damage.
    pub async fn read_list(&self, entry: &Entry) -> Result<List> {
        let (url, mut text) = (self.url_of(&entry.key), Vec::new());
        let content = self.stores.get(&url).await?;
        GzDecoder::new(&*content).read_to_end(&mut text).map_err(|cause| LakeError::damaged(&url, cause))?;
        serde_json::from_slice(&text).map_err(|cause| LakeError::damaged(&url, cause))
    }

    /// Returns the time of a server's newest list. Reading a byte of it shows that objects can still be read.
    pub async fn newest_list(&self, server: &str) -> Result<Option<i64>> {
        let entries = self.entries(Some(server)).await?;
        let Some(newest) = entries.iter().rfind(|entry| !entry.is_dismissal) else { return Ok(None) };
        self.stores.get_range(&self.url_of(&newest.key), 0..1).await.map(|_| Some(newest.time_ms))
    }

    /// Returns the published objects, and those that the stub files of the whole warehouse name. That includes the files of
    /// other databases and of dropped tables, which can only keep too much.
    pub async fn needed_by_this_server(&self, published: &[String]) -> Result<List> {
        let root = self.stores.lake.warehouse.clone();
        let walk = move || {
            let (mut urls, mut names) = (Vec::new(), BTreeSet::new());
            for name in redo::files_in(Path::new(&root)).map_err(|error| file_error("list", &root, error.into()))? {
                let Some(name) = stub_file::data_file_of(&name) else { continue };
                match StubFile::of(&Path::new(&root).join(&name)) {
                    Ok(stub) => urls.extend(stub.map(|stub| stub.url)),
                    Err(_) => drop(names.insert(checksum::name(&name).to_owned())),
                }
            }
            Ok::<_, LakeError>((urls, names))
        };
        let (urls, names) = tokio::task::spawn_blocking(walk).await.map_err(LakeError::Task)??;
        let keys = urls.iter().chain(published).filter_map(|url| object_url::below(url, self.url));
        Ok(List { keys: keys.filter(|key| layout::time_of_object(key).is_some()).map(str::to_owned).collect(), names })
    }

    pub async fn write_list(&self, server: &str, time_ms: i64, published: &[String]) -> Result<Survey> {
        let list = self.needed_by_this_server(published).await?;
        let (url, mut encoder) =
            (layout::new_list(self.url, server, time_ms), GzEncoder::new(Vec::new(), Compression::fast()));
        let content = encoder.write_all(serde_json::json!(list).to_string().as_bytes()).and_then(|()| encoder.finish());
        let content = content.map_err(|source| LakeError::Upload { what: url.clone(), source })?;
        let write_error = self.stores.put(&url, content.into()).await.err().map(|error| error.to_string());
        Ok(Survey { write_error, ..self.survey(server, &list).await? })
    }

    /// The list is older than the listing, so an object that is uploaded meanwhile is not taken for a missing one.
    async fn survey(&self, server: &str, list: &List) -> Result<Survey> {
        let (objects, entries) = (self.objects().await?, self.entries(None).await?);
        let size =
            |is_used: bool| objects.iter().filter(|(key, _)| list.has(key) == is_used).map(|(_, size)| size).sum();
        let others = layout::last_lists(&entries).filter(|entry| entry.server != server);
        Ok(Survey {
            used_objects: (list.keys.len() + list.names.len()) as u64,
            used_bytes: size(true),
            missing_objects: list.keys.iter().filter(|key| !objects.contains_key(*key)).count() as u64,
            unused_bytes: size(false),
            other_servers: others
                .map(|it| OtherServer { server: it.server.clone(), listed_at_ms: it.time_ms })
                .collect(),
            last_expiry: self.last_expiry().await?,
            write_error: None,
        })
    }

    /// Returns false if the server has never left a list.
    pub async fn dismiss(&self, server: &str) -> Result<bool> {
        let Some(last) = self.entries(Some(server)).await?.pop() else { return Ok(false) };
        if !last.is_dismissal {
            let url = layout::new_dismissal(self.url, server, now_ms().max(last.time_ms + 1));
            self.stores.put(&url, "dismissed\n".into()).await?;
        }
        Ok(true)
    }

    /// Returns the keys of the records of `expire-bucket`, oldest first.
    pub async fn expiries(&self) -> Result<Vec<String>> {
        let keys = self.keys(layout::EXPIRIES).await?.into_keys();
        Ok(keys.filter(|key| layout::time_of_expiry(key).is_some()).collect())
    }

    pub async fn last_expiry(&self) -> Result<Option<Expiry>> {
        let Some(url) = self.expiries().await?.pop().map(|key| self.url_of(&key)) else { return Ok(None) };
        let content = self.stores.get(&url).await?;
        checksum::seal::verify(&url, &content)?;
        serde_json::from_slice(&content).map_err(|cause| LakeError::damaged(&url, cause))
    }

    pub async fn record_expiry(&self, expiry: &Expiry) -> Result<()> {
        let url = layout::new_expiry(self.url, expiry.ran_at_ms);
        let content = checksum::seal::seal_json(&url, serde_json::json!(expiry).to_string().as_bytes());
        self.stores.put(&url, content.into()).await
    }

    /// Tries all that offloading needs. The object stays until it expires, because the key need not be able to remove it.
    pub async fn probe(&self) -> Result<()> {
        let (url, content) = (layout::new_file(self.url, "probe", now_ms()), "This object has tested the bucket.\n");
        let directory = url.rsplit_once('/').and_then(|(directory, _)| object_url::below(directory, self.url));
        // A listing comes first, so that a bucket which allows only writes gets nothing.
        self.keys(directory.unwrap_or_default()).await?;
        self.stores.put(&url, content.into()).await?;
        let is_listed = !self.keys(directory.unwrap_or_default()).await?.is_empty();
        match is_listed && self.stores.get_range(&url, 5..11).await? == content.as_bytes()[5..11] {
            true => Ok(()),
            false => {
                Err(LakeError::Refused(format!("{} does not list or return an object that it has accepted", self.url)))
            }
        }
    }
}
