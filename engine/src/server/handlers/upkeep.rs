//! `Upkeep` performs lake maintenance outside any engine transaction.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use coldfront_core::frame::{Failure, Frame, Kind, Scope};
use coldfront_core::ident::TableRef;
use coldfront_core::upkeep::{RUN_MARK_PREFIX, Upkeep};
use coldfront_lake::catalog::TableId;
use coldfront_lake::commit::foreign_files;
use coldfront_lake::error::answer::Outcome;
use coldfront_lake::read::Reader;
use coldfront_lake::store::object_url;
use coldfront_lake::{LakeError, verify};
use futures::TryStreamExt;
use serde_json::{Value, json};

use super::{bucket, inspect, instance, parse, strays};
use crate::catalog::{LakeCatalog, client};
use crate::error;
use crate::findings;
use crate::instance::Instance;
use crate::request::Request;
use crate::server::worker::{Response, Worker};
use crate::verification::{self, Verifier};

/// The number of drops that are remembered. Repeating a forgotten drop costs one request to the catalog.
const DROPS_MAX: usize = 10_000;

pub fn upkeep(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let task: Upkeep = parse(frame)?;
    let instance = instance(worker)?;
    let lake = instance.catalog().ok_or_else(|| error::protocol("no catalog is configured"))?;
    let files =
        || lake.embedded().map(|catalog| &catalog.files).ok_or_else(|| error::protocol("the lake is not embedded"));
    let database = worker.session.hello().map(|hello| hello.database.clone()).unwrap_or_default();
    let verifier = Verifier { database: &database, lake, objects: &instance.objects };
    let response = match task {
        Upkeep::ProbeStore { directory } => {
            let list = async { instance.stores.list(&directory)?.try_next().await.map(|_| Value::Null) };
            Ok(instance.objects.wait(&|| request.is_cancelled(), list)?)
        }
        Upkeep::ProbeTable { table } => {
            let table = table_id(&table)?.0;
            let metadata = instance.table_metadata(&table, None, &|| request.is_cancelled())?;
            instance.objects.wait(&|| request.is_cancelled(), inspect::probe_access(&instance.stores, &metadata))?;
            crate::txn::table_bucket::require_ample_room(&table, &metadata)?;
            Ok(inspect::require_lasting_files(&metadata).map(Value::from)?)
        }
        Upkeep::ProbeWrite { table } => {
            let metadata = instance.table_metadata(&table_id(&table)?.0, None, &|| request.is_cancelled())?;
            let write = inspect::probe_write(&instance.stores, &metadata);
            Ok(instance.objects.wait(&|| request.is_cancelled(), write).map(Value::from)?)
        }
        Upkeep::Bucket { url, request: action, metadata } => Ok(instance
            .objects
            .wait(&|| request.is_cancelled(), bucket::act(&instance.stores, &url, action, &metadata))?),
        Upkeep::Placement { table, metadata, rule } => {
            let metadata = inspect::load(lake, &table, Some(&metadata))?;
            let count = bucket::placement(instance.objects.table(&metadata), &metadata, rule.as_ref());
            Ok(instance.objects.wait(&|| request.is_cancelled(), count)?)
        }
        Upkeep::TablesToCopy => {
            Ok(json!(worker.scopes.existing(Scope::Write).map(|own| own.lake.tables_to_copy()).unwrap_or_default()))
        }
        Upkeep::NewSnapshots => {
            Ok(json!(worker.scopes.existing(Scope::Write).map(|own| own.lake.new_snapshots()).unwrap_or_default()))
        }
        Upkeep::AffectedTables => {
            Ok(json!(worker.scopes.existing(Scope::Write).map(|own| own.lake.affected_tables()).unwrap_or_default()))
        }
        Upkeep::CreateNamespace { name } => {
            client::create_namespace(lake, &name).map_err(|cause| match client::check_warehouse(lake) {
                Err(missing @ LakeError::NotFound { .. }) => error::no_warehouse(&missing),
                _ => error::from_catalog(&cause),
            })?;
            Ok(Value::Null)
        }
        Upkeep::Identify { table } => {
            let found = identify(lake, &table_id(&table)?.1).map_err(|error| error::from_catalog(&error))?;
            Ok(found.map(|(uuid, token)| json!({"uuid": uuid, "token": token})).into())
        }
        Upkeep::IsProtected { table } => {
            let table = table_id(&table)?.1;
            let ask = async { Ok(lake.client().is_protected(&table).await) };
            let outcome = instance.objects.wait(&|| request.is_cancelled(), ask)?;
            Ok(outcome.map_err(|error| error::from_catalog(&error))?.into())
        }
        Upkeep::Rename { table, to, uuid, token } => {
            let ((old, from), (new, to)) = (table_id(&table)?, table_id(&to)?);
            let outcome = match if_owned(lake, &from, &uuid, token, lake.client().rename_table(&from, &to, &uuid)) {
                Err(LakeError::NotFound { .. }) => identify(lake, &to).map(|found| found.is_some()),
                outcome => outcome,
            };
            instance.forget_tables([&old, &new].into_iter());
            Ok(outcome.map_err(|error| error::from_catalog(&error))?.into())
        }
        Upkeep::Drop { id, table, uuid, token } => {
            let (name, table) = table_id(&table)?;
            worker.session.indexes().remove_table(&uuid);
            let outcome =
                once(id, || if_owned(lake, &table, &uuid, token, lake.catalog().client().purge_table(&table)));
            instance.forget_tables([&name].into_iter());
            Ok(outcome.map_err(|error| error::from_catalog(&error))?)
        }
        Upkeep::Purge { metadata } => {
            // The file is gone if an earlier attempt has succeeded.
            if let Some(uuid) = instance.embedded_uuid(&metadata, &|| request.is_cancelled()) {
                worker.session.indexes().remove_table(&uuid);
            }
            files()?.purge(&metadata).map(Value::from)
        }
        Upkeep::PurgeObstacle { metadata, uuid, others } => {
            files()?.purge_obstacle(&metadata, uuid.as_deref(), &others).map(Value::from)
        }
        Upkeep::StrayMetadata { uuid, metadata, excused } => {
            Ok(strays::find(&instance, request, files()?, &uuid, &metadata, excused)?)
        }
        Upkeep::FirstCommit { metadata, files: strays } => files()?.first_commit(&metadata, strays).map(Value::from),
        Upkeep::FilesToPurge { metadata } => files()?.files_to_purge(&metadata).map(Value::from),
        Upkeep::AddedFiles { from, to } => files()?.added_files(from.as_deref(), &to).map(|added| json!(added)),
        Upkeep::ReadMetadata { metadata } => files()?.json(&object_url::resolve(&instance.stores.lake, &metadata)),
        Upkeep::IsLost { metadata } => files()?.is_lost(&metadata).map(Value::from),
        Upkeep::LostManifestList { table, metadata } => {
            let metadata = inspect::load(lake, &table, metadata.as_deref())?;
            let stores = lake.catalog().stores().for_reading_tables();
            let find = verify::lost_manifest_list(&stores, &metadata);
            Ok(instance.objects.wait(&|| request.is_cancelled(), find)?.into())
        }
        Upkeep::Owner { uuid } => files()?.owner(&uuid).map(Value::from),
        Upkeep::SetOwner { uuid, owner } => files()?.set_owner(&uuid, &owner).map(Value::from),
        Upkeep::RunMark { table, uuid } => {
            let url = run_mark(&instance, request, &table, &uuid)?;
            Ok(instance.objects.wait(&|| request.is_cancelled(), instance.stores.read_mark(&url))?.into())
        }
        Upkeep::SetRunMark { table, uuid, text } => {
            let url = run_mark(&instance, request, &table, &uuid)?;
            let write = instance.stores.write_mark(&url, &text);
            Ok(instance.objects.wait(&|| request.is_cancelled(), write).map(Value::from)?)
        }
        Upkeep::Digest { file } => {
            if !files()?.contains(&file) {
                return Err(error::protocol(format!("{file} is not in the warehouse")));
            }
            let content = instance.objects.wait(&|| request.is_cancelled(), instance.stores.get(&file))?;
            let digest = ring::digest::digest(&ring::digest::SHA256, &content);
            Ok(hex::encode(digest).into())
        }
        Upkeep::ShortenNames => files()?.shorten_names().map(Value::from),
        Upkeep::Layout { table, metadata } => {
            // The session's transaction may have created or changed the table.
            let (name, writes) = (table_id(&table)?.0, worker.scopes.existing(Scope::Write));
            let own = writes.map(|own| own.lake.table_at(&name, own.lake.savepoint())).transpose()?.flatten();
            Ok(inspect::layout(&*own.map_or_else(|| inspect::load(lake, &table, metadata.as_deref()), Ok)?))
        }
        Upkeep::PendingDefaults { table, metadata, next } => {
            let metadata = inspect::load(lake, &table, metadata.as_deref())?;
            let next = next.map(|next| inspect::load(lake, &table, Some(&next))).transpose()?;
            let find = inspect::pending_defaults(instance.objects.table(&metadata), metadata, next);
            Ok(instance.objects.wait(&|| request.is_cancelled(), find)?.into())
        }
        Upkeep::ForeignFiles { table, metadata, after, writer } => {
            let metadata = inspect::load(lake, &table, metadata.as_deref())?;
            let reader = Reader::uncached(Arc::new(instance.objects.table(&metadata)));
            let find = foreign_files::find(&reader, &metadata, after, writer.as_deref());
            Ok(json!(instance.objects.wait(&|| request.is_cancelled(), find)?))
        }
        Upkeep::Verify { table, metadata, limit_ms } => {
            Ok(inspect::faults(lake, &inspect::load(lake, &table, metadata.as_deref())?, limit_ms)?)
        }
        Upkeep::Findings { tables, is_complete, is_thorough, limit_ms } => {
            let scope = verification::Scope { is_complete, is_thorough, limit_ms };
            Ok(instance
                .objects
                .wait(&|| request.is_cancelled(), async { Ok(verifier.findings(&tables, scope).await) })?)
        }
        Upkeep::VerifySome { tables, period_s } => Ok(instance
            .objects
            .wait(&|| request.is_cancelled(), verifier.advance(tables, period_s))
            .map(Value::from)?),
        Upkeep::VerifyObjects { tables, period_s, bytes_per_day } => {
            let read = verifier.read_objects(tables, period_s, bytes_per_day);
            Ok(instance.objects.wait(&|| request.is_cancelled(), read).map(Value::from)?)
        }
        Upkeep::Suspect { paths } => {
            let own = paths.iter().map(|path| object_url::resolve(&instance.stores.lake, path));
            findings::suspect_all(&Vec::from_iter(own));
            Ok(Value::Null)
        }
        Upkeep::Examine { tables, path, copy } => {
            Ok(json!(instance.objects.wait(&|| request.is_cancelled(), verifier.examine(&tables, &path, copy))?))
        }
        Upkeep::RestoreObject { tables, path, source } => {
            let restore = verifier.restore(&tables, &path, source.as_deref());
            Ok(json!(instance.objects.wait(&|| request.is_cancelled(), restore)?))
        }
        Upkeep::RetrieveFile { tables, path, source, servers, temporary } => {
            let retrieve = verifier.retrieve(&tables, &path, source.as_deref(), &servers, &temporary);
            Ok(json!(instance.objects.wait(&|| request.is_cancelled(), retrieve)?))
        }
        Upkeep::ReturnObject { tables, path, copy } => {
            Ok(instance.objects.wait(&|| request.is_cancelled(), verifier.return_object(&tables, &path, &copy))?.into())
        }
        Upkeep::NoteFailedCheck { uuid, message } => {
            findings::note_failed_check(&uuid, message);
            Ok(Value::Null)
        }
        Upkeep::FailedChecks => Ok(json!(findings::failed_checks())),
        Upkeep::Relocate { metadata, files: data, from } => {
            let files = files()?.copied_from(from.as_deref());
            files.relocate(&metadata).and_then(|new| {
                let paths: BTreeMap<_, _> = data.iter().map(|file| (file, files.resolve(file))).collect();
                Ok(json!({"metadata": new, "files": paths, "lost_history": files.lost_history(&metadata)?}))
            })
        }
        Upkeep::NewestIntact { metadata, uuid } => files()?
            .newest_intact(&metadata, &uuid)
            .map(|found| found.map(|(metadata, files)| json!({"metadata": metadata, "files": files})).into()),
    };
    super::json(Kind::Done, &response.map_err(|error| error::from_embedded(&error.into()))?)
}

