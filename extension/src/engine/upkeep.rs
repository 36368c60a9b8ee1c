//! Sends [`Upkeep`] requests, and logs the changes that they make to the default warehouse.

use coldfront_core::{frame::Kind, upkeep::Upkeep};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    client::{Interrupts, decode},
    session::{self, Session},
};
use crate::{
    catalog::embedded::{self, identity, log},
    error::Result,
    pg::config,
};

impl Session {
    /// Runs a request, and returns its response.
    pub fn upkeep(&mut self, request: &Upkeep, interrupts: Interrupts) -> Result<Value> {
        // Without its disk, every file of the warehouse would count as lost or as already removed.
        identity::verify()?;
        // Once a purge has removed the metadata, nothing names the files any more.
        if let Upkeep::Purge { metadata } = request {
            log::removal(&self.files_to_purge(metadata, interrupts)?);
        }
        let response: Value = self.ask(request, interrupts)?;
        if let (Upkeep::SetOwner { .. }, Some(mark)) = (request, response.as_str()) {
            log::committed(&[mark.to_owned()], || false)?;
        }
        Ok(response)
    }

    /// Returns the files that the purge of a table removes from the default warehouse.
    pub fn files_to_purge(&mut self, metadata: &str, interrupts: Interrupts) -> Result<Vec<String>> {
        match embedded::uses_default_warehouse() {
            true => self.ask(&Upkeep::FilesToPurge { metadata: metadata.to_owned() }, interrupts),
            false => Ok(Vec::new()),
        }
    }

    fn ask<T: DeserializeOwned>(&mut self, request: &Upkeep, interrupts: Interrupts) -> Result<T> {
        decode(&self.connection()?.call(Kind::Upkeep, Kind::Done, request, interrupts)?)
    }
}

/// Sends a request that changes no file.
pub fn ask<T: DeserializeOwned>(request: &Upkeep) -> Result<T> {
    session::ensure_connected()?;
    session::with(|s| s.ask(request, Interrupts::Serve))
}

/// Returns the files that a table of the default warehouse gains when its metadata file changes from `from` to `to`.
pub fn added_files(from: Option<&str>, to: &str) -> Result<Vec<String>> {
    let request = Upkeep::AddedFiles { from: from.map(str::to_owned), to: to.to_owned() };
    let ask = || ask(&request);
    match embedded::uses_default_warehouse() {
        true => ask(),
        // The role of another Iceberg client can have any settings.
        false => config::with_settings(
            [c"coldfront.warehouse", c"coldfront.catalog_url", c"coldfront.lakekeeper_endpoint"]
                .map(|name| (name, c"")),
            ask,
        ),
    }
}
