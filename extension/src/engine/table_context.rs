//! Sends the engine what only PostgreSQL knows about the tables of a request: the UUID of each Iceberg table and, in
//! the embedded lake, the location of its metadata.

use std::cell::Cell;

use coldfront_core::{
    frame::{Kind, MetadataLocation, Scope, TableContext, TableIdentity, TableStats},
    ident::TableRef,
    lake_names,
};

use super::session::Session;
use crate::{
    catalog::{
        embedded::{self, newest, seen},
        table_uuid,
    },
    error::Result,
    pg::xact,
};

impl Session {
    /// Makes the engine read the state that the statement's snapshot sees. A write starts from the latest state, which
    /// must be the same by then, or the statement fails.
    pub fn send_context(&mut self, scope: Scope, sql: &str) -> Result<()> {
        let is_newest = scope == Scope::Write && !xact::uses_transaction_snapshot();
        self.send_table_context(&lake_names::tables(sql), if is_newest { newest } else { seen })
    }

    /// Makes the engine use the latest state, regardless of the transaction's snapshot. Commits are validated against
    /// it.
    pub fn send_latest_context(&mut self, tables: &[TableRef]) -> Result<()> {
        self.send_table_context(tables, newest)
    }

    fn send_table_context(
        &mut self,
        tables: &[TableRef],
        location: fn(&TableRef) -> Result<Option<String>>,
    ) -> Result<()> {
        let mut context = TableContext { refresh_heads: take_refresh(), ..TableContext::default() };
        for table in tables {
            if embedded::is_used() {
                context
                    .places
                    .extend(location(table)?.map(|metadata| MetadataLocation { table: table.clone(), metadata }));
            }
            context.bound.push(TableIdentity { table: table.clone(), uuid: table_uuid::uuid(table) });
        }
        self.connection()?.tell(Kind::TableContext, &context)
    }

    /// Returns a table's size and current snapshot as the running statement sees them.
    pub fn seen_stats(&mut self, table: &TableRef) -> Result<TableStats> {
        match embedded::is_used().then(|| seen(table)).transpose()?.flatten() {
            Some(location) => self.stats_at(table, location, None),
            None => self.table_stats(table, true),
        }
    }
}

thread_local! {
    /// The next request must not be served from the engine's cached table metadata.
    static NEEDS_REFRESH: Cell<bool> = const { Cell::new(false) };
}

/// Makes the session's next read see everything that the catalog has now, regardless of `coldfront.head_refresh_ms`.
pub fn refresh_heads() {
    NEEDS_REFRESH.set(true);
}

/// Whether the engine must discard its cached table metadata before the next request. On a standby it always must: replay
/// removes drained and archived rows from the heap, and the standby's engine does not learn of the commits that moved them.
fn take_refresh() -> bool {
    NEEDS_REFRESH.take() || xact::is_on_standby()
}
