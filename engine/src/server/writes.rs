//! Runs the extension's write requests. DuckDB takes part only where rows have to be read.

use std::sync::Arc;

use coldfront_core::frame::{Delivery, Failure};
use coldfront_core::ident::TableRef;
use coldfront_core::write::{Action, Origin, RowIds, Rows, Write, Written};
use coldfront_core::{quote, sqlstate};
use coldfront_lake::commit::rebase::duplicates;
use coldfront_lake::metadata::summary::BACKLOG;
use coldfront_lake::metadata::{FullSchema, NewFile, columns};
use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, TableMetadata};

use super::row_ids;
use super::scopes::Transaction;
use super::session::Session;
use crate::error::{self, failure};
use crate::request::Request;
use crate::txn::{self, RowChange};

/// The request that is being executed.
struct Context<'a> {
    session: &'a Session,
    request: &'a Request,
    table: &'a TableRef,
    metadata: Arc<TableMetadata>,
}

impl Transaction {
    /// Executes a write request. If it [`needs_connection`], no stream may occupy the connection.
    pub fn write(&mut self, session: &Session, request: &Request, write: &Write) -> Result<Written, Failure> {
        let (table, is_canceled) = (&write.table, || request.is_cancelled());
        let context = Context { session, request, table, metadata: self.lake.table(table, &is_canceled)? };
        if context.metadata.format_version() == FormatVersion::V3 && write.actions.iter().any(Action::changes_rows) {
            self.lake.require_writable(table, &context.metadata)?;
        }
        let (mut change, mut updates) = (RowChange::default(), Vec::new());
        let layout_base = || txn::layout_base(table, &context.metadata, &write.actions);
        for action in &write.actions {
            match action {
                Action::Insert(rows) => change.added.extend(self.insert(&context, rows)?),
                Action::AddStaged(input) => change.added.extend(self.staged_files(&context, *input)?),
                Action::UseLatest => {}
                Action::CopyWith(values) => change.added.extend(self.copy_with(&context, values)?),
                Action::Delete(RowIds::Input(input)) => {
                    row_ids::add_input(&mut change.deleted, &session.inputs, *input)?
                }
                Action::Delete(RowIds::Query(sql)) => {
                    let (mut rows, _) = self.read(request, &session.inputs, sql, Delivery::Streamed)?;
                    while let Some(batch) = self.connection.call(request, |_| rows.next_chunk())? {
                        row_ids::add_batch(&mut change.deleted, &batch)?;
                    }
                }
                Action::Require(required) => serde_json::from_value::<iceberg::TableRequirement>(required.clone())
                    .map_err(|cause| error::protocol(cause.to_string()))?
                    .check(Some(&context.metadata))
                    .map_err(|cause| error::conflict(cause.message()))?,
                Action::CopyOnWrite => self.lake.copy_on_write(table, &is_canceled)?,
                Action::WriteDefaults => self.lake.write_defaults(table, &is_canceled)?,
                Action::Truncate => change.truncate = true,
                Action::NoteBacklog(periods) => {
                    change.notes.insert(BACKLOG.to_owned(), serde_json::json!(periods).to_string());
                }
                Action::SetDuplicatesAside { keys, oldest_xid, next_xid } => {
                    let found = self.lake.find_duplicates(table, keys, (*oldest_xid, *next_xid), &is_canceled)?;
                    change.deleted = found.rows;
                    let properties = Some(found.properties).filter(|properties| !properties.is_empty());
                    updates.extend(properties.map(|updates| TableUpdate::SetProperties { updates }));
                }
                Action::Restore(restore) => self.restore(request, &session.inputs, table, restore)?,
                Action::TrainVectors(training) => change = self.train(request, &session.inputs, table, training)?,
                Action::DropVectorIndex(column) => self.lake.drop_vector_index(table, column, &is_canceled)?,
                Action::SetProperties(properties) => {
                    updates.push(TableUpdate::SetProperties { updates: properties.clone() })
                }
                Action::RemoveProperties(keys) => {
                    updates.push(TableUpdate::RemoveProperties { removals: keys.clone() })
                }
                Action::AlterSchema(changes) => updates.extend(txn::alter_schema(table, &context.metadata, changes)?),
                Action::SetPastValues { name, values } => {
                    updates.extend(txn::past_values(table, &context.metadata, name, values)?)
                }
                Action::Create(_) => return Err(error::protocol("a table must be created by a request of its own")),
                Action::Drop => {
                    session.indexes().remove_table(&context.metadata.uuid().to_string());
                    self.lake.drop_table(table, false)
                }
                Action::PartitionBy(terms) => updates.extend(txn::partition_by(table, &*layout_base()?, terms)?),
                Action::SortBy(keys) => updates.extend(txn::sort_by(table, &*layout_base()?, keys)?),
                Action::SortAllBy(keys) => updates.extend(txn::sort_all_by(table, &*layout_base()?, keys)?),
                Action::Metadata(update) => updates.push(serde_json::from_value(update.clone()).map_err(|cause| {
                    failure(sqlstate::INVALID_PARAMETER, format!("invalid update of Iceberg table {table}: {cause}"))
                })?),
            }
        }
        let mut inserted = change.added.iter().map(|new| new.file.record_count()).sum();
        let deleted = match context.metadata.format_version() {
            _ if change.deleted.is_empty() && !write.actions.iter().any(Action::changes_rows) => 0,
            FormatVersion::V3 => self.raw().change_format_3(request, table, &context.metadata, &change)?,
            _ => self.lake.change_rows(table, change, &is_canceled)?,
        };
        // The client may delete its own copy of these rows, so it is told what a reader of the new snapshot finds.
        if inserted > 0 && context.metadata.format_version() != FormatVersion::V3 {
            inserted = self.lake.rows_added_since(table, context.metadata.current_snapshot_id(), &is_canceled)?;
        }
        if !updates.is_empty() {
            self.lake.update(table, updates)?;
        }
        Ok(Written { inserted, deleted, has_foreign_rows: duplicates::unchecked_after(&context.metadata).is_some() })
    }

