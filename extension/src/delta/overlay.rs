//! Sends a delta to the engine along with a query: the positions of updated and deleted rows and, if the whole query is
//! pushed down, the delta's own rows.

use coldfront_core::{lake_names::NO_SNAPSHOT, quote};
use pgrx::pg_sys;

use super::{
    bulk::View,
    heap_part,
    layout::{self, OWN_COLUMNS, is_identity},
    search::may_have_changes,
    stand_ins,
};
use crate::{
    convert::{
        nested,
        target::{Target, targets},
    },
    engine::{row_batches::RowBatches, row_set::RowSet, version::Version},
    error::Result,
    pg::{interrupts, predicate},
};

/// The IDs of the inputs that were sent to the engine for one query.
#[derive(Default)]
pub struct Overlay {
    deletes: Vec<u64>,
    /// The inputs of bulk writes, whose staged files are read too.
    staged: Vec<u64>,
    rows: Option<Rows>,
}

/// How much of a delta the engine needs. Bulk writes are always included.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Nothing,
    Tombstones,
    Rows,
}

struct Rows {
    input: u64,
    /// For each column, the select list items that read it from the files and from the input.
    columns: Vec<(String, String)>,
}

impl Overlay {
    /// Sends the changes that a snapshot sees.
    ///
    /// # Safety
    /// `snapshot` is registered.
    pub unsafe fn send(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot, view: &View, content: Content) -> Result<Self> {
        // SAFETY: the relation stays open while it is read, and PostgreSQL closes it after an error.
        let mut found = unsafe {
            let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
            let found = match content {
                Content::Rows => Self::read(delta, snapshot, view, true)?,
                Content::Tombstones if may_have_changes(delta) => Self::read(delta, snapshot, view, false)?,
                _ => Self::default(),
            };
            pg_sys::table_close(delta, pg_sys::NoLock as i32);
            found
        };
        found.exclude(&view.replaced())?;
        Ok(Self { staged: view.inputs(), ..found })
    }

    /// Makes the engine skip these rows too.
    pub fn exclude(&mut self, rows: &RowSet) -> Result<()> {
        self.deletes.extend(rows.send()?);
        Ok(())
    }

    unsafe fn read(delta: pg_sys::Relation, snapshot: pg_sys::Snapshot, view: &View, with_rows: bool) -> Result<Self> {
        // SAFETY: `send` keeps the delta open and the snapshot is registered. Each row is deformed before it is used.
        unsafe {
            let mut deletes = RowBatches::new(targets(delta, is_identity)?, false);
            let table = with_rows.then(|| heap_part::of_delta((*delta).rd_id)).flatten();
            let table = table.map(|table| pg_sys::table_open(table, pg_sys::AccessShareLock as i32));
            let columns = match table {
                Some(table) => targets(table, |_| true)?,
                None => targets(delta, |attribute| attribute as usize > OWN_COLUMNS)?,
            };
            let mut rows = RowBatches::new(columns, false);
            let scan = pg_sys::table_beginscan(delta, predicate::untracked(snapshot), 0, std::ptr::null_mut());
            let slot = pg_sys::table_slot_create(delta, std::ptr::null_mut());
            while predicate::next_row(scan, snapshot, slot) {
                interrupts::serve();
                pg_sys::slot_getallattrs(slot);
                if layout::is_change(slot) {
                    deletes.add(slot)?;
                }
                if with_rows && layout::is_row(slot) {
                    rows.add(slot)?;
                }
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            pg_sys::table_endscan(scan);
            if let Some(table) = table {
                if !heap_part::is_dumping() && heap_part::undrained((*delta).rd_id).is_some() {
                    heap_part::for_each(table, snapshot, |row| {
                        match view.has_original((*row).tts_tid) || stand_ins::hide(row, snapshot) {
                            true => Ok(()),
                            false => rows.add(row),
                        }
                    })?;
                }
                pg_sys::table_close(table, pg_sys::NoLock as i32);
            }
            let column = |(target, value): (&Target, String)| {
                let name = quote::ident(&target.name);
                (format!("{} AS {name}", nested::read(target.ty, &name)), value)
            };
            let columns = rows.targets().iter().zip(rows.values()).map(column).collect();
            Ok(Self {
                deletes: Vec::from_iter(deletes.finish()?),
                staged: Vec::new(),
                rows: rows.finish()?.map(|input| Rows { input, columns }),
            })
        }
    }

    /// Returns a table expression with the rows of `files` and those of the delta.
    fn with_rows(&self, files: &str) -> Option<String> {
        let Rows { input, columns } = self.rows.as_ref()?;
        let (names, values): (Vec<_>, Vec<_>) = columns.iter().cloned().unzip();
        let (names, values) = (names.join(", "), values.join(", "));
        Some(format!("(SELECT {names} FROM {files} UNION ALL SELECT {values} FROM coldfront_input({input}) AS s)"))
    }
}

/// The version of a table that a statement reads, and the overlay to apply to it.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub version: Version,
    pub overlay: Option<&'a Overlay>,
}

impl Source<'_> {
    pub fn of(self, table: &str) -> String {
        let (deletes, staged) = self.overlay.map(|of| (&of.deletes[..], &of.staged[..])).unwrap_or_default();
        let clauses: String = (deletes.iter().map(|input| format!(" WITHOUT coldfront_input({input})")))
            .chain(staged.iter().map(|input| format!(" WITH coldfront_input({input})")))
            .collect();
        let files = match self.version {
            Version::Head => format!("{table}{clauses}"),
            Version::At(id) => format!("{table} AT (VERSION => {id}){clauses}"),
            Version::Empty if !staged.is_empty() => format!("{table} AT (VERSION => {NO_SNAPSHOT}){clauses}"),
            Version::Empty => format!("(SELECT *, filename, file_row_number FROM {table} WHERE FALSE)"),
        };
        self.overlay.and_then(|overlay| overlay.with_rows(&files)).unwrap_or(files)
    }
}
