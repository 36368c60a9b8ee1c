//! The file system that DuckDB uses for raw SQL. Files of tables are cached and verified. Other objects may change, so they
//! are always read from the store.

use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use coldfront_core::checksum::seal;
use coldfront_core::files::{SCHEMES, WILDCARDS};
use coldfront_core::sqlstate;
use coldfront_core::warehouse::stub_file;
use coldfront_lake::LakeError;
use coldfront_lake::io::{ObjectIo, Upload};
use coldfront_lake::store::{self, ErrorKind};
use futures::TryStreamExt;
use glob::{MatchOptions, Pattern};
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt};

use super::{Footer, Object, Objects, TableIo, local};
use crate::duckdb::file_system::{Caller, FileReader, FileSystem, FileWriter, OpenOptions, Route};
use crate::error;

/// A read of an uncached object fetches at least this much, because some of DuckDB's readers take a few bytes at a time.
const BUFFER_BYTES: u64 = 256 << 10;

/// The extensions that the first raw statement loads, in this order. That for Iceberg needs the others.
pub const RAW_EXTENSIONS: [&str; 3] = ["httpfs", "avro", "iceberg"];

/// Is told of each file before DuckDB creates it.
pub trait WriteObserver: Send + Sync {
    /// May return an upload that receives the file's bytes instead of the store. DuckDB writes local files other than
    /// manifests itself, so an upload for one of those is not used.
    fn creating(&self, connection: Option<u64>, url: &str) -> coldfront_lake::Result<Option<Box<dyn Upload>>>;
}

pub struct LakeFileSystem {
    pub objects: Arc<Objects>,
    pub observer: Arc<dyn WriteObserver>,
    /// DuckDB manages its temporary files without this file system.
    pub spill_dir: PathBuf,
    pub extension_dir: PathBuf,
    /// Until this is set, DuckDB can reach only the files of scans, its spill files and the [`RAW_EXTENSIONS`].
    pub is_open: AtomicBool,
}

impl FileSystem for LakeFileSystem {
    fn route(&self, url: &str) -> Route {
        if !self.is_open.load(Ordering::Acquire) {
            let path = Path::new(url);
            let is_extension = path.file_prefix().is_some_and(|name| RAW_EXTENSIONS.iter().any(|it| name == *it));
            let rest = path.strip_prefix(if is_extension { &self.extension_dir } else { &self.spill_dir });
            let is_own = rest.is_ok_and(|rest| rest.components().all(|part| part != Component::ParentDir));
            return if is_own { Route::DuckDb } else { Route::Rust };
        }
        match local::path(url) {
            Some(path) if path.starts_with(&self.spill_dir) => Route::DuckDb,
            Some(_) if is_manifest(url) && !url.contains(WILDCARDS) => Route::Rust,
            Some(_) if self.objects.held(url).is_some() => Route::Rust,
            Some(path) if stub_file::exists_for(path) => Route::Rust,
            Some(_) => Route::Observed,
            None if !url.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme)) => Route::DuckDb,
            None if self.objects.held(url).is_some() || self.objects.table_at(url).is_some() => Route::Rust,
            None => Route::RustUnlessSecret,
        }
    }

    fn open(&self, caller: Caller<'_>, url: &str, options: OpenOptions) -> Result<Option<Arc<dyn FileReader>>, String> {
        self.wait_for(caller, async {
            let is_missing = |error: &LakeError| error.store_error().map(store::classify) == Some(ErrorKind::NotFound);
            match self.reader(url, &options).await {
                Err(error) if options.is_optional && is_missing(&error) => Ok(None),
                opened => opened.map(Some),
            }
        })
    }

    fn create(&self, caller: Caller<'_>, url: &str) -> Result<Box<dyn FileWriter>, String> {
        let upload = self.wait_for(caller, async {
            match self.observer.creating(caller.connection, url)? {
                Some(upload) => Ok(upload),
                None => self.objects.stores.upload(url).await,
            }
        })?;
        Ok(Box::new(Writer { objects: self.objects.clone(), upload: Some(upload), has_failed: false }))
    }

    fn observe(&self, caller: Caller<'_>, url: &str) -> Result<(), String> {
        self.wait_for(caller, async { self.observer.creating(caller.connection, url).map(drop) })
    }

    fn remove(&self, caller: Caller<'_>, url: &str) -> Result<(), String> {
        match self.objects.release(url) {
            Some(_) => Ok(()),
            None => self.wait_for(caller, self.objects.stores.delete(&[url.to_owned()])),
        }
    }

    fn list(&self, caller: Caller<'_>, pattern: &str) -> Result<Vec<String>, String> {
        let Some((fixed, _)) = pattern.split_once(WILDCARDS) else { return Ok(vec![pattern.to_owned()]) };
        let directory = fixed.rsplit_once('/').map_or(fixed, |(directory, _)| directory);
        let pattern = Pattern::new(pattern).map_err(|cause| format!("invalid glob pattern \"{pattern}\": {cause}"))?;
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        self.wait_for(caller, async {
            let (mut objects, mut found) = (self.objects.stores.list(directory)?, Vec::new());
            while let Some((url, _)) = objects.try_next().await? {
                found.extend(pattern.matches_with(&url, options).then_some(url));
            }
            found.sort();
            Ok(found)
        })
    }
}