    fn insert(&mut self, context: &Context<'_>, rows: &Rows) -> Result<Vec<NewFile>, Failure> {
        if self.staged.contains_key(&rows.input) {
            let files = self.staged_files(context, rows.input);
            self.staged.remove(&rows.input);
            return files;
        }
        let mut reader = context.session.inputs.complete(rows.input)?;
        let writer =
            self.lake.writer(context.table, context.metadata.clone(), &rows.columns, None, &Origin::default())?;
        writer.write_all(|| Ok(reader.next_batch()?), &|| context.request.is_cancelled())
    }

    fn staged_files(&mut self, context: &Context<'_>, input: u64) -> Result<Vec<NewFile>, Failure> {
        let incomplete = || error::protocol(format!("input {input} is not complete"));
        let staged = self.staged.get_mut(&input).ok_or_else(incomplete)?;
        // The names of columns do not matter to a data file.
        let definition = |metadata: &TableMetadata| {
            let schema = metadata.full_schema();
            let fields = schema.as_struct().fields().iter();
            (
                metadata.uuid(),
                fields.map(|field| (field.id, field.required, field.field_type.clone())).collect::<Vec<_>>(),
            )
        };
        if definition(&staged.metadata) != definition(&context.metadata) {
            return Err(error::conflict(&format!("The definition of {} changed during the upload.", context.table)));
        }
        staged.files(context.request)?.ok_or_else(incomplete)
    }

    fn copy_with(&mut self, context: &Context<'_>, values: &Rows) -> Result<Vec<NewFile>, Failure> {
        let Context { session, request, table, metadata } = context;
        let item = |name: &str| match values.columns.iter().position(|given| given == name) {
            Some(at) => format!("s.c{at}"),
            None => format!("t.{}", quote::ident(name)),
        };
        let schema = metadata.full_schema();
        let fields = schema.as_struct().fields();
        let items: Vec<String> = fields.iter().map(|field| item(columns::name_of(field))).collect();
        let sql =
            format!("SELECT {} FROM {table} AS t CROSS JOIN coldfront_input({}) AS s", items.join(", "), values.input);
        self.copy_rows(request, &session.inputs, table, &sql)
    }
}

/// Returns whether DuckDB may have to run a statement for this request.
pub fn needs_connection(write: &Write, metadata: &TableMetadata) -> bool {
    metadata.format_version() == FormatVersion::V3
        || write.actions.iter().any(|action| {
            matches!(
                action,
                Action::Restore(_) | Action::TrainVectors(_) | Action::CopyWith(_) | Action::Delete(RowIds::Query(_))
            )
        })
}
