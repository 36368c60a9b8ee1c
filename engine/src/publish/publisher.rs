//! Reserves tables for joint commits, and publishes those that PostgreSQL has committed. Every step can be repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coldfront_core::commit::rules::{self, Reader, Refusal, Step};
use coldfront_core::commit::{Pointer, Recovered, Server, Standing, State, Tag};
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableCommit;
use coldfront_lake::commit::{self, rebase};
use coldfront_lake::metadata::Loaded;
use iceberg::{TableRequirement, TableUpdate};
use serde_json::json;

use super::change::TableChange;
use super::request::{Publication, Tags, end_reservation, remove_ref, require_tags, set_property};
use crate::cache::Key;
use crate::catalog::client;
use crate::error::{self, failure, refusal};
use crate::instance::Instance;
use crate::instance::catalog_table::{CatalogTable, without_history};
use crate::request::IsCanceled;
use crate::runtime;

/// A COMMIT waits this long for the catalog before it leaves the publication to the background worker.
const SEND_LIMIT: Duration = Duration::from_secs(20);
/// The number of times that a publication is rebuilt because other writers commit first.
const ATTEMPTS_MAX: usize = 20;

/// Marks a commit that this engine has published as it was recorded, which saves asking the catalog.
struct Published;

fn published_key(instance: &Instance, pointer: &Pointer) -> Key {
    instance.objects.key.child(format!("published {}", pointer.stamp().joint))
}

fn send(instance: &Instance, commits: &[TableCommit]) -> Result<Result<(), LakeError>, Failure> {
    let lake = instance.require_catalog()?;
    let outcome = client::run(lake, async {
        tokio::time::timeout(SEND_LIMIT, lake.catalog().commit(commits, &|| ())).await.unwrap_or_else(|_| {
            let cause = format!("a commit was not confirmed within {} seconds", SEND_LIMIT.as_secs());
            Err(LakeError::Unreachable { at: lake.catalog().client().address().to_owned(), cause })
        })
    });
    lake.forget_heads();
    Ok(outcome)
}

/// Publishes a transaction, in one request unless another writer has intervened.
pub fn publish(instance: &Instance, server: &Server, tables: &[Publication]) -> Result<(), Failure> {
    match send(instance, &tables.iter().map(Publication::request).collect::<Vec<_>>())? {
        Ok(()) => {
            for pointer in tables.iter().filter_map(|table| table.pointer.as_ref()) {
                instance.objects.cache.add_parsed(published_key(instance, pointer), Published, 0);
            }
            Ok(())
        }
        Err(cause @ LakeError::Unreachable { .. }) => Err(error::from_catalog(&cause)),
        Err(_) => {
            // COMMIT cannot be canceled, so a long rebase is left to the background worker.
            let deadline = Instant::now() + SEND_LIMIT;
            republish(instance, server, tables, &|| Instant::now() > deadline)
        }
    }
}

/// Publishes whichever of the changes the catalog lacks, on top of its current state.
fn republish(
    instance: &Instance,
    server: &Server,
    tables: &[Publication],
    is_canceled: IsCanceled<'_>,
) -> Result<(), Failure> {
    let mut failed: Option<(LakeError, Vec<_>)> = None;
    let mut rejected: Option<(usize, Vec<String>)> = None;
    for attempt in 0.. {
        let (mut due, mut heads) = (Vec::new(), Vec::new());
        for (publication, pointer) in tables.iter().filter_map(|table| Some((table, table.pointer.as_ref()?))) {
            let found = instance.catalog_table(&publication.table, true, is_canceled)?;
            heads.push(found.head.clone());
            match step(&found, pointer, server) {
                Step::Done => {}
                Step::Wait(tag) => return Err(refusal(&found.name, Refusal::Reserved(tag))),
                Step::Diverged => return Err(refusal(&found.name, Refusal::Diverged(Standing::Missing))),
                step => due.push((publication, found, step)),
            }
        }
        // A duplicated request conflicts with itself, so its files are garbage only if its tables are still due.
        if let Some((_, files)) = rejected.filter(|(sent, _)| *sent == due.len()) {
            runtime::handle().block_on(coldfront_lake::io::discard(&*instance.stores, &files));
        }
        // Catalogs report a lost race in several ways, so an error is final only if no table has changed.
        if let Some((cause, before)) = failed.filter(|_| !due.is_empty())
            && (attempt >= ATTEMPTS_MAX || (before == heads && !matches!(cause, LakeError::Conflict { .. })))
        {
            return Err(error::from_catalog(&cause));
        }
        let (mut commits, mut written) = (Vec::new(), Vec::new());
        for (publication, found, step) in due {
            let head = found.loaded(instance.require_catalog()?.catalog())?;
            let change = rebuild(instance, &found, head, &publication.change, step, is_canceled)?;
            written.extend_from_slice(&change.files);
            let joint = publication.pointer.as_ref().map(|pointer| pointer.stamp().joint);
            let is_ours = found.head.tag.is_some_and(|tag| Some(tag.joint) == joint) || change.is_exclusive();
            let reservation = found.reservation(head).filter(|_| is_ours);
            commits.push(Publication { change, reservation, ..publication.clone() }.request());
        }
        let Err(cause) = send(instance, &commits)? else { break };
        rejected = cause.is_refusal().then_some((commits.len(), written));
        failed = Some((cause, heads));
    }
    Ok(())
}

