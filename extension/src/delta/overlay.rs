//! Sends a delta to the engine along with a query: the positions of updated and deleted rows and, if the whole query is
//! pushed down, the undrained rows.

use coldfront_core::{lake_names::NO_SNAPSHOT, quote};
use pgrx::pg_sys;

use super::{
    bulk::View,
    heap_part,
    search::{may_have_changes, replaced_rows_in},
    stand_ins,
};
use crate::{
    convert::{
        nested,
        target::{Target, targets},
    },
    engine::{row_batches::RowBatches, row_set::RowSet, version::Version},
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, Rel, Snapshot},
    },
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
    pub fn send(delta: pg_sys::Oid, snapshot: Snapshot<'_>, view: &View, content: Content) -> Result<Self> {
        let mut found = catalog::with_relation(delta, pg_sys::AccessShareLock, |delta| match content {
            Content::Rows => Self::read(delta, snapshot, view, true),
            Content::Tombstones if may_have_changes(delta) => Self::read(delta, snapshot, view, false),
            _ => Ok(Self::default()),
        })?;
        found.exclude(&view.replaced())?;
        Ok(Self { staged: view.inputs(), ..found })
    }

    /// Returns the inputs that were sent for this overlay alone.
    pub fn own_inputs(&self) -> impl Iterator<Item = u64> {
        self.deletes.iter().copied().chain(self.rows.as_ref().map(|rows| rows.input))
    }

    /// Makes the engine skip these rows too.
    pub fn exclude(&mut self, rows: &RowSet) -> Result<()> {
        self.deletes.extend(rows.send()?);
        Ok(())
    }

    fn read(delta: Rel<'_>, snapshot: Snapshot<'_>, view: &View, with_rows: bool) -> Result<Self> {
        let deletes = Vec::from_iter(replaced_rows_in(delta.oid(), snapshot)?.send()?);
        let table = with_rows.then(|| heap_part::undrained(delta.oid())).flatten();
        let rows = match table.filter(|table| !heap_part::is_dumping(*table)) {
            Some(table) => Self::send_rows(OpenRel::table(table, pg_sys::AccessShareLock).get(), snapshot, view)?,
            None => None,
        };
        Ok(Self { deletes, staged: Vec::new(), rows })
    }

    fn send_rows(table: Rel<'_>, snapshot: Snapshot<'_>, view: &View) -> Result<Option<Rows>> {
        let mut rows = RowBatches::new(targets(table, |_| true)?, false);
        heap_part::for_each_in_live_pages(table, snapshot, |row| {
            match view.has_original(row.tid()) || stand_ins::hide(row, snapshot) {
                true => Ok(()),
                false => rows.add(row),
            }
        })?;
        let column = |(target, value): (&Target, String)| {
            let name = quote::ident(&target.name);
            (format!("{} AS {name}", nested::read(target.ty, &name)), value)
        };
        let columns = rows.targets().iter().zip(rows.values()).map(column).collect();
        Ok(rows.finish()?.map(|input| Rows { input, columns }))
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
