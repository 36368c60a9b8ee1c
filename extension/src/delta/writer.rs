//! Adds, changes and deletes rows of a delta, with PostgreSQL's own rules for writers that meet.
//!
//! A row of the files is changed by a row of the delta that names it: its new version, or one that says that it is gone. A
//! unique index lets one writer do so at a time. The next one finds that row, and goes on with it as with any other.

use std::cell::RefCell;

use coldfront_core::{quote, sqlstate};
use pgrx::{IntoDatum, PgList, PgMemoryContexts, Spi, datum::DatumWithOid, pg_sys, spi::OwnedPreparedStatement};

use super::{FILE, INDEX_COLUMNS, OWN_COLUMNS, file_lock::FileLock, places};
use crate::{
    engine::{
        rowid::{self, RowLocation},
        session,
        transaction::Amount,
    },
    error::{Error, Result},
    pg::{catalog, index, privilege, sequence, tuple, xact},
};

/// Writes rows of a foreign table to its delta. Belongs to one statement; [`Writer::close`] ends it, and an error does so
/// too, with all that PostgreSQL cleans up then.
pub struct Writer {
    delta: pg_sys::Relation,
    slot: *mut pg_sys::TupleTableSlot,
    places: Vec<(usize, usize)>,
    numbers: pg_sys::Oid,
    /// The row that is going to be changed, locked, as it stands in the delta.
    held: *mut pg_sys::TupleTableSlot,
    written: Amount,
    /// Rows are locked FOR SHARE, not FOR UPDATE.
    pub(super) shares_locks: bool,
}

/// What became of a row that a statement found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// It is as the statement saw it.
    Same,
    /// Others have changed it since.
    Newer,
    /// It is gone, or the statement has changed it already.
    Gone,
}

/// The kind of row that is written to the delta.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    First,
    Next,
    /// It says that a row of the files is gone.
    Tombstone,
}

impl Writer {
    /// # Safety
    /// `foreign_table` is open and `delta` its delta; the current memory context lives as long as the statement.
    pub unsafe fn open(foreign_table: pg_sys::Relation, delta: pg_sys::Oid) -> Self {
        // SAFETY: the caller's promise; the relation stays open until `close`.
        unsafe {
            let delta = pg_sys::table_open(delta, pg_sys::RowExclusiveLock as i32);
            let owned = PgList::<pg_sys::Oid>::from_pg(pg_sys::getOwnedSequences((*delta).rd_id));
            Self {
                delta,
                slot: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                places: places((*foreign_table).rd_att, (*delta).rd_att),
                numbers: owned.get_oid(0).unwrap_or(pg_sys::InvalidOid),
                held: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                written: Amount::default(),
                shares_locks: false,
            }
        }
    }

    pub fn close(self) {
        // SAFETY: `open` made them; the lock stays until the transaction ends.
        unsafe {
            let delta = (*self.delta).rd_id;
            session::with(|s| s.txn.add_delta_write(delta, self.written));
            pg_sys::ExecDropSingleTupleTableSlot(self.slot);
            pg_sys::ExecDropSingleTupleTableSlot(self.held);
            pg_sys::table_close(self.delta, pg_sys::NoLock as i32);
        }
    }

    /// Adds a row.
    ///
    /// # Safety
    /// `row` has the foreign table's row type, with all attributes deformed.
    pub unsafe fn insert(&mut self, row: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the caller's promise.
        unsafe {
            self.form(Some(row), Version::First);
            pg_sys::simple_table_tuple_insert(self.delta, self.slot);
        }
    }

    /// Gives the row that is held these values.
    ///
    /// # Safety
    /// As for [`Self::insert`], after [`Self::hold`].
    pub unsafe fn update(&mut self, row: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the caller's promise.
        unsafe {
            self.form(Some(row), Version::Next);
            self.replace();
        }
    }

    /// Leaves the row that is held as it was, with these values. One of the files is in the delta from now on.
    ///
    /// # Safety
    /// As for [`Self::update`].
    pub unsafe fn keep(&mut self, row: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the caller's promise.
        unsafe {
            if self.held_number() < 0 {
                self.update(row);
                let copy = self.place((*self.slot).tts_tid);
                session::with(|s| s.txn.add_lock_copy(copy));
            }
        }
    }

    /// A row of the delta among those of all.
    fn place(&self, at: pg_sys::ItemPointerData) -> (u32, u64) {
        // SAFETY: the relation is open.
        (unsafe { (*self.delta).rd_id }.to_u32(), rowid::of_delta(at))
    }

