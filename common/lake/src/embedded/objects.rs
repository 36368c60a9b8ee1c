//! Blocking access to a warehouse in an object store.

use std::sync::Arc;

use tokio::runtime::Handle;

use crate::embedded::files::outside;
use crate::embedded::{Error, Result};
use crate::error::LakeError;
use crate::store::{ErrorKind, Stores, classify, object_url, reason};

#[derive(Clone)]
pub struct Objects {
    stores: Arc<Stores>,
    runtime: Handle,
}

impl Objects {
    pub fn new(stores: &Arc<Stores>) -> Self {
        Self { stores: stores.clone(), runtime: Handle::current() }
    }

    pub fn read(&self, location: &str) -> Result<Vec<u8>> {
        Ok(self.wait(self.stores.get(self.checked(location)?))?.into())
    }

    pub fn write(&self, location: &str, content: &[u8]) -> Result<()> {
        self.wait(self.stores.put(self.checked(location)?, content.to_vec().into()))
    }

    /// Removes those of the objects that exist.
    pub fn remove(&self, locations: &[&str]) -> Result<()> {
        let urls = locations.iter().map(|location| self.checked(location).map(str::to_owned));
        self.wait(self.stores.remove_all(&urls.collect::<Result<Vec<_>>>()?))
    }

    pub fn contains(&self, location: &str) -> bool {
        object_url::below(location, &self.stores.lake.warehouse).is_some()
            && !location.split('/').any(|part| part == "..")
    }

    fn checked<'a>(&self, location: &'a str) -> Result<&'a str> {
        if self.contains(location) { Ok(location) } else { Err(outside(location, &self.stores.lake.warehouse)) }
    }

    fn wait<T>(&self, work: impl Future<Output = crate::error::Result<T>>) -> Result<T> {
        self.runtime.block_on(work).map_err(|error| {
            let LakeError::Store { action, what, error } = error else { return Error::Refused(error.to_string()) };
            let (store, reason) = (self.stores.describe(&what), reason(&error));
            let what = format!("could not {action} {what} in the warehouse");
            match classify(&error) {
                ErrorKind::Credentials | ErrorKind::Forbidden | ErrorKind::Unsigned => {
                    Error::Denied(format!("{what}: the object store rejected the credentials: {reason}"))
                }
                ErrorKind::NotFound | ErrorKind::NoBucket => Error::Lost(format!("{what}: {reason}")),
                ErrorKind::Unreachable => Error::Broken(format!("{what}: {store} does not answer: {reason}")),
                ErrorKind::Archived | ErrorKind::KeyDisabled | ErrorKind::Busy | ErrorKind::Full | ErrorKind::Other => {
                    Error::Broken(format!("{what}: {reason}"))
                }
            }
        })
    }
}