fn step(found: &CatalogTable, pointer: &Pointer, server: &Server) -> Step {
    if found.matches(pointer) { rules::publication(pointer, server, &found.head) } else { Step::Diverged }
}

/// Returns a change with the same effect that is based on `head`. Its `files` are those that a rebase has written.
fn rebuild(
    instance: &Instance,
    found: &CatalogTable,
    head: &Loaded,
    change: &TableChange,
    step: Step,
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    let is_about_rows =
        |update: &TableUpdate| matches!(update, TableUpdate::AddSnapshot { .. } | TableUpdate::SetSnapshotRef { .. });
    let mut updates: Vec<TableUpdate> =
        change.updates.iter().filter(|update| !is_about_rows(update)).cloned().collect();
    let requirements = TableChange { updates: updates.clone(), ..change.clone() }.requirements();
    if let Err(cause) = requirements.iter().try_for_each(|required| required.check(Some(&head.metadata))) {
        let message = format!("another program changed the definition of {} at the same time", found.name);
        return Err(Failure {
            detail: Some(cause.message().into()),
            ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message)
        });
    }
    if step == Step::Send {
        return Ok(TableChange { base: head.metadata.clone(), files: Vec::new(), ..change.clone() });
    }
    let reader = coldfront_lake::read::Reader::uncached(Arc::new(instance.objects.table(&head.metadata)));
    instance.objects.wait(is_canceled, async {
        let (mut next, mut files) = (commit::advance(head, &updates)?, Vec::new());
        if change.changes_rows() {
            let base = change.base.current_snapshot().map(AsRef::as_ref);
            let rebased = rebase::rebase(&reader, &found.id(), &next, &change.current, base).await?;
            (next, files) = (commit::advance(&next, &rebased.updates)?, rebased.written);
            updates.extend(rebased.updates);
        }
        Ok(TableChange { current: next.metadata, updates, files, ..TableChange::new(head.metadata.clone()) })
    })
}

/// Handles [`coldfront_core::commit::Protocol::Recover`].
pub fn recover(
    instance: &Instance,
    table: &TableRef,
    state: &State,
    server: &Server,
    removes_tag: bool,
    is_canceled: IsCanceled<'_>,
) -> Result<Recovered, Failure> {
    let pointer = &state.pointer;
    if !removes_tag && instance.objects.cache.parsed::<Published>(published_key(instance, pointer)).is_some() {
        return Ok(Recovered::Published(None));
    }
    if let Some(publication) = Publication::of_state(table, state)? {
        republish(instance, server, &[publication], is_canceled)?;
        instance.forget_tables([table].into_iter());
        tracing::info!(%table, "published a commit that PostgreSQL had recorded earlier");
    }
    let found = match instance.catalog_table(table, true, is_canceled) {
        Err(failure) if failure.sqlstate == sqlstate::UNDEFINED_TABLE => return Ok(Recovered::Diverged),
        found => found?,
    };
    match step(&found, pointer, server) {
        Step::Done => {}
        Step::Diverged => return Ok(Recovered::Diverged),
        _ => return Ok(Recovered::Pending),
    }
    if removes_tag && found.head.tag.is_some_and(|tag| server.is_or_succeeds(tag.origin)) {
        remove_tag(instance, &found)?;
    }
    // The recorded manifest list of a rebased commit belongs to no snapshot, so it is eventually removed.
    let is_rebased = pointer.snapshot.is_some_and(|id| found.outline.snapshot(id).is_none())
        && Reader::latest(pointer, server).standing(&found.head) == Standing::Current;
    Ok(Recovered::Published(is_rebased.then(|| (found.head.snapshot, without_history(found.json()).to_string()))))
}

