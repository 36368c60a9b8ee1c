//! `Upkeep` performs lake maintenance outside any engine transaction.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use coldfront_core::frame::{Failure, Frame, Kind};
use coldfront_core::ident::TableRef;
use coldfront_core::upkeep::Upkeep;
use coldfront_lake::LakeError;
use serde_json::{Value, json};

use super::{instance, parse};
use crate::error;
use crate::gateway::Registration;
use crate::gateway::client;
use crate::server::worker::{Response, Worker};

/// The number of drops that are remembered. Repeating a forgotten drop costs one request to the catalog.
const DROPS_MAX: usize = 10_000;

pub fn upkeep(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let request: Upkeep = parse(frame)?;
    let instance = instance(worker)?;
    let lake = instance.registration().ok_or_else(|| error::protocol("no catalog is configured"))?;
    let files =
        || lake.embedded().map(|catalog| &catalog.files).ok_or_else(|| error::protocol("the lake is not embedded"));
    let response = match request {
        Upkeep::CreateNamespace { name } => {
            client::create_namespace(lake, &name).map_err(|cause| match client::check_warehouse(lake) {
                Err(missing @ LakeError::NotFound { .. }) => error::no_warehouse(&missing),
                _ => error::from_catalog(&cause),
            })?;
            Ok(Value::Null)
        }
        Upkeep::Drop { id, table, uuid, token, purge } => {
            let table = TableRef::parse(&table).map_err(|error| error::protocol(error.to_string()))?;
            once(id, || drop_table(lake, &table, &uuid, token.as_ref(), purge))
                .map_err(|error| error::from_catalog(&error))?;
            Ok(Value::Null)
        }
        Upkeep::Purge { metadata } => files()?.purge(&metadata).map(Value::from),
        Upkeep::IsLost { metadata } => files()?.is_lost(&metadata).map(Value::from),
        Upkeep::Owner { uuid } => files()?.owner(&uuid).map(Value::from),
        Upkeep::SetOwner { uuid, owner } => files()?.set_owner(&uuid, &owner).map(Value::from),
        Upkeep::ShortenNames => files()?.shorten_names().map(Value::from),
        Upkeep::Relocate { metadata, files: data } => {
            let files = files()?;
            files.relocate(&metadata).map(|metadata| {
                let paths: BTreeMap<_, _> = data.iter().map(|file| (file, files.resolve(file))).collect();
                json!({"metadata": metadata, "files": paths})
            })
        }
        Upkeep::NewestIntact { metadata, uuid } => files()?
            .newest_intact(&metadata, &uuid)
            .map(|found| found.map(|(metadata, files)| json!({"metadata": metadata, "files": files})).into()),
    };
    super::json(Kind::Done, &response.map_err(|error| error::from_embedded(&error.into()))?)
}

/// PostgreSQL repeats a drop until it has recorded the success. Attempts must not overlap, because a late one could remove a
/// table that was created after an earlier one had succeeded.
fn once(id: String, attempt: impl FnOnce() -> Result<(), LakeError>) -> Result<(), LakeError> {
    static DROPS: Mutex<BTreeMap<String, Arc<Mutex<bool>>>> = Mutex::new(BTreeMap::new());
    let state = {
        let mut drops = DROPS.lock().unwrap_or_else(PoisonError::into_inner);
        if drops.len() >= DROPS_MAX {
            drops.retain(|_, state| Arc::strong_count(state) > 1);
        }
        drops.entry(id).or_default().clone()
    };
    let mut is_done = state.lock().unwrap_or_else(PoisonError::into_inner);
    if !*is_done {
        attempt()?;
        *is_done = true;
    }
    Ok(())
}

fn drop_table(
    lake: &Registration,
    table: &TableRef,
    uuid: &str,
    token: Option<&String>,
    purge: bool,
) -> Result<(), LakeError> {
    let namespace = [table.namespace.as_str()];
    let outcome = client::load_table(lake, &namespace, &table.name).and_then(|found| {
        let is_ours =
            found.properties.get("coldfront.owner").is_none_or(|owner| owner.is_empty() || Some(owner) == token);
        match found.table_uuid == uuid && is_ours {
            true => client::drop_table(lake, &namespace, &table.name, purge),
            false => Ok(()),
        }
    });
    lake.forget_heads();
    match outcome {
        Err(LakeError::NotFound { .. }) => Ok(()),
        other => other,
    }
}
