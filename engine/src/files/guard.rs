//! Keeps COPY away from every place that holds the rows of a table, or the files that belong to them.
//!
//! COPY has the credentials of the database, so whoever could read or replace such a file would bypass the table's
//! privileges. Places are recognized by their layout wherever possible, because the same credentials also reach former
//! buckets and those of other databases.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coldfront_core::{checksum, publishing, warehouse};
use coldfront_lake::offload::layout;
use coldfront_lake::store::{self, ErrorKind, ObjectUrl, Stores};
use coldfront_lake::{LakeError, Result, embedded, percent};
use futures::TryStreamExt;
use uuid::Uuid;

/// The engine's caches, indexes and spill files are below such a name in any data directory.
const DISPOSABLE_PREFIX: &str = "pgsql_tmp";
const METADATA_SUFFIXES: [&str; 4] = [".metadata.json", ".avro", ".stats", ".puffin"];

/// Judges the URLs of one statement.
pub struct Guard {
    stores: Arc<Stores>,
    /// The warehouses and the engine's directories, in the form of [`place`]. Everything below them is protected.
    roots: Vec<String>,
    /// Which directories have Iceberg's metadata.
    known: HashMap<String, bool>,
}

impl Guard {
    pub fn new(stores: &Arc<Stores>, engine_directories: &[PathBuf]) -> Self {
        let lake = &stores.lake;
        let warehouses = lake.is_embedded().then_some(&lake.warehouse).into_iter().chain(&lake.originals).cloned();
        let directories = engine_directories.iter().map(|directory| followed(directory).display().to_string());
        let roots = warehouses.filter(|root| !root.is_empty()).chain(directories).flat_map(|root| spellings(&root));
        Self { stores: stores.clone(), roots: roots.map(|root| place(&root)).collect(), known: HashMap::new() }
    }

