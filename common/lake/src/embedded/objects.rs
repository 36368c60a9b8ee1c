//! A warehouse in an object store.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::store::{Access, Limits, ObjectUrl};
use coldfront_core::frame::Lake;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Handle;

use crate::embedded::files::outside;
use crate::embedded::{Error, Result};

/// How long one request may take, and all tries of it together. A COMMIT waits for them.
const REQUEST_LIMIT: Duration = Duration::from_secs(20);
const RETRY_LIMIT: Duration = Duration::from_secs(30);

/// See the module.
pub struct Objects {
    root: String,
    access: Access,
    runtime: Handle,
    store: OnceLock<Arc<dyn ObjectStore>>,
}

impl Objects {
    pub fn new(lake: &Lake) -> Self {
        Self {
            root: lake.warehouse.clone(),
            access: Access::new(lake, std::collections::HashMap::new()),
            runtime: Handle::current(),
            store: OnceLock::new(),
        }
    }

    pub fn read(&self, location: &str) -> Result<Vec<u8>> {
        let (store, path) = self.locate(location)?;
        let read = async { store.get(&path).await?.bytes().await };
        let content = self.wait(read).map_err(|e| failed("read", location, &e))?;
        Ok(content.to_vec())
    }

    pub fn write(&self, location: &str, content: &[u8]) -> Result<()> {
        let (store, path) = self.locate(location)?;
        let written = self.wait(store.put(&path, content.to_vec().into()));
        written.map(drop).map_err(|e| failed("write", location, &e))
    }

    /// Removes objects if they exist: in batches, or one by one if the store refuses a batch.
    pub fn remove(&self, locations: &[&str]) -> Result<()> {
        let located = locations.iter().map(|location| self.locate(location)).collect::<Result<Vec<_>>>()?;
        if let [(store, _), _, ..] = &located[..] {
            let paths: Vec<_> = located.iter().map(|(_, path)| Ok(path.clone())).collect();
            let gone = store.delete_stream(futures::stream::iter(paths).boxed());
            if self.wait(gone.try_for_each(|_| std::future::ready(Ok(())))).is_ok() {
                return Ok(());
            }
        }
        locations.iter().zip(&located).try_for_each(|(location, (store, path))| match self.wait(store.delete(path)) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed("remove", location, &error)),
        })
    }

    pub fn contains(&self, location: &str) -> bool {
        location.strip_prefix(&self.root).is_some_and(|below| below.starts_with('/'))
            && !location.split('/').any(|part| part == "..")
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    fn locate(&self, location: &str) -> Result<(Arc<dyn ObjectStore>, Path)> {
        if !self.contains(location) {
            return Err(outside(location, &self.root));
        }
        let (place, refused) =
            (ObjectUrl::parse(location), |e: crate::store::StoreError| Error::Refused(e.to_string()));
        let path = place.path().map_err(refused)?;
        if let Some(store) = self.store.get() {
            return Ok((store.clone(), path));
        }
        let retries = RetryConfig { max_retries: 5, retry_timeout: RETRY_LIMIT, ..RetryConfig::default() };
        let limits = Limits { request: REQUEST_LIMIT, retries };
        let store = crate::store::open(&self.access, &place, &limits).map_err(refused)?;
        Ok((self.store.get_or_init(|| store).clone(), path))
    }
}

fn failed(action: &str, location: &str, error: &object_store::Error) -> Error {
    use object_store::Error::{PermissionDenied, Unauthenticated};
    let what = format!("cannot {action} {location} in the warehouse");
    match error {
        // The store's answer is a page of XML.
        PermissionDenied { .. } | Unauthenticated { .. } => {
            Error::Denied(format!("{what}: the object store rejected the credentials"))
        }
        object_store::Error::NotFound { .. } => Error::Lost(format!("{what}: {error}")),
        error => Error::Broken(format!("{what}: {error}")),
    }
}
