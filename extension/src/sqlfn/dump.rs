//! Functions that write cold rows to a dump.

use std::collections::VecDeque;

use coldfront_core::{quote, sqlstate};
use pgrx::{Spi, iter::SetOfIterator, pg_extern, spi};

use crate::{
    dump::dump_catalogs,
    error::{Error, OrRaise},
    pg::config,
};

/// A restore inserts each batch with one statement, so larger batches give fewer files but need more memory.
const BATCH_BYTES: usize = 32 << 20;
/// The memory that a row takes in a batch in addition to its text.
const ROW_OVERHEAD_BYTES: usize = 32;
const FETCH_ROWS: i64 = 100;

#[pg_extern]
fn _dump_has_data() -> bool {
    dump_catalogs::has_data()
}

/// Returns the rows of a cold foreign table in at least one batch. PL/pgSQL would spool the whole table to disk first.
#[pg_extern]
fn _row_batches(foreign_table: String) -> SetOfIterator<'static, Vec<String>> {
    let query = format!("SELECT ROW(t.*)::pg_catalog.text FROM coldfront_cold.{} AS t", quote::ident(&foreign_table));
    let open = || Spi::connect(|client| client.open_cursor(&query, &[]).detach_into_name());
    let (mut cursor, mut fetched) = (
        Some(config::with_all_relation_kinds(|| crate::dump::dump_reads::with_own_cursor(open))),
        VecDeque::<String>::new(),
    );
    SetOfIterator::new(std::iter::from_fn(move || {
        let (name, mut batch, mut bytes) = (cursor.take()?, Vec::new(), 0);
        while bytes < BATCH_BYTES {
            if fetched.is_empty() {
                let failed = |error| format!("coldfront: could not dump the rows of {foreign_table}: {error}");
                let rows = config::with_all_relation_kinds(|| fetch(&name));
                fetched = rows.map_err(|error| Error::value(sqlstate::INTERNAL, failed(error))).or_raise();
            }
            let Some(row) = fetched.pop_front() else { return Some(batch) };
            bytes += row.len() + ROW_OVERHEAD_BYTES;
            batch.push(row);
        }
        cursor = Some(name);
        Some(batch)
    }))
}

/// Returns the next rows of a cursor, and closes it if there are none.
fn fetch(name: &str) -> spi::Result<VecDeque<String>> {
    Spi::connect(|client| {
        let mut cursor = client.find_cursor(name)?;
        let rows = cursor.fetch(FETCH_ROWS)?.filter_map(|row| row.get::<String>(1).transpose());
        let rows = rows.collect::<spi::Result<VecDeque<_>>>()?;
        if !rows.is_empty() {
            cursor.detach_into_name();
        }
        Ok(rows)
    })
}
