//! Replaces a change with one that has the same effect in a single snapshot, on its own base or on a later one.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::commit::Keys;
use coldfront_core::commit::rules::Step;
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::catalog::TableId;
use coldfront_lake::commit::difference::difference;
use coldfront_lake::commit::rebase::rebase;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::metadata::summary::RESTORED_SNAPSHOT;
use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::read::Reader;
use coldfront_lake::write::{self, UNSORTED_PROPERTY};
use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, TableMetadata};

use super::change::{self, TableChange};
use super::definition;
use super::request::Publication;
use crate::error::failure;
use crate::instance::Instance;
use crate::request::IsCanceled;

/// Returns a change with the same effect that is based on `head`. Its `files` are those that a rebase has written.
pub fn rebuild(
    instance: &Instance,
    table: &TableRef,
    head: &Arc<TableMetadata>,
    Publication { change, keys, .. }: &Publication,
    step: Step,
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    if let Some(cause) = definition::conflict(change, head) {
        let message = format!("another program changed the definition of {table} at the same time");
        return Err(Failure { detail: Some(cause), ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message) });
    }
    // Release 0.3.0 recorded commits whose sequence number was already taken.
    if step == Step::Send && !writable::is_sequence_taken(head, &change.updates) {
        return Ok(TableChange { base: head.clone(), files: Vec::new(), ..change.clone() });
    }
    in_one_snapshot(
        instance,
        &Reader::uncached(Arc::new(instance.objects.table(head))),
        table,
        head,
        change,
        keys,
        is_canceled,
    )
}

/// Returns an uncommitted change without its intermediate states, and without the files that only those need.
pub fn condense(
    instance: &Instance,
    io: Arc<dyn ObjectIo>,
    table: &TableRef,
    change: &TableChange,
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    // Undoing a rollback needs the snapshot before it, which has the rows that it drained.
    let must_stay = |update: &TableUpdate| match update {
        TableUpdate::AddSnapshot { snapshot } => {
            snapshot.summary().additional_properties.contains_key(RESTORED_SNAPSHOT)
        }
        TableUpdate::SetSnapshotRef { ref_name, .. } => ref_name != MAIN_BRANCH,
        _ => false,
    };
    if change.updates.iter().any(must_stay) {
        return Ok(change.clone());
    }
    let reader = Reader::uncached(io);
    let mut condensed = in_one_snapshot(instance, &reader, table, &change.base, change, &Keys::default(), is_canceled)?;
    // The files of a vector index are named by properties.
    let mut needed: HashSet<String> = condensed.current.properties().values().cloned().collect();
    if let Some(snapshot) = condensed.current.current_snapshot() {
        let base = change.base.current_snapshot().map(AsRef::as_ref);
        let found = instance.objects.wait(is_canceled, difference(&reader, &condensed.current, base, snapshot))?;
        needed.extend(found.added.iter().map(|new| new.file.file_path().to_owned()));
    }
    condensed.files.extend(change.files.iter().filter(|url| needed.contains(*url)).cloned());
    Ok(TableChange { creation: change.creation.clone(), ..condensed })
}

fn in_one_snapshot(
    instance: &Instance,
    reader: &Reader,
    table: &TableRef,
    head: &Arc<TableMetadata>,
    change: &TableChange,
    keys: &Keys,
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    let (current, updates) = change::apply(table, head, definition::net_updates(change, head))?;
    let mut next = TableChange { current, updates, ..TableChange::new(head.clone()) };
    if !change.changes_rows() {
        return Ok(next);
    }
    let (id, base) = (TableId::new(&table.namespace, &table.name), change.base.current_snapshot().map(AsRef::as_ref));
    let loaded = Loaded { metadata: next.current.clone(), refs: HashMap::new(), metadata_location: None };
    let rebased = instance.objects.wait(is_canceled, rebase(reader, &id, &loaded, &change.current, base, keys))?;
    for update in rebased.updates {
        let (current, updates) = match update {
            TableUpdate::AddSnapshot { snapshot } => change::advance(table, &next.current, snapshot)?,
            TableUpdate::SetSnapshotRef { .. } => continue,
            other => change::apply(table, &next.current, vec![other])?,
        };
        next.current = current;
        next.updates.extend(updates);
    }
    // The property must name the one snapshot that now has the files, or later files would count as unsorted too.
    if change.current.properties().get(UNSORTED_PROPERTY) != change.base.properties().get(UNSORTED_PROPERTY) {
        let (current, updates) = change::apply(table, &next.current, vec![write::note_unsorted(&next.current)])?;
        next.current = current;
        next.updates.extend(updates);
    }
    Ok(TableChange { files: rebased.written, ..next })
}