    /// Deletes the row that is held. `moved` has its values if it moves to the hot tier. Its tombstone then keeps them, which
    /// tells concurrent writers that they must not skip the row.
    ///
    /// # Safety
    /// After [`Self::hold`]; `moved` has the foreign table's row type, with all attributes deformed.
    pub unsafe fn delete(&mut self, moved: Option<*mut pg_sys::TupleTableSlot>) {
        // SAFETY: the caller's promise.
        unsafe {
            self.written.rows += 1;
            if *(*self.held).tts_isnull.add(FILE) {
                pg_sys::simple_table_tuple_delete(self.delta, &raw mut (*self.held).tts_tid, std::ptr::null_mut());
                if moved.is_some() {
                    tuple::mark_moved(self.delta, (*self.held).tts_tid);
                }
            } else if self.held_number() > 0 || moved.is_some() {
                self.form(moved, Version::Tombstone);
                self.replace();
            }
        }
    }

    /// Number of the row that is held: negative for a row of the files that is gone.
    unsafe fn held_number(&self) -> i64 {
        // SAFETY: the first column is a bigint that is never NULL.
        unsafe { (*(*self.held).tts_values).value() as i64 }
    }

    /// Makes a row of the delta. Unless it is a first version, it stands for the same row of the files as the one that is held.
    unsafe fn form(&mut self, row: Option<*mut pg_sys::TupleTableSlot>, version: Version) {
        // SAFETY: slots have an entry for each attribute of their relation, and the places are among them.
        unsafe {
            pg_sys::ExecClearTuple(self.slot);
            let attributes = (*(*self.slot).tts_tupleDescriptor).natts as usize;
            let values = std::slice::from_raw_parts_mut((*self.slot).tts_values, attributes);
            let nulls = std::slice::from_raw_parts_mut((*self.slot).tts_isnull, attributes);
            nulls.fill(true);
            let is_row = version != Version::Tombstone;
            let number = sequence::next(self.numbers);
            (values[0], nulls[0]) = (pg_sys::Datum::from(if is_row { number } else { -number }), false);
            if version != Version::First {
                for at in 1..OWN_COLUMNS {
                    (values[at], nulls[at]) = (*(*self.held).tts_values.add(at), *(*self.held).tts_isnull.add(at));
                }
            }
            if let Some(row) = row {
                for (from, to) in &self.places {
                    (values[*to], nulls[*to]) = (*(*row).tts_values.add(*from), *(*row).tts_isnull.add(*from));
                }
            }
            let bytes = pg_sys::heap_compute_data_size(
                (*self.slot).tts_tupleDescriptor,
                values.as_ptr().cast_mut(),
                nulls.as_ptr().cast_mut(),
            );
            self.written.add(Amount { rows: u64::from(is_row), bytes: bytes as u64 });
            pg_sys::ExecStoreVirtualTuple(self.slot);
        }
    }

    /// Puts the row that was made in the place of the one that is held.
    unsafe fn replace(&mut self) {
        // SAFETY: the old version is locked, so nobody else changes it; an index entry is due unless the new one is beside it.
        unsafe {
            let mut entries = pg_sys::TU_UpdateIndexes::TU_None;
            let old = &raw mut (*self.held).tts_tid;
            pg_sys::simple_table_tuple_update(self.delta, old, self.slot, std::ptr::null_mut(), &raw mut entries);
            if entries != pg_sys::TU_UpdateIndexes::TU_None && !*(*self.held).tts_isnull.add(FILE) {
                let mut values = INDEX_COLUMNS.map(|at| *(*self.held).tts_values.add(at));
                index::insert(self.delta, &INDEX_COLUMNS, &mut values, &raw mut (*self.slot).tts_tid);
            }
        }
    }

    /// Locks a row of the files without copying it to the delta. If this returns false, [`Self::hold`] must lock the row.
    pub fn lock_in_file(&self, id: u64) -> bool {
        let RowLocation::File(file, position) = rowid::locate(id) else { return false };
        // SAFETY: the delta is open until `close`.
        unsafe { FileLock::new(self.delta, &file, position, self.shares_locks) }.acquire_to_keep()
    }