    /// Whether a file, or a directory with a final slash, is protected. It need not exist.
    pub async fn protects(&mut self, url: &str) -> Result<bool> {
        let spellings = spellings(url);
        let is_below_root = |url: &String| self.roots.iter().any(|root| place(url).starts_with(root));
        if spellings.iter().any(|url| has_protected_name(url) || is_below_root(url)) {
            return Ok(true);
        }
        for directory in spellings.iter().flat_map(|url| metadata_directories(url)) {
            if !self.known.contains_key(&directory) {
                self.known.insert(directory.clone(), self.has_metadata(&directory).await?);
            }
            if self.known[&directory] {
                return Ok(true);
            }
        }
        for url in &spellings {
            if self.is_data_file(url).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a new object would have the name of a directory. MinIO then leaves everything below it out of its listings, on
    /// which this guard, the marks of a warehouse and the expiry of a bucket rely.
    pub async fn would_hide_directory(&self, url: &str) -> Result<bool> {
        for url in spellings(url).iter().filter(|url| ObjectUrl::parse(url).scheme != "file") {
            let names = segments(url);
            // No directory that ColdFront lists has a period in its name, so the usual export needs no request.
            if names.last().is_none_or(|name| name.contains('.')) {
                continue;
            }
            if (0..names.len()).any(|at| layout::is_directory(&names[at..])) || self.has_objects(url).await? {
                return Ok(true);
            }
            // A table that is published later gets the directory SCHEMA/TABLE.
            let parents = url.rmatch_indices('/').take(names.len().min(2)).map(|(at, _)| &url[..at]);
            for parent in parents {
                if self.exists(&format!("{parent}/{}", publishing::INDEX)).await? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn exists(&self, url: &str) -> Result<bool> {
        match self.stores.head(url).await {
            Ok(_) => Ok(true),
            Err(error) => match error.store_error().map(store::classify) {
                Some(ErrorKind::NotFound | ErrorKind::Forbidden) => Ok(false),
                _ => Err(error),
            },
        }
    }

    async fn has_objects(&self, directory: &str) -> Result<bool> {
        self.stores.require_named_account(directory)?;
        let (client, path) = self.stores.locate(directory)?;
        match client.list(Some(&path)).try_next().await {
            Ok(first) => Ok(first.is_some()),
            // Credentials that cannot list a directory are not those of its tables.
            Err(error) if matches!(store::classify(&error), ErrorKind::NotFound | ErrorKind::Forbidden) => Ok(false),
            Err(error) => Err(LakeError::Store { action: "list", what: directory.to_owned(), error }),
        }
    }

    async fn has_metadata(&self, directory: &str) -> Result<bool> {
        // A directory with the short layout can have any name of its length, so it needs the clearer sign.
        let is_metadata = |name: &str| {
            name.contains(".metadata.json") || (directory.ends_with("/metadata") && name.ends_with(".avro"))
        };
        if let Some(path) = warehouse::local_path(directory) {
            let mut entries = std::fs::read_dir(path).into_iter().flatten().flatten();
            return Ok(entries.any(|entry| is_metadata(&entry.file_name().to_string_lossy())));
        }
        // The listing must be complete, because a role can add any number of files with other names.
        self.stores.require_named_account(directory)?;
        let (client, path) = self.stores.locate(directory)?;
        let failed = |error| LakeError::Store { action: "list", what: directory.to_owned(), error };
        let listing = client.list_with_delimiter(Some(&path)).await.map_err(failed)?;
        Ok(listing.objects.iter().filter_map(|object| object.location.filename()).any(is_metadata))
    }

    /// Recognizes a data file that ColdFront has written outside its table's directory, as with `write.data.path`.
    async fn is_data_file(&self, url: &str) -> Result<bool> {
        let name = url.rsplit('/').next().unwrap_or_default();
        let has_uuid = name.get(..uuid::fmt::Hyphenated::LENGTH).is_some_and(|start| Uuid::try_parse(start).is_ok());
        if !has_uuid || !name.ends_with(".parquet") {
            return Ok(false);
        }
        let tail = async {
            match self.stores.head(url).await?.size {
                0 => Ok(Default::default()),
                size => self.stores.get_range(url, size - checksum::parquet::tail_length(size, &[])..size).await,
            }
        };
        let tail: Result<_> = tail.await;
        match tail.as_ref().map_err(|error| error.store_error().map(store::classify)) {
            Ok(tail) => Ok(checksum::parquet::has_marker(tail)),
            // Credentials that cannot read a file are not those of its table.
            Err(Some(ErrorKind::NotFound | ErrorKind::Forbidden)) => Ok(false),
            Err(_) => tail.map(|_| false),
        }
    }
}

/// Whether the name of a file or directory alone says that it is protected.
pub fn has_protected_name(url: &str) -> bool {
    let (parsed, names) = (ObjectUrl::parse(url), segments(url));
    let is_reserved = match parsed.scheme {
        "file" => {
            format!("{url}/").contains(warehouse::INFIX) || names.iter().any(|name| name.starts_with(DISPOSABLE_PREFIX))
        }
        // A table bucket has nothing but tables, and cannot be listed.
        _ => !parsed.is_literal() || parsed.is_managed(),
    };
    is_reserved
        || names.contains(&publishing::FILES)
        || names.last() == Some(&publishing::INDEX)
        || (0..names.len()).any(|at| layout::is_reserved(&names[at..]) || names[at..].starts_with(&embedded::MARKS))
}

/// Returns the directories that would have the metadata of a table to which a URL belongs.
fn metadata_directories(url: &str) -> Vec<String> {
    let mut start = url.len() - ObjectUrl::parse(url).key.len();
    let mut found = Vec::new();
    for name in url[start..].split('/') {
        let parent = url[..start].trim_end_matches('/');
        start += name.len() + 1;
        if embedded::PARTS.contains(&name) {
            found.push(format!("{parent}/metadata"));
        }
        let may_be_in_table = name == "data" || METADATA_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        if may_be_in_table && segments(parent).last().is_some_and(|name| embedded::is_short_name(name)) {
            found.push(parent.to_owned());
        }
    }
    found
}

/// Returns a URL as it is written, and as a store or a file system may understand it.
fn spellings(url: &str) -> Vec<String> {
    let ObjectUrl { scheme, bucket, key } = ObjectUrl::parse(url);
    let mut all = if scheme == "file" {
        let plain = without_dots(key.split('/'));
        vec![followed(Path::new(&plain)).display().to_string(), plain]
    } else {
        // Azure reads a backslash as a slash, and ignores the periods at the end of a name. A proxy may decode a key again.
        let decoded = percent::decode(key).replace(|letter: char| letter.is_control(), "").replace('\\', "/");
        let names = decoded.split('/').map(|name| if name == ".." { name } else { name.trim_end_matches('.') });
        let plain = format!("{scheme}://{bucket}{}", without_dots(names));
        // The client refuses a name such as `..`, so such a spelling cannot be listed.
        [url.replace('\\', "/"), plain].into_iter().filter(|url| ObjectUrl::parse(url).path().is_ok()).collect()
    };
    all.dedup();
    all
}

/// Joins names to an absolute path without empty names, `.` and `..`.
fn without_dots<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut kept = Vec::new();
    for name in names {
        match name {
            "" | "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(name),
        }
    }
    format!("/{}", kept.join("/"))
}

/// Follows the symbolic links in the part of a path that exists.
fn followed(path: &Path) -> PathBuf {
    let resolve = |existing: &Path| Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned()).components().collect()
}

fn segments(url: &str) -> Vec<&str> {
    ObjectUrl::parse(url).key.split('/').filter(|name| !name.is_empty()).collect()
}

/// Returns the bucket and the key with a final slash. The scheme is left out, because several can lead to one store.
fn place(url: &str) -> String {
    let (_, bucket, key) = ObjectUrl::parse(url).identity();
    format!("{}/{key}", bucket.to_ascii_lowercase()).trim_end_matches('/').to_owned() + "/"
}
