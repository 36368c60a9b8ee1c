//! Guesses the keys that the next checks of foreign keys will look up in a table.
//!
//! PostgreSQL checks the rows of a load one by one, after it has inserted all of them. Its queue of checks is private, and
//! the loaded table may be a heap table, whose insertions reach no hook. The keys are therefore read from the
//! [new rows](new_rows) of the tables that refer to this one. They serve only to fetch rows early, and are shown to nobody.

use std::{cell::RefCell, collections::HashMap};

use pgrx::pg_sys::{self, BlockNumber, Datum, Oid};

use crate::{
    catalog::real_tables,
    pg::{
        foreign_keys,
        handles::{OpenRel, Rel, Snapshot, Tuple},
        new_rows, tuples, types, xact,
    },
};

/// The keys of about this many rows are returned at a time.
const BATCH_ROWS: usize = 1024;
/// A transaction makes this many lookups before it looks for new rows, and needs this many of those.
const LOOKUPS_MIN: u32 = 2;
const ROWS_MIN: i64 = 4;
/// After each search in vain, it makes twice as many lookups before the next, up to this number.
const PATIENCE_MAX: u32 = 128;

/// What a transaction has done for one unique index.
#[derive(Default)]
struct Progress {
    /// The lookups since the last search.
    lookups: u32,
    patience: u32,
    /// For each referring table, the rows that had been inserted when their pages were listed, and the unread pages.
    tables: HashMap<Oid, (i64, Vec<BlockNumber>)>,
}

/// A table with new rows.
struct Load {
    table: OpenRel,
    /// TRUNCATE may have shortened the table since its pages were listed.
    blocks: BlockNumber,
    /// The attributes of each foreign key.
    keys: Vec<Vec<i16>>,
}

thread_local! {
    static PROGRESS: RefCell<HashMap<Oid, Progress>> = RefCell::default();
}

pub fn end_transaction() {
    PROGRESS.with_borrow_mut(HashMap::clear);
}

/// Notes a lookup in a unique index that needs a request, and passes the keys that will probably follow to `visit`.
/// `columns` returns each attribute of the key with the type that its values must have. They last only during their visit.
pub fn visit_next_keys(
    (table, index): (Rel<'_>, Oid),
    snapshot: Snapshot<'_>,
    columns: impl FnOnce() -> Option<Vec<(i16, Oid)>>,
    mut visit: impl FnMut(&[Datum]),
) {
    // The map is not borrowed during a visit, which may call the functions of a type.
    let mut progress = PROGRESS.with_borrow_mut(|all| all.remove(&index)).unwrap_or_default();
    progress.lookups += 1;
    if progress.lookups > progress.patience && (progress.lookups >= LOOKUPS_MIN || !progress.tables.is_empty()) {
        let loads = xact::is_in_trigger().then(columns).flatten().map(|columns| progress.loads(table, &columns));
        let rows = progress.read(&loads.unwrap_or_default(), snapshot, &mut visit);
        progress.lookups = 0;
        progress.patience = if rows > 0 { 0 } else { (2 * progress.patience).clamp(1, PATIENCE_MAX) };
    }
    PROGRESS.with_borrow_mut(|all| all.insert(index, progress));
}

impl Progress {
    fn loads(&mut self, table: Rel<'_>, columns: &[(i16, Oid)]) -> Vec<Load> {
        let attributes = Vec::from_iter(columns.iter().map(|(attribute, _)| *attribute));
        let load = |oid: Oid| {
            let opened = OpenRel::try_open(oid, pg_sys::NoLock)?;
            let (child, class) = (opened.get(), opened.get().class());
            let has_heap_pages = class.relam == pg_sys::HEAP_TABLE_AM_OID || real_tables::is_real(child);
            (class.relkind as u8 == b'r' && has_heap_pages).then_some(())?;
            let (listed, pages) = self.tables.entry(oid).or_default();
            // A later statement has other rows, and those of the earlier one are checked by now, unless that is deferred.
            let inserted = new_rows::count(child);
            let new = inserted - std::mem::replace(listed, inserted);
            if new >= ROWS_MIN {
                *pages = new_rows::pages(child, new);
            }
            (!pages.is_empty()).then_some(())?;
            let fits = |(attribute, (_, ty)): (&i16, &(i16, Oid))| {
                // SAFETY: the function only reads the catalogs.
                unsafe { pg_sys::IsBinaryCoercible(types::base(child.descriptor().column(*attribute).atttypid), *ty) }
            };
            let mut keys = foreign_keys::referring_columns(child, table.oid(), &attributes);
            keys.retain(|key| key.iter().zip(columns).all(fits));
            let blocks = child.blocks();
            (!keys.is_empty()).then_some(Load { table: opened, blocks, keys })
        };
        foreign_keys::referring_tables(table).into_iter().filter_map(load).collect()
    }

    /// Reads the next pages of all tables in turn, and returns the number of their rows.
    fn read(&mut self, loads: &[Load], snapshot: Snapshot<'_>, visit: &mut impl FnMut(&[Datum])) -> usize {
        let (mut rows, mut has_more) = (0, true);
        while rows < BATCH_ROWS && std::mem::take(&mut has_more) {
            for Load { table, blocks, keys } in loads {
                let table = table.get();
                let Some(block) = self.tables.get_mut(&table.oid()).and_then(|(_, pages)| pages.pop()) else {
                    continue;
                };
                has_more = true;
                let offsets = if block < *blocks { new_rows::on_page(table, block) } else { Vec::new() };
                rows += offsets.len();
                for offset in offsets {
                    table.read_tuple(tuples::pointer(block, offset), snapshot, |row: Tuple<'_>| {
                        let values = |key: &Vec<i16>| key.iter().map(|it| row.column(*it)).collect::<Option<Vec<_>>>();
                        keys.iter().filter_map(values).for_each(|values| visit(&values));
                    });
                }
            }
        }
        rows
    }
}
