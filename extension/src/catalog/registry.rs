//! Reads the registry, `coldfront.tiered_views`, of which each process keeps a copy. See [`super::table`] for its use.

use std::{
    cell::Cell,
    ffi::{CStr, c_char},
    rc::Rc,
};

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{pg_guard, pg_sys};

use crate::{
    error::{Error, OrRaise},
    pg::{
        catalog,
        handles::{OpenRel, Tuple},
        inval, node,
        scans::KeyScan,
    },
};

thread_local! {
    static COPY: Cell<Option<Rc<[Rc<Entry>]>>> = const { Cell::new(None) };
    /// The relation from which the copy was read, until that is invalidated.
    static SOURCE: Cell<Option<pg_sys::Oid>> = const { Cell::new(None) };
    static WAS_WRITTEN: Cell<bool> = const { Cell::new(false) };
}

/// A row of the registry. Its methods look the names up on each call, because DDL can give them to other relations.
pub struct Entry {
    pub schema: String,
    pub table: String,
    /// Reference of its Iceberg table.
    pub iceberg_table: String,
    /// Name of its foreign table and its delta.
    pub foreign_name: String,
    pub(super) hot_table: Option<String>,
    pub(super) is_writable: bool,
    /// Whether all writers compute the generated columns. `None` says that no other writer has been noticed.
    pub trusts_generated_columns: Option<bool>,
}

impl Entry {
    /// # Safety
    /// `column` returns the attributes of a row of the registry. The first seven are the same in all releases.
    pub unsafe fn read(column: impl Fn(i16) -> Option<pg_sys::Datum>) -> Option<Rc<Self>> {
        // SAFETY: each attribute is read as its type.
        unsafe {
            let name = |number| column(number).map(|name| catalog::text(name.cast_mut_ptr()));
            let (schema, table, foreign_name, hot_table) = (name(1)?, name(2)?, name(4)?, name(5));
            let iceberg_table = catalog::text(pg_sys::text_to_cstring(column(3)?.cast_mut_ptr()));
            let is_writable = column(7)?.value() != 0;
            let trust = oid().and_then(|registry| catalog::column_number(registry, c"trusts_generated_columns"));
            let trusts_generated_columns =
                trust.map_or(Some(false), |number| column(number).map(|flag| flag.value() != 0));
            Some(Rc::new(Self {
                schema,
                table,
                iceberg_table,
                foreign_name,
                hot_table,
                is_writable,
                trusts_generated_columns,
            }))
        }
    }

    /// Whether this is the name of the relation or of its hot table.
    pub fn has_name(&self, schema: &str, name: &str) -> bool {
        (self.table == name || self.hot_table.as_deref() == Some(name)) && self.schema == schema
    }

    pub fn iceberg(&self) -> TableRef {
        parse_table_ref(&self.iceberg_table)
    }

    /// Returns the relation that users query.
    pub fn view(&self) -> pg_sys::Oid {
        catalog::relation_oid(&self.schema, &self.table).into()
    }

    /// Returns the partitioned table with the hot rows of a tiered table.
    pub fn hot(&self) -> Option<pg_sys::Oid> {
        self.hot_table.as_ref().map(|name| catalog::relation_oid(&self.schema, name).into())
    }

    /// The foreign table.
    pub fn cold(&self) -> pg_sys::Oid {
        catalog::relation_oid("coldfront_cold", &self.foreign_name).into()
    }

    /// Returns the qualified name for use in messages.
    pub fn relation(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }
}

/// The registry, if this database has one.
pub fn oid() -> Option<pg_sys::Oid> {
    let registry = super::installation::is_present().then(|| catalog::relation_oid("coldfront", "tiered_views"));
    registry.filter(|oid| *oid != 0).map(pg_sys::Oid::from)
}

pub fn exists() -> bool {
    oid().is_some()
}

/// Returns all entries, whatever the transaction's snapshot is.
pub fn entries() -> Option<Rc<[Rc<Entry>]>> {
    let entries = COPY.take().filter(|_| SOURCE.get().is_some()).or_else(|| oid().map(read))?;
    COPY.set(Some(entries.clone()));
    Some(entries)
}

/// Returns the first of [`entries`] that matches.
pub fn entry(matches: impl Fn(&Entry) -> bool) -> Option<Rc<Entry>> {
    entries()?.iter().find(|entry| matches(entry)).cloned()
}

/// Uses no index, because pg_upgrade creates those last.
fn read(registry: pg_sys::Oid) -> Rc<[Rc<Entry>]> {
    let opened = OpenRel::briefly(registry, pg_sys::AccessShareLock);
    // An invalidation that arrives during the scan must count.
    SOURCE.set(Some(registry));
    // SAFETY: the scan returns rows of the registry.
    let entry = |row: Tuple<'_>| unsafe { Entry::read(|number| row.column(number)) };
    KeyScan::latest(opened.get(), None, &[], entry).into_iter().flatten().collect()
}

/// Discards the copy if `relation` is the registry, or the invalid OID that stands for all relations.
pub(super) fn invalidate(relation: pg_sys::Oid) {
    SOURCE.set(SOURCE.get().filter(|source| ![*source, pg_sys::InvalidOid].contains(&relation)));
}

/// Invalidates all copies if a statement writes to a table with the registry's name. A trigger could not do this:
/// restores can disable it, and the SQL of older releases would lack it.
#[pg_guard]
pub unsafe extern "C-unwind" fn note_write(table: *const c_char) {
    // SAFETY: the name is a C string.
    let table = unsafe { CStr::from_ptr(table) };
    if table == c"tiered_views" {
        WAS_WRITTEN.set(true);
        oid().into_iter().for_each(inval::announce);
    } else if table == c"rollup_view" {
        // Each process reads the list of rollups again after any invalidation.
        oid().into_iter().for_each(inval::announce);
    } else if [c"iceberg_tables", c"lake_state", c"lake_summary"].contains(&table) {
        crate::pg::row::Moment::note_write();
    }
}

/// Whether a statement has written to the registry since the last call.
pub fn take_was_written() -> bool {
    WAS_WRITTEN.take()
}

/// Calls [`note_write`] for the targets of an executor. This is needed after it has run, and also before, because a
/// statement can fail after one of its triggers has read the new rows.
#[pg_guard]
pub unsafe extern "C-unwind" fn note_targets(state: *mut pg_sys::EState) {
    // SAFETY: the executor has opened these relations.
    unsafe {
        for target in node::members::<pg_sys::ResultRelInfo>((*state).es_opened_result_relations) {
            note_write((*(*(*target).ri_RelationDesc).rd_rel).relname.data.as_ptr());
        }
    }
}

/// Parses an Iceberg table reference in the form that the registry stores.
pub fn parse_table_ref(table_ref: &str) -> TableRef {
    TableRef::parse(table_ref)
        .map_err(|e| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: {e}")))
        .or_raise()
}
