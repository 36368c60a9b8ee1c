//! Sends the engine requests about a location.

use std::{ffi::CString, path::Path};

use coldfront_core::{
    files::{Place, Step},
    free_space, landmark,
    publishing::{Action, Request},
};
use serde::de::DeserializeOwned;

use crate::{
    catalog::lake,
    engine::{file_job, session},
    error::Result,
    gucs,
    pg::floor,
};

pub struct Location {
    place: Place,
    kept_bytes: Option<u64>,
}

impl Location {
    pub fn new(url: &str) -> Result<Self> {
        session::ensure_connected()?;
        let directory = url.starts_with('/').then(|| landmark::of_directory(Path::new(url))).flatten();
        let disk = directory.as_ref().and_then(|found| floor::measure(&CString::new(&*found.path).ok()?).ok());
        let configured_mb = gucs::maintenance::min_free_space_mb().map(|mb| mb.unsigned_abs().into());
        let kept_bytes = disk.map(|disk| free_space::floor_bytes(disk.f_blocks * disk.f_frsize, configured_mb));
        let (path, landmarks) = (Some(url.to_owned()), Vec::from_iter(directory));
        Ok(Self { place: Place { path, landmarks, lake: lake::for_files()?, may_read_tables: false }, kept_bytes })
    }

    pub fn ask<T: DeserializeOwned>(&self, action: Action) -> Result<T> {
        self.ask_for_job(0, action)
    }

    /// A job has the number of its input.
    pub(super) fn ask_for_job<T: DeserializeOwned>(&self, job: u64, action: Action) -> Result<T> {
        let request = Request { place: self.place.clone(), kept_bytes: self.kept_bytes, action };
        file_job::run(job, Step::Publish(Box::new(request)))
    }
}
