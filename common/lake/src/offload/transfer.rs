//! Copies a file of the warehouse to a bucket, and back. Every copy is read again before anything relies on it.

use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use coldfront_core::checksum::file::Verified;
use coldfront_core::checksum::{self, file};
use coldfront_core::offload::Rule;
use coldfront_core::warehouse::redo::replace_file;
use coldfront_core::warehouse::{self, stub_file, stub_file::StubFile};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use ring::digest::{Context, SHA256};

use super::layout;
use super::retention::{LIST_AGE_MAX_MS, UPLOAD_TIME_MAX_MS};
use crate::error::{LakeError, Result};
use crate::io::ObjectIo;
use crate::metadata::now_ms;
use crate::store::{StoreError, Stores, file_error};

/// This is a multiple of the size of the blocks that have checksums.
const PART_BYTES: u64 = 4 << 20;
const CONCURRENT_PARTS: usize = 4;

/// The right to add objects to a bucket. It keeps the two limits on which [`super::retention`] relies.
pub struct Uploads<'a> {
    stores: &'a Stores,
    bucket: &'a str,
    began_ms: i64,
}

impl<'a> Uploads<'a> {
    pub fn begin(stores: &'a Stores, rule: &'a Rule) -> Result<Self> {
        let began_ms = now_ms();
        // The list has the time of PostgreSQL, whose clock may be a little ahead of a program's.
        match rule.listed_at_ms.is_some_and(|listed| (began_ms - listed).abs() <= LIST_AGE_MAX_MS) {
            true => Ok(Self { stores, bucket: &rule.bucket, began_ms }),
            false => Err(StoreError::Unlisted(rule.bucket.clone()).into()),
        }
    }

    /// Fails if it is too late to record the objects.
    fn require_in_time(&self) -> Result<()> {
        match (now_ms() - self.began_ms).abs() <= UPLOAD_TIME_MAX_MS {
            true => Ok(()),
            false => Err(StoreError::Unlisted(self.bucket.to_owned()).into()),
        }
    }

    /// Copies a file that has this size according to its manifest. Its bytes may be on the disk or in another bucket.
    pub async fn copy(&self, url: &str, bytes: Option<u64>) -> Result<StubFile> {
        let object = layout::new_file(self.bucket, checksum::name(url), self.began_ms);
        let source = Source::open(self.stores, url)?;
        if let Some(expected) = bytes.filter(|expected| *expected != source.bytes()) {
            return Err(LakeError::damaged(url, format!("it has {} bytes instead of {expected}", source.bytes())));
        }
        let mut upload = self.stores.upload(&object).await?;
        let sha256 = match source.read_all(self.stores, url, Some(&mut *upload), |_| Ok(())).await {
            Ok(sha256) => upload.finish().await.map(|()| sha256)?,
            Err(error) => {
                // A failure leaves an incomplete upload, which only costs space.
                let _ = upload.abort().await;
                return Err(error);
            }
        };
        let stub = StubFile { url: object, bytes: source.bytes(), sha256 };
        if self.stores.size_of(&stub.url).await? != Some(stub.bytes) {
            return Err(differs(&stub.url));
        }
        Source::Object(stub.clone()).read_all(self.stores, &stub.url, None, |_| Ok(())).await?;
        self.require_in_time().map(|()| stub)
    }

    /// Replaces a new file with its stub file. It has not been logged, so its commit logs only the stub file.
    pub async fn replace_new_file(&self, url: &str, bytes: u64) -> Result<()> {
        let (stub, path) = (self.copy(url, Some(bytes)).await?, local_path(url)?);
        let name = stub_file::path_for(path).ok_or_else(|| LakeError::Refused(format!("{url} is no data file")))?;
        let replaced = replace_file(&name, &stub.encode(&name.to_string_lossy()), true);
        replaced.and_then(|()| fs::remove_file(path)).map_err(|error| file_error("write", url, error.into()))
    }
}

/// Gives an offloaded file its bytes on the disk again. Its stub file stays.
pub async fn download(stores: &Stores, url: &str) -> Result<()> {
    let Some(stub) = stores.stub_to_follow(url)? else { return Ok(()) };
    let (path, failed) = (local_path(url)?, |error: std::io::Error| file_error("write", url, error.into()));
    let directory = path.parent().unwrap_or(path);
    // Base backups skip a name with this prefix. After a crash, the task `orphans` removes the file.
    let temporary = directory.join(format!("pgsql_tmp.{}", uuid::Uuid::new_v4().simple()));
    let fetch = async {
        let mut file = File::create_new(&temporary).map_err(failed)?;
        Source::Object(stub).read_all(stores, url, None, |part| file.write_all(part).map_err(failed)).await?;
        file.sync_all().and_then(|()| fs::rename(&temporary, path)).map_err(failed)?;
        File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed)
    };
    fetch.await.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Reads an object, and fails unless it has the bytes that its stub file describes.
