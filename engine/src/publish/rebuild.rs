//! Replaces a change with one that has the same effect in a single snapshot, on its own base or on a later one.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::commit::rules::Step;
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::catalog::TableId;
use coldfront_lake::commit::difference::difference;
use coldfront_lake::commit::rebase::rebase;
use coldfront_lake::commit::restore::RESTORED_SNAPSHOT;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::read::Reader;
use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, NestedFieldRef, Schema, TableMetadata};

use super::change::{self, TableChange};
use crate::error::failure;
use crate::instance::Instance;
use crate::request::IsCanceled;

/// The ID by which an update refers to the schema that was added last.
const LAST_ADDED: i32 = -1;

/// Returns a change with the same effect that is based on `head`. Its `files` are those that a rebase has written.
pub fn rebuild(
    instance: &Instance,
    table: &TableRef,
    head: &Arc<TableMetadata>,
    change: &TableChange,
    step: Step,
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    let requirements = TableChange { updates: definition_updates(change), ..change.clone() }.requirements();
    if let Err(cause) = requirements.iter().try_for_each(|required| required.check(Some(head))) {
        let message = format!("another program changed the definition of {table} at the same time");
        return Err(Failure {
            detail: Some(cause.message().into()),
            ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message)
        });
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
    // A rebase may move restored rows, to whose positions undrained changes can refer.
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
    let mut condensed = in_one_snapshot(instance, &reader, table, &change.base, change, is_canceled)?;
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
    is_canceled: IsCanceled<'_>,
) -> Result<TableChange, Failure> {
    let (current, updates) = change::apply(table, head, definition_updates(change))?;
    let mut next = TableChange { current, updates, ..TableChange::new(head.clone()) };
    if !change.changes_rows() {
        return Ok(next);
    }
    let (id, base) = (TableId::new(&table.namespace, &table.name), change.base.current_snapshot().map(AsRef::as_ref));
    let loaded = Loaded { metadata: next.current.clone(), refs: HashMap::new(), metadata_location: None };
    let rebased = instance.objects.wait(is_canceled, rebase(reader, &id, &loaded, &change.current, base))?;
    for update in rebased.updates {
        let (current, updates) = match update {
            TableUpdate::AddSnapshot { snapshot } => change::advance(table, &next.current, snapshot)?,
            TableUpdate::SetSnapshotRef { .. } => continue,
            other => change::apply(table, &next.current, vec![other])?,
        };
        next.current = current;
        next.updates.extend(updates);
    }
    Ok(TableChange { files: rebased.written, ..next })
}

/// Returns the updates that do not concern rows, without the schemas that the next one makes unnecessary.
fn definition_updates(change: &TableChange) -> Vec<TableUpdate> {
    use TableUpdate::*;
    // Omitting a schema changes the IDs of the later ones.
    let names_schema =
        |update: &TableUpdate| matches!(update, SetCurrentSchema { schema_id } if *schema_id != LAST_ADDED);
    let may_omit = !change.updates.iter().any(names_schema);
    let (mut kept, mut properties) = (Vec::new(), Vec::new());
    for update in &change.updates {
        match (update, &kept[..]) {
            (AddSnapshot { .. } | SetSnapshotRef { .. }, _) => {}
            (SetProperties { .. } | RemoveProperties { .. }, _) => properties.push(update.clone()),
            (AddSchema { schema: next }, [.., AddSchema { schema }, SetCurrentSchema { .. }])
                if may_omit && is_covered(schema, [change.base.current_schema(), next]) =>
            {
                kept.truncate(kept.len() - 2);
                kept.push(update.clone());
            }
            _ => kept.push(update.clone()),
        }
    }
    [kept, properties].concat()
}

/// Whether each column occurs in another schema with the same ID and type, so that no file needs this one.
fn is_covered(schema: &Schema, others: [&Schema; 2]) -> bool {
    let has = |other: &Schema, field: &NestedFieldRef| {
        other.field_by_id(field.id).is_some_and(|found| found.field_type == field.field_type)
    };
    schema.as_struct().fields().iter().all(|field| others.iter().any(|other| has(other, field)))
}
