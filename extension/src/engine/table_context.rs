//! Sends the engine what only PostgreSQL knows about the tables of a request: the UUID of each Iceberg table and
//! the state that belongs to the statement's snapshot.

use std::cell::Cell;

use coldfront_core::{
    frame::{Kind, MetadataLocation, Scope, Source, TableContext, TableIdentity, TableStats},
    ident::TableRef,
    lake_names,
};

use super::{
    session::Session,
    table_source::{newest, seen},
};
use crate::{
    catalog::{embedded, registry, table::Table, table_uuid},
    error::Result,
    gucs,
    pg::{catalog, handles::OpenRel, xact},
};

impl Session {
    /// Makes the engine read the state that the statement's snapshot sees. A write starts from the latest state, which
    /// must be the same by then, or the statement fails.
    pub fn send_context(&mut self, scope: Scope, sql: &str) -> Result<()> {
        let is_newest = scope == Scope::Write && !xact::uses_transaction_snapshot();
        self.tell_context(&table_context(&lake_names::tables(sql), if is_newest { newest } else { seen })?)
    }

    /// Like [`Self::send_context`], for writes and raw SQL. With a REST catalog, they use the latest state at every
    /// isolation level, unless the transaction has read the table before.
    pub fn send_write_context(&mut self, scope: Scope, sql: &str) -> Result<()> {
        self.tell_context(&write_context(scope, sql)?)
    }

    /// Like [`Self::send_write_context`], for a request that may write data files of a table.
    pub fn send_file_context(&mut self, table: &TableRef) -> Result<()> {
        let written = Some((table.clone(), is_indexed(table)));
        let context = TableContext { written, ..write_context(Scope::Write, &table.to_string())? };
        self.tell_context(&context)
    }

    /// Makes the engine use the latest state, regardless of the transaction's snapshot. Commits are validated against
    /// it.
    pub fn send_latest_context(&mut self, tables: &[TableRef]) -> Result<()> {
        let context = table_context(tables, newest)?;
        self.connection()?.tell(Kind::TableContext, &context)
    }

    fn tell_context(&mut self, context: &TableContext) -> Result<()> {
        context.bound.iter().try_for_each(|identity| self.txn.refuse_changed_columns(&identity.table))?;
        self.connection()?.tell(Kind::TableContext, context)
    }

    /// Returns a table's size and current snapshot as the running statement sees them.
    pub fn seen_stats(&mut self, table: &TableRef) -> Result<TableStats> {
        match seen(table)?.filter(|_| !self.txn.has_created(table)) {
            None => self.table_stats(table, true),
            source => self.stats_at(table, source, None),
        }
    }
}

fn table_context(tables: &[TableRef], location: fn(&TableRef) -> Result<Option<Source>>) -> Result<TableContext> {
    let mut context = TableContext { refresh_heads: take_refresh(), ..TableContext::default() };
    for table in tables {
        context.places.extend(location(table)?.map(|metadata| MetadataLocation { table: table.clone(), metadata }));
        context.bound.push(TableIdentity { table: table.clone(), uuid: table_uuid::uuid(table) });
    }
    Ok(context)
}

fn write_context(scope: Scope, sql: &str) -> Result<TableContext> {
    let is_newest = !embedded::is_used() || (scope == Scope::Write && !xact::uses_transaction_snapshot());
    table_context(&lake_names::tables(sql), if is_newest { newest } else { seen })
}

/// The answer affects only speed, so it needs no lock, and may still count an index that was dropped before the last VACUUM.
fn is_indexed(table: &TableRef) -> bool {
    let reference = table.to_string();
    let Some(entry) = registry::entry(|entry| entry.iceberg_table == reference) else { return false };
    // The relation itself is asked if it can have indexes, because one that is being converted has no real table yet.
    let table = match catalog::relation_kind(entry.view()) {
        b'r' | b'p' => Some(entry.view()),
        _ => Table::describe(entry, None).real_table,
    };
    table.and_then(OpenRel::without_lock).is_some_and(|opened| opened.get().class().relhasindex)
}

thread_local! {
    /// The next request must not be served from the engine's cached table metadata.
    static NEEDS_REFRESH: Cell<bool> = const { Cell::new(false) };
}

/// Makes the session's next read see everything that the catalog has now, regardless of `coldfront.head_refresh_ms`.
pub fn refresh_heads() {
    NEEDS_REFRESH.set(true);
}

/// Whether the engine must discard its cached table metadata before the next request. A mesh has other writers, whatever
/// `coldfront.topology` says.
pub(super) fn take_refresh() -> bool {
    let is_in_mesh = || catalog::has_publication(c"coldfront_claims");
    NEEDS_REFRESH.take() || (gucs::is_single_node() && is_in_mesh())
}