    /// Locks the row with this identity for the rest of the transaction, in the version that is there now. Waits for whoever is
    /// changing it.
    ///
    /// # Errors
    /// 40001 where the transaction has one snapshot, and that misses a change, or if the row has moved to the hot tier.
    ///
    /// # Safety
    /// The identity is one that a scan of the statement made, whose executor this is.
    pub unsafe fn hold(&mut self, id: u64, estate: *mut pg_sys::EState) -> Result<Found> {
        let (at, found) = match rowid::locate(id) {
            RowLocation::Delta(at) => (at, Found::Same),
            RowLocation::File(file, position) => {
                // SAFETY: the relation is open.
                let statements = unsafe { Statements::of((*self.delta).rd_id) }?;
                // SAFETY: the delta is open until `close`.
                let lock = unsafe { FileLock::new(self.delta, &file, position, false) };
                let is_locked = lock.acquire();
                // SAFETY: only a ctid, which is a copy, leaves the context. It is deleted so that memory does not grow with each row.
                let claimed = unsafe {
                    PgMemoryContexts::new("coldfront tombstone")
                        .switch_to(|_| statements.claim(self.tombstone(&file, position)))
                };
                if is_locked {
                    lock.release();
                }
                if let Some(at) = claimed? {
                    // SAFETY: this transaction has just inserted it.
                    unsafe { self.fetch(at) };
                    return Ok(Found::Same);
                }
                match statements.find(&file, position)? {
                    Some(at) => (at, Found::Newer),
                    None => return Ok(Found::Gone),
                }
            }
        };
        // SAFETY: the caller's promise.
        unsafe { self.lock(at, found, estate) }
    }

    /// A value of the delta's row type that marks a row of the files as deleted. Unlike an INSERT that omits the user's columns, it
    /// does not present NULL to their domains, which a delta restored from a dump of release 0.2.0 still has.
    fn tombstone(&self, file: &str, position: i64) -> DatumWithOid<'static> {
        let own = [(-sequence::next(self.numbers)).into_datum(), file.into_datum(), position.into_datum()];
        // SAFETY: the delta is open, both arrays have an entry for each of its attributes, and the first ones have these types.
        unsafe {
            let descriptor = (*self.delta).rd_att;
            let mut values: Vec<_> = own.into_iter().flatten().collect();
            values.resize((*descriptor).natts as usize, pg_sys::Datum::null());
            let mut nulls: Vec<_> = (0..values.len()).map(|at| at >= OWN_COLUMNS).collect();
            let tuple = pg_sys::heap_form_tuple(descriptor, values.as_mut_ptr(), nulls.as_mut_ptr());
            DatumWithOid::new(pg_sys::Datum::from((*tuple).t_data), (*descriptor).tdtypeid)
        }
    }

    /// # Safety
    /// A row of the delta that this transaction sees.
    unsafe fn fetch(&mut self, mut at: pg_sys::ItemPointerData) {
        // SAFETY: the caller's promise; the boundary turns an ERROR into an unwinding panic.
        unsafe {
            let fetch = (*(*self.delta).rd_tableam).tuple_fetch_row_version.expect("every table has it");
            let any = &raw mut pg_sys::SnapshotAnyData;
            pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(self.delta, &raw mut at, any, self.held));
            pg_sys::slot_getallattrs(self.held);
        }
    }

    unsafe fn lock(
        &mut self,
        mut at: pg_sys::ItemPointerData,
        found: Found,
        estate: *mut pg_sys::EState,
    ) -> Result<Found> {
        // SAFETY: a place in the delta; the slot is of its kind.
        let (result, traversed) = unsafe {
            let lock = (*(*self.delta).rd_tableam).tuple_lock.expect("every table has it");
            let last =
                if xact::uses_transaction_snapshot() { 0 } else { pg_sys::TUPLE_LOCK_FLAG_FIND_LAST_VERSION as u8 };
            let mut failure = pg_sys::TM_FailureData::default();
            let result = pg_sys::ffi::pg_guard_ffi_boundary(|| {
                lock(
                    self.delta,
                    &raw mut at,
                    (*estate).es_snapshot,
                    self.held,
                    (*estate).es_output_cid,
                    match self.shares_locks {
                        true => pg_sys::LockTupleMode::LockTupleShare,
                        false => pg_sys::LockTupleMode::LockTupleExclusive,
                    },
                    pg_sys::LockWaitPolicy::LockWaitBlock,
                    last,
                    &raw mut failure,
                )
            });
            (result, failure.traversed)
        };
        match result {
            pg_sys::TM_Result::TM_Ok => {
                // SAFETY: the slot has the locked row.
                unsafe { pg_sys::slot_getallattrs(self.held) };
                // SAFETY: as above.
                let is_gone = unsafe { self.held_number() } < 0;
                // SAFETY: the places are among the slot's attributes.
                let has_value = |(_, at): &(usize, usize)| unsafe { !*(*self.held).tts_isnull.add(*at) };
                // The tombstone of a moved row has at least the partition key.
                if is_gone && self.places.iter().any(has_value) {
                    return Err(Error::refused(
                        sqlstate::SERIALIZATION_FAILURE,
                        "tuple to be locked was already moved to another tier due to concurrent update",
                        "Retry the transaction.",
                    ));
                }
                Ok(match (is_gone, traversed) {
                    (true, _) => Found::Gone,
                    (false, true) => Found::Newer,
                    (false, false) => found,
                })
            }
            // This statement has made it: by locking the row, which leaves it as it was, or by changing it.
            pg_sys::TM_Result::TM_Invisible => {
                let place = self.place(at);
                if !session::with(|s| s.txn.is_lock_copy(place)) {
                    return Ok(Found::Gone);
                }
                // SAFETY: as above.
                unsafe { self.fetch(at) };
                Ok(Found::Same)
            }
            pg_sys::TM_Result::TM_SelfModified => Ok(Found::Gone),
            _ if xact::uses_transaction_snapshot() => Err(Error::refused(
                sqlstate::SERIALIZATION_FAILURE,
                "could not serialize access due to concurrent update",
                "Retry the transaction.",
            )),
            _ => Ok(Found::Gone),
        }
    }

    /// Puts the row that is held into a slot of the foreign table.
    ///
    /// # Safety
    /// After [`Self::hold`]; what the slot refers to is valid until the next call.
    pub unsafe fn read(&self, into: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the caller's promise.
        unsafe { crate::delta::read::copy(self.held, into, &self.places) };
    }
}