/// PostgreSQL repeats a drop until it has recorded the success. Attempts must not overlap, because a late one could remove a
/// table that was created after an earlier one had succeeded. A refusal is final too, so that lifting a protection
/// does not remove the table.
fn once(id: String, attempt: impl FnOnce() -> Result<bool, LakeError>) -> Result<Value, LakeError> {
    static DROPS: Mutex<BTreeMap<String, Arc<Mutex<Value>>>> = Mutex::new(BTreeMap::new());
    let state = {
        let mut drops = DROPS.lock().unwrap_or_else(PoisonError::into_inner);
        if drops.len() >= DROPS_MAX {
            drops.retain(|_, state| Arc::strong_count(state) > 1);
        }
        drops.entry(id).or_default().clone()
    };
    let mut response = state.lock().unwrap_or_else(PoisonError::into_inner);
    if response.is_null() {
        *response = match attempt() {
            Ok(true) => json!({"outcome": "done"}),
            Ok(false) => return Ok(json!({"outcome": "incomplete"})),
            Err(LakeError::NotFound { .. }) => json!({"outcome": "not shown"}),
            // These are not about the table.
            Err(
                error @ (LakeError::NoWarehouse { .. } | LakeError::Unauthorized { .. } | LakeError::Anonymous { .. }),
            ) => {
                return Err(error);
            }
            Err(error) => match error.outcome() {
                Outcome::Refused => json!({"outcome": "refused", "reason": error.message()}),
                Outcome::Applied | Outcome::Retry | Outcome::LostRace | Outcome::Unknown => return Err(error),
            },
        };
    }
    Ok(response.clone())
}