impl CatalogTable {
    /// Returns the value for [`Publication::reservation`] that removes the table's tag, if it has one.
    pub fn reservation(&self, loaded: &Loaded) -> Option<Tags> {
        let tags = loaded.refs.iter().filter(|(name, _)| name.starts_with(Tag::NAME));
        let tags: Tags = tags.map(|(name, reference)| (name.clone(), reference.snapshot_id)).collect();
        (!tags.is_empty() || self.head.tag.is_some()).then_some(tags)
    }
}

/// Reserves a table that has rows, provided that it is still in the state in which it was checked.
pub fn set_tag(instance: &Instance, publication: &mut Publication, tag: Tag) -> Result<(), Failure> {
    let Some(base) = publication.change.base.current_snapshot_id() else { return Ok(()) };
    let tags = Tags::from([(Tag::NAME.to_owned(), base), (format!("{}-{:x}", Tag::NAME, tag.joint), base)]);
    let void = publication.reservation.iter().flat_map(Tags::keys).filter(|name| !tags.contains_key(*name));
    let set = |name| json!({"action": "set-snapshot-ref", "ref-name": name, "type": "tag", "snapshot-id": base});
    let mut updates: Vec<_> = void.map(remove_ref).chain(tags.keys().map(set)).collect();
    updates.push(set_property(Tag::PROPERTY, tag.to_string()));
    match send(instance, &[TableCommit { updates, ..publication.request() }])? {
        Ok(()) => publication.reservation = Some(tags),
        Err(cause @ LakeError::Status { status: 400 | 501, .. }) => {
            tracing::warn!(table = %publication.table, %cause, "the catalog refused a tag, so the table is not reserved");
        }
        // The transaction itself is not in doubt.
        Err(LakeError::InDoubt { what, cause }) => {
            return Err(failure(
                sqlstate::IO_ERROR,
                format!("could not reserve {what} in the Iceberg catalog: {cause}"),
            ));
        }
        Err(cause) => return Err(error::from_commit(&cause)),
    }
    Ok(())
}

fn remove_tag(instance: &Instance, found: &CatalogTable) -> Result<(), Failure> {
    let loaded = found.loaded(instance.require_catalog()?.catalog())?;
    // The mark of an empty table stays, so that [`drop_abandoned`] recognizes it.
    let Some(tagged) = found.reservation(loaded).filter(|_| found.head.snapshot.is_some()) else { return Ok(()) };
    let uuid = json!(TableRequirement::UuidMatch { uuid: loaded.metadata.uuid() });
    let requirements = [vec![uuid], require_tags(&tagged)].concat();
    let commit = TableCommit { table: found.id(), requirements, updates: end_reservation(&tagged) };
    send(instance, &[commit])?.map_err(|cause| error::from_catalog(&cause))
}

/// Drops a table that is still as this server created it for a joint commit. No such commit may be pending.
pub fn drop_abandoned(
    instance: &Instance,
    table: &TableRef,
    server: &Server,
    is_canceled: IsCanceled<'_>,
) -> Result<(), Failure> {
    let found = match instance.catalog_table(table, true, is_canceled) {
        Err(failure) if failure.sqlstate == sqlstate::UNDEFINED_TABLE => return Ok(()),
        found => found?,
    };
    let is_unused = found.outline.snapshots.is_empty() && found.head.stamps.0.is_empty();
    if is_unused && found.head.tag.is_some_and(|tag| server.is_or_succeeds(tag.origin)) {
        let lake = instance.require_catalog()?;
        client::run(lake, lake.catalog().client().drop_new_table(&found.id()))
            .map_err(|cause| error::from_catalog(&cause))?;
        lake.forget_heads();
    }
    Ok(())
}