pub async fn verify(stores: &Stores, stub: &StubFile) -> Result<()> {
    Source::Object(stub.clone()).read_all(stores, &stub.url, None, |_| Ok(())).await.map(drop)
}

/// Passes the bytes of an object to `take`, and returns the stub file that describes it.
pub async fn describe(
    stores: &Stores,
    url: &str,
    bytes: u64,
    take: impl FnMut(&[u8]) -> Result<()>,
) -> Result<StubFile> {
    let sha256 = Source::Unknown { bytes }.read_all(stores, url, None, take).await?;
    Ok(StubFile { url: url.to_owned(), bytes, sha256 })
}

/// Writes a lost object again from a local copy of the file `url`, because backups name it too. Returns false unless the
/// copy has the very bytes that the key had, so no object ever changes its meaning.
pub async fn put_back(stores: &Stores, url: &str, copy: &Path, stub: &StubFile) -> Result<bool> {
    let source = Source::File(Verified::open(copy, url).map_err(|error| file_error("read", url, error))?);
    if source.read_all(stores, url, None, |_| Ok(())).await? != stub.sha256 {
        return Ok(false);
    }
    let mut upload = stores.upload(&stub.url).await?;
    match source.read_all(stores, url, Some(&mut *upload), |_| Ok(())).await {
        Ok(sha256) if sha256 == stub.sha256 => upload.finish().await?,
        outcome => {
            let _ = upload.abort().await;
            return outcome.map(|_| false);
        }
    }
    verify(stores, stub).await.map(|()| true)
}

fn local_path(url: &str) -> Result<&Path> {
    warehouse::local_path(url).map(Path::new).ok_or_else(|| LakeError::Refused(format!("{url} is not a local file")))
}

fn differs(url: &str) -> LakeError {
    LakeError::damaged(url, "the bucket does not return the bytes that were written to it")
}

/// The bytes of a file, which are verified by its own checksums or by its stub file.
enum Source {
    File(Verified),
    Object(StubFile),
    /// An object that no stub file describes. The caller verifies it.
    Unknown {
        bytes: u64,
    },
}

impl Source {
    fn open(stores: &Stores, url: &str) -> Result<Self> {
        if let Some(stub) = stores.stub_to_follow(url)? {
            return Ok(Self::Object(stub));
        }
        Verified::open(local_path(url)?, url).map(Self::File).map_err(|error| file_error("read", url, error))
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::File(file) => file.size,
            Self::Object(stub) => stub.bytes,
            Self::Unknown { bytes } => *bytes,
        }
    }

    fn parts<'a>(&'a self, stores: &'a Stores, url: &'a str) -> impl Stream<Item = Result<Bytes>> + Send + 'a {
        let ranges = (0..self.bytes()).step_by(PART_BYTES as usize).map(|at| at..self.bytes().min(at + PART_BYTES));
        let reads: Vec<_> = ranges.map(|range| self.read(stores, url, range)).collect();
        stream::iter(reads).buffered(CONCURRENT_PARTS)
    }

    async fn read(&self, stores: &Stores, url: &str, range: Range<u64>) -> Result<Bytes> {
        match self {
            Self::Object(stub) => stores.get_range(&stub.url, range).await,
            Self::Unknown { .. } => stores.get_range(url, range).await,
            Self::File(file) => {
                let mut part = vec![0; (range.end - range.start) as usize];
                let read: Result<(), file::Error> = file.read(range.start, &mut part);
                read.map(|()| part.into()).map_err(|error| file_error("read", url, error))
            }
        }
    }

    /// Passes all bytes to `upload` and to `take`, and returns their SHA-256.
    async fn read_all(
        &self,
        stores: &Stores,
        url: &str,
        mut upload: Option<&mut dyn crate::io::Upload>,
        mut take: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<String> {
        let (mut parts, mut digest) = (self.parts(stores, url).boxed(), Context::new(&SHA256));
        while let Some(part) = parts.try_next().await? {
            digest.update(&part);
            take(&part)?;
            if let Some(upload) = &mut upload {
                upload.write(part).await?;
            }
        }
        match (self, hex::encode(digest.finish())) {
            (Self::Object(stub), found) if found != stub.sha256 => Err(differs(&stub.url)),
            (_, found) => Ok(found),
        }
    }
}
