//! What the engine has to know of a delta to read the files: which of their rows are changed or gone, and, for a query that it
//! answers as a whole, the rows of the delta. Both travel to it with the query.

use coldfront_core::{pick::WITH_PLACE, quote};
use pgrx::pg_sys;

use super::{FILE, INDEX_COLUMNS, OWN_COLUMNS, POSITION, read};
use crate::{
    convert::target::targets,
    engine::{row_batches::RowBatches, version::Version},
    error::Result,
    pg::{index, interrupts},
};

/// What the engine has been sent for one query, as inputs of these numbers.
pub struct Overlay {
    gone: Option<u64>,
    rows: Option<Rows>,
}

struct Rows {
    input: u64,
    /// Names of the columns, as the lake has them, and SQL for their values in the input.
    columns: Vec<(String, String)>,
}

impl Overlay {
    /// Sends what a snapshot sees; none if the files are read as they are.
    ///
    /// # Safety
    /// `snapshot` is registered.
    pub unsafe fn send(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot, with_rows: bool) -> Result<Option<Self>> {
        // SAFETY: the relation is open as long as it is read; an error ends that too.
        unsafe {
            let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
            let found = match with_rows || names_rows_of_files(delta) {
                true => Self::read(delta, snapshot, with_rows)?,
                false => Self { gone: None, rows: None },
            };
            pg_sys::table_close(delta, pg_sys::NoLock as i32);
            Ok((found.gone.is_some() || found.rows.is_some()).then_some(found))
        }
    }

    unsafe fn read(delta: pg_sys::Relation, snapshot: pg_sys::Snapshot, with_rows: bool) -> Result<Self> {
        // SAFETY: as above.
        unsafe {
            let mut gone = RowBatches::new(targets(delta, is_identity)?, false);
            let mut rows = RowBatches::new(targets(delta, |attribute| attribute as usize > OWN_COLUMNS)?, false);
            let scan = pg_sys::table_beginscan(delta, snapshot, 0, std::ptr::null_mut());
            let slot = pg_sys::table_slot_create(delta, std::ptr::null_mut());
            while pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
                interrupts::serve();
                pg_sys::slot_getallattrs(slot);
                if read::is_change(slot) {
                    gone.add(slot)?;
                }
                if with_rows && read::is_row(slot) {
                    rows.add(slot)?;
                }
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            pg_sys::table_endscan(scan);
            let names = rows.targets().iter().map(|target| quote::ident(&target.name));
            let columns = names.zip(rows.values()).collect();
            Ok(Self { gone: gone.finish()?, rows: rows.finish()?.map(|input| Rows { input, columns }) })
        }
    }

    /// What to read in place of a table's name, or another source with its columns, `files`.
    pub fn over(&self, files: &str) -> String {
        let files = match self.gone {
            // Conditions may ask for a file's name: see `fdw::template::UNPRUNED`.
            Some(gone) => format!(
                "(SELECT t.* FROM ({WITH_PLACE}{files}) AS t \
                 ANTI JOIN coldfront_input({gone}) AS g ON t.file_row_number = g.c1 AND t.filename = g.c0)"
            ),
            None => files.to_owned(),
        };
        let Some(Rows { input, columns }) = &self.rows else { return files };
        let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
        let values: Vec<String> = columns.iter().map(|(name, value)| format!("{value} AS {name}")).collect();
        format!(
            "(SELECT {}, filename FROM {files} UNION ALL SELECT {}, '' FROM coldfront_input({input}) AS s)",
            names.join(", "),
            values.join(", "),
        )
    }
}

/// Whether an attribute of a delta, counted from one, is part of what names a row of the files.
pub fn is_identity(attribute: i32) -> bool {
    [FILE, POSITION].contains(&(attribute as usize - 1))
}

/// Whether a delta may have such names: their index has more than its first page.
///
/// # Safety
/// The delta is open.
pub unsafe fn names_rows_of_files(delta: pg_sys::Relation) -> bool {
    // SAFETY: the caller's promise; the index is open as long as it is measured.
    unsafe {
        index::valid_unique(delta, &INDEX_COLUMNS).is_none_or(|index| {
            let index = pg_sys::index_open(index, pg_sys::AccessShareLock as i32);
            let pages = pg_sys::RelationGetNumberOfBlocksInFork(index, pg_sys::ForkNumber::MAIN_FORKNUM);
            pg_sys::index_close(index, pg_sys::NoLock as i32);
            pages > 1
        })
    }
}

/// What the statement reads for a table.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub version: Version,
    pub overlay: Option<&'a Overlay>,
}

impl Source<'_> {
    pub fn of(self, table: &str) -> String {
        let files = match self.version {
            Version::Head => table.to_owned(),
            Version::At(id) => format!("{table} AT (VERSION => {id})"),
            Version::Empty => format!("({WITH_PLACE}{table} WHERE FALSE)"),
        };
        self.overlay.map_or(files.clone(), |overlay| overlay.over(&files))
    }
}