/// Returns the location of a mark. Vended credentials are valid only below the location of a table.
fn run_mark(instance: &Instance, request: &Request, table: &str, uuid: &str) -> Result<String, Failure> {
    let uuid = uuid::Uuid::parse_str(uuid).map_err(|error| error::protocol(error.to_string()))?;
    let metadata = instance.table_metadata(&table_id(table)?.0, None, &|| request.is_cancelled())?;
    Ok(format!("{}/{RUN_MARK_PREFIX}{uuid}.stats", metadata.location().trim_end_matches('/')))
}

fn table_id(name: &str) -> Result<(TableRef, TableId), Failure> {
    let table = TableRef::parse(name).map_err(|error| error::protocol(error.to_string()))?;
    let id = TableId::new(&table.namespace, &table.name);
    Ok((table, id))
}

/// Returns the UUID and the owner token of a table.
fn identity(lake: &LakeCatalog, table: &TableId) -> Result<(String, Option<String>), LakeError> {
    let mut found = client::load_table(lake, &[&table.namespace.join(".")], &table.name)?;
    Ok((found.table_uuid, found.properties.remove("coldfront.owner").filter(|token| !token.is_empty())))
}

/// Returns `None` if the catalog shows no table of that name. It may still have one.
fn identify(lake: &LakeCatalog, table: &TableId) -> Result<Option<(String, Option<String>)>, LakeError> {
    match identity(lake, table) {
        Err(LakeError::NotFound { .. }) => Ok(None),
        found => found.map(Some),
    }
}

/// Runs `operation` unless the name has a new table or the table a new owner, in which case nothing is left to do.
fn if_owned(
    lake: &LakeCatalog,
    table: &TableId,
    uuid: &str,
    token: Option<String>,
    operation: impl Future<Output = Result<bool, LakeError>>,
) -> Result<bool, LakeError> {
    match identity(lake, table)? {
        (found, owner) if found == uuid && (owner.is_none() || owner == token) => client::run(lake, operation),
        _ => Ok(true),
    }
}