fn is_manifest(url: &str) -> bool {
    url.ends_with(".avro")
}

impl LakeFileSystem {
    fn wait_for<T>(
        &self,
        caller: Caller<'_>,
        work: impl Future<Output = coldfront_lake::Result<T>>,
    ) -> Result<T, String> {
        match self.is_open.load(Ordering::Acquire) {
            true => self.objects.wait_for(caller, work),
            false => {
                Err(error::embed(&error::failure(sqlstate::INSUFFICIENT_PRIVILEGE, "only raw SQL can name files")))
            }
        }
    }

    async fn reader(&self, url: &str, options: &OpenOptions) -> coldfront_lake::Result<Arc<dyn FileReader>> {
        if let Some(bytes) = self.objects.held(url) {
            return Ok(Arc::new(bytes));
        }
        Ok(match (self.objects.table_at(url).filter(|_| options.is_immutable), options.size) {
            (Some(table), _) if is_manifest(url) => {
                let content = table.get(url).await?;
                seal::verify(url, &content)?;
                Arc::new(content)
            }
            (Some(table), Some(size)) if url.ends_with(".parquet") => Arc::new(Cached::open(&table, url, size).await?),
            _ => Arc::new(Uncached::open(self.objects.clone(), url).await?),
        })
    }
}

impl FileReader for Bytes {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, _: Caller<'_>, offset: u64, length: u64, output: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        output(self.get(offset as usize..(offset + length) as usize).unwrap_or_default());
        Ok(())
    }
}

struct Cached {
    object: Object,
    size: u64,
    footer: Arc<Footer>,
}

impl Cached {
    async fn open(table: &TableIo, url: &str, size: u64) -> coldfront_lake::Result<Self> {
        let object = table.object(url);
        Ok(Self { footer: object.footer(size).await?, object, size })
    }
}

impl FileReader for Cached {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, caller: Caller<'_>, offset: u64, length: u64, output: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        let read = self.object.read(offset..offset + length, self.footer.checksums.as_ref(), output);
        self.object.io.objects.wait_for(caller, read)
    }
}

struct Uncached {
    objects: Arc<Objects>,
    url: String,
    meta: ObjectMeta,
    /// The offset and the bytes of the last response.
    buffer: Mutex<(u64, Bytes)>,
}

impl Uncached {
    /// Reads the beginning instead of sending HEAD, whose response would not say why it failed.
    async fn open(objects: Arc<Objects>, url: &str) -> coldfront_lake::Result<Self> {
        let first = objects.stores.read(url, |client, path| async move {
            match client.get_opts(&path, GetOptions::new().with_range(Some(0..BUFFER_BYTES))).await {
                Ok(response) => Ok((response.meta.clone(), response.bytes().await?)),
                // An empty object has no range.
                Err(cause) if store::classify(&cause) == ErrorKind::Other => {
                    client.head(&path).await.map(|meta| (meta, Bytes::new())).or(Err(cause))
                }
                Err(cause) => Err(cause),
            }
        });
        let (meta, bytes) = first.await?;
        Ok(Self { objects, url: url.to_owned(), meta, buffer: Mutex::new((0, bytes)) })
    }
}

impl FileReader for Uncached {
    fn size(&self) -> u64 {
        self.meta.size
    }

    fn modified(&self) -> i64 {
        self.meta.last_modified.timestamp_micros()
    }

    fn read(&self, caller: Caller<'_>, offset: u64, length: u64, output: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        if offset < buffer.0 || offset + length > buffer.0 + buffer.1.size() {
            let range = offset..offset + length.max(BUFFER_BYTES);
            *buffer = (offset, self.objects.wait_for(caller, self.objects.stores.get_range(&self.url, range))?);
        }
        buffer.1.read(caller, offset - buffer.0, length, output)
    }
}

struct Writer {
    objects: Arc<Objects>,
    upload: Option<Box<dyn Upload>>,
    has_failed: bool,
}

impl FileWriter for Writer {
    fn write(&mut self, caller: Caller<'_>, bytes: &[u8]) -> Result<(), String> {
        let upload = self.upload.as_mut().filter(|_| !self.has_failed).ok_or("the upload has ended")?;
        let written = self.objects.wait_for(caller, upload.write(Bytes::copy_from_slice(bytes)));
        self.has_failed = written.is_err();
        written
    }

    fn finish(&mut self, caller: Caller<'_>) -> Result<(), String> {
        let is_complete = !self.has_failed && !caller.is_interrupted();
        let mut upload = self.upload.take_if(|_| is_complete).ok_or("the upload has ended")?;
        self.objects.wait_for(caller, upload.finish())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            self.objects.runtime.spawn(async move { upload.abort().await });
        }
    }
}
