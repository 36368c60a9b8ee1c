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

use super::layout::{self, Entry, Kind};
use super::retention::{Census, Server};
use crate::error::{LakeError, Result};
use crate::metadata::now_ms;
use crate::store::{Stores, file_error, object_url};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The keys of the objects, below the URL of the bucket.
    pub keys: BTreeSet<String>,
    /// The names of the files whose stub files are damaged. Any object with such a name may be needed.
    pub names: BTreeSet<String>,
    /// The database, the host and the directory of the writer. A list of release 0.6.0 has none.
    pub place: Option<String>,
}

impl List {
    pub fn has(&self, key: &str) -> bool {
        self.keys.contains(key) || self.names.contains(checksum::name(key))
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.names.is_empty()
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
        let (mut listed, mut keys) = (self.stores.list_plain(&self.url_of(directory))?, BTreeMap::new());
        while let Some((url, object)) = listed.try_next().await? {
            keys.extend(object_url::below(&url, self.url).map(|key| (key.to_owned(), object.size)));
        }
        Ok(keys)
    }

    /// Returns the objects that can expire, with their sizes.
    pub async fn objects(&self) -> Result<BTreeMap<String, u64>> {
        let mut objects = self.keys(layout::FILES).await?;
        objects.append(&mut self.keys(layout::TABLES).await?);
        objects.retain(|key, _| layout::time_of_object(key).is_some());
        Ok(objects)
    }

    /// Returns the entries of one server or of all, in the order of the servers and then of time.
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
        let Some(newest) = entries.iter().rfind(|entry| entry.kind == Kind::List) else { return Ok(None) };
        self.stores.get_range(&self.url_of(&newest.key), 0..1).await.map(|_| Some(newest.time_ms))
    }

    /// Returns the objects of `lost` stub files, and those that the stub files of the whole warehouse name. That includes the files
    /// of other databases and of dropped tables, which can only keep too much.
    pub async fn needed_by_this_server(&self, lost: &[String], database: &str) -> Result<List> {
        let root = self.stores.lake.warehouse.clone();
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let place = host.map(|host| format!("{database} in {}:{root}", host.trim()));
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
        let keys = urls.iter().chain(lost).filter_map(|url| object_url::below(url, self.url));
        Ok(List {
            keys: keys.filter(|key| layout::time_of_object(key).is_some()).map(str::to_owned).collect(),
            names,
            place,
        })
    }

    pub async fn write_list(&self, server: &str, time_ms: i64, lost: &[String], database: &str) -> Result<Survey> {
        let list = self.needed_by_this_server(lost, database).await?;
        let url = self.url_of(&Entry::new(server, Kind::List, time_ms).key);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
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
        let horizons = entries.iter().filter(|entry| entry.kind == Kind::Horizon);
        let last_expiry = match horizons.max_by_key(|entry| (entry.server == server, entry.time_ms)) {
            // A run may have just replaced it.
            Some(entry) => self.read_expiry(&entry.key).await.ok(),
            None => self.unnamed_expiry().await?,
        };
        Ok(Survey {
            used_objects: (list.keys.len() + list.names.len()) as u64,
            used_bytes: size(true),
            missing_objects: list.keys.iter().filter(|key| !objects.contains_key(*key)).count() as u64,
            unused_bytes: size(false),
            place: list.place.clone(),
            other_servers: self.other_servers(server, &entries).await,
            last_expiry,
            write_error: None,
        })
    }

    /// What cannot be read about another server must not keep this one from offloading.
    async fn other_servers(&self, name: &str, entries: &[Entry]) -> Vec<OtherServer> {
        let mut others = Vec::new();
        for entries in entries.chunk_by(|one, next| one.server == next.server) {
            let mut server = Server { entries: entries.to_vec(), horizon: None, needs_nothing: true };
            if server.name() == name || server.is_dismissed() {
                continue;
            }
            let list = match server.last(Kind::List) {
                Some(entry) => self.read_list(entry).await.ok(),
                None => None,
            };
            server.needs_nothing = list.as_ref().is_some_and(List::is_empty);
            let place = match (list, server.last(Kind::Horizon)) {
                (None, Some(entry)) => self.read_expiry(&entry.key).await.ok().and_then(|horizon| horizon.place),
                (list, _) => list.and_then(|list| list.place),
            };
            others.extend((!server.is_dismissed()).then(|| OtherServer {
                server: server.name().to_owned(),
                listed_at_ms: server.last(Kind::List).unwrap_or(server.last_entry()).time_ms,
                seen_at_ms: server.last_entry().time_ms,
                place,
                stated_at_ms: server.last(Kind::Horizon).unwrap_or(&entries[0]).time_ms,
            }));
        }
        others
    }

    /// Fails if anything cannot be read.
    pub async fn census(&self, now_ms: i64) -> Result<Census> {
        let mut servers = Vec::new();
        for entries in self.entries(None).await?.chunk_by(|one, next| one.server == next.server) {
            let mut server = Server { entries: entries.to_vec(), horizon: None, needs_nothing: false };
            if let Some(entry) = server.last(Kind::Horizon) {
                server.horizon = Some(self.read_expiry(&entry.key).await?);
            }
            if let Some(entry) = server.last(Kind::List).filter(|_| server.last_entry().kind == Kind::Departure) {
                server.needs_nothing = self.read_list(entry).await?.is_empty();
            }
            servers.push(server);
        }
        Ok(Census { servers, unnamed: self.unnamed_expiry().await?, now_ms })
    }

    /// Records a departure or a dismissal. Returns false if the bucket does not know the server.
    pub async fn end(&self, server: &str, kind: Kind) -> Result<bool> {
        let Some(last) = self.entries(Some(server)).await?.pop() else { return Ok(false) };
        if last.kind != kind {
            let entry = Entry::new(server, kind, now_ms().max(last.time_ms + 1));
            self.stores.put(&self.url_of(&entry.key), "dismissed\n".into()).await?;
        }
        Ok(true)
    }

    /// Returns the keys of the records of `expire-bucket` of release 0.6.0, oldest first.
    pub async fn unnamed_expiries(&self) -> Result<Vec<String>> {
        let keys = self.keys(layout::EXPIRIES).await?.into_keys();
        Ok(keys.filter(|key| layout::time_of_expiry(key).is_some()).collect())
    }

    async fn unnamed_expiry(&self) -> Result<Option<Expiry>> {
        let Some(key) = self.unnamed_expiries().await?.pop() else { return Ok(None) };
        self.read_expiry(&key).await.map(Some)
    }

    async fn read_expiry(&self, key: &str) -> Result<Expiry> {
        let url = self.url_of(key);
        let content = self.stores.get(&url).await?;
        checksum::seal::verify(&url, &content)?;
        serde_json::from_slice(&content).map_err(|cause| LakeError::damaged(&url, cause))
    }

    pub async fn record_horizon(&self, entry: &Entry, horizon: &Expiry) -> Result<()> {
        let url = self.url_of(&entry.key);
        let content = checksum::seal::seal_json(&url, serde_json::json!(horizon).to_string().as_bytes());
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
