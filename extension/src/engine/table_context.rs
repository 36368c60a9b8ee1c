//! Tells the engine what PostgreSQL alone knows of the tables that a request is about: which Iceberg table each relation has,
//! and in the embedded lake where it is.

use std::cell::Cell;

use coldfront_core::{
    frame::{Bound, Kind, MetadataLocation, Scope, TableContext, TableStats},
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
    /// Before a statement: the engine reads the state that the statement's snapshot sees. A write begins with the newest one,
    /// which is the same by then, or the statement fails.
    pub fn send_context(&mut self, scope: Scope, sql: &str) -> Result<()> {
        let is_newest = scope == Scope::Write && !xact::uses_transaction_snapshot();
        self.tell(&lake_names::tables(sql), if is_newest { newest } else { seen })
    }

    /// Before a question about tables as they are now, whatever the transaction sees; and before a commit, which is checked
    /// against that.
    pub fn send_latest_context(&mut self, tables: &[TableRef]) -> Result<()> {
        self.tell(tables, newest)
    }

    fn tell(&mut self, tables: &[TableRef], place: fn(&TableRef) -> Result<Option<String>>) -> Result<()> {
        let mut told = TableContext { refresh_heads: take_refresh(), ..TableContext::default() };
        for table in tables {
            if embedded::is_used() {
                told.places.extend(place(table)?.map(|metadata| MetadataLocation { table: table.clone(), metadata }));
            }
            told.bound.push(Bound { table: table.clone(), uuid: table_uuid::uuid(table) });
        }
        self.connection()?.tell(Kind::TableContext, &told)
    }

    /// Size and head of a table as the running statement sees it.
    pub fn seen_stats(&mut self, table: &TableRef) -> Result<TableStats> {
        match embedded::is_used().then(|| seen(table)).transpose()?.flatten() {
            Some(place) => self.stats_at(table, place, None),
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