/// Statements about rows of the files, prepared once for each delta.
struct Statements {
    claim: OwnedPreparedStatement,
    find: OwnedPreparedStatement,
}

thread_local! {
    static STATEMENTS: RefCell<Vec<(pg_sys::Oid, &'static Statements)>> = const { RefCell::new(Vec::new()) };
}

impl Statements {
    fn of(delta: pg_sys::Oid) -> Result<&'static Self> {
        if let Some(known) =
            STATEMENTS.with_borrow(|all| all.iter().find(|(of, _)| *of == delta).map(|(_, found)| *found))
        {
            return Ok(known);
        }
        let (schema, name) = catalog::schema_and_name(delta);
        let table = format!("{}.{}", quote::ident(&schema), quote::ident(&name));
        let claim = format!(
            "INSERT INTO {table} SELECT ($1).* \
             ON CONFLICT (file_row_number, filename) WHERE filename IS NOT NULL DO NOTHING RETURNING ctid"
        );
        let find = format!("SELECT ctid FROM {table} WHERE filename = $1 AND file_row_number = $2");
        let (int8, text) = (pg_sys::INT8OID, pg_sys::TEXTOID);
        // SAFETY: a catalog look-up of a relation that the caller has open.
        let row_type = unsafe { pg_sys::get_rel_type_id(delta) };
        let made = privilege::as_bootstrap_superuser(|| {
            Spi::connect_mut(|client| {
                Ok::<_, pgrx::spi::Error>(Self {
                    claim: client.prepare_mut(claim.as_str(), &[row_type.into()])?.keep(),
                    find: client.prepare_mut(find.as_str(), &[text.into(), int8.into()])?.keep(),
                })
            })
        });
        let made: &'static Self = Box::leak(Box::new(made.map_err(failed)?));
        STATEMENTS.with_borrow_mut(|all| all.push((delta, made)));
        Ok(made)
    }

    /// Adds a row that says that a row of the files is gone; none if there is one about that row already.
    fn claim(&self, tombstone: DatumWithOid<'_>) -> Result<Option<pg_sys::ItemPointerData>> {
        run(&self.claim, &[tombstone])
    }

    /// The row about a row of the files, as everybody sees it now.
    fn find(&self, file: &str, position: i64) -> Result<Option<pg_sys::ItemPointerData>> {
        run(&self.find, &[file.into(), position.into()])
    }
}

fn run(statement: &OwnedPreparedStatement, values: &[DatumWithOid]) -> Result<Option<pg_sys::ItemPointerData>> {
    privilege::as_bootstrap_superuser(|| {
        Spi::connect_mut(|client| {
            let rows = client.update(statement, Some(1), values)?;
            if rows.is_empty() { Ok(None) } else { rows.first().get_one::<pg_sys::ItemPointerData>() }
        })
    })
    .map_err(failed)
}

fn failed(error: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: a row of a delta could not be found: {error}"))
}
