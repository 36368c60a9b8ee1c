//! Inserts, updates and deletes delta rows, following PostgreSQL's rules for concurrent writers.
//!
//! A row in a data file is changed by inserting a delta row that refers to it: either its new version or a tombstone. A
//! unique index lets only one writer do so. Later writers find that delta row and treat it like any heap row.

use std::cell::RefCell;

use coldfront_core::{quote, sqlstate};
use pgrx::{IntoDatum, PgList, PgMemoryContexts, Spi, datum::DatumWithOid, pg_sys, spi::OwnedPreparedStatement};

use super::{FILE, INDEX_COLUMNS, OWN_COLUMNS, POSITION, TIMELINE_SHIFT, bulk, column_map, file_lock::FileLock};
use crate::{
    engine::{
        rowid::{self, RowLocation},
        session,
        transaction::Amount,
    },
    error::{Error, Result},
    pg::{catalog, index, privilege, sequence, xact},
    txn::row_sender::ModifyKind,
};

/// Writes rows of a foreign table to its delta during one statement. [`Writer::close`] releases its resources; after an
/// error, PostgreSQL does.
pub struct Writer {
    pub(super) delta: pg_sys::Relation,
    slot: *mut pg_sys::TupleTableSlot,
    column_map: Vec<(usize, usize)>,
    numbers: pg_sys::Oid,
    /// The locked delta row that is about to be changed.
    held: *mut pg_sys::TupleTableSlot,
    written: Amount,
    /// The number of times that the transaction had drained the delta when the statement began.
    drains_before: usize,
    /// Rows are locked FOR SHARE, not FOR UPDATE.
    pub(super) shares_locks: bool,
}

/// The outcome of locking a row that a statement found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// The row is unchanged.
    Same,
    /// Another transaction has updated the row.
    Newer,
    /// The row was deleted, or this statement has already changed it.
    Gone,
}

/// The kind of row that is written to the delta.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    First,
    Next,
    /// Marks a row in a data file as deleted.
    Tombstone,
}

impl Writer {
    /// # Safety
    /// `foreign_table` is open and `delta` its delta; the current memory context lives as long as the statement.
    pub unsafe fn open(foreign_table: pg_sys::Relation, delta: pg_sys::Oid) -> Self {
        // SAFETY: the foreign table is open, and the delta and the slots remain valid until `close`.
        unsafe {
            let delta = pg_sys::table_open(delta, pg_sys::RowExclusiveLock as i32);
            let owned = PgList::<pg_sys::Oid>::from_pg(pg_sys::getOwnedSequences((*delta).rd_id));
            Self {
                delta,
                slot: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                column_map: column_map((*foreign_table).rd_att, (*delta).rd_att, OWN_COLUMNS),
                numbers: owned.get_oid(0).unwrap_or(pg_sys::InvalidOid),
                held: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                written: Amount::default(),
                drains_before: own_drains((*delta).rd_id),
                shares_locks: false,
            }
        }
    }

    pub fn close(self) {
        // SAFETY: `open` created these objects, and they are released once. The lock is held until the transaction
        // ends.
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
        // SAFETY: `row` is a deformed row of the foreign table, and the delta is open.
        unsafe {
            self.form(Some(row), Version::First);
            pg_sys::simple_table_tuple_insert(self.delta, self.slot);
        }
    }

    /// Adds the delta row for a change of a bulk write, as the given command, and returns its number. Unless the row is
    /// inserted, `id` is the row of a data file that it replaces.
    ///
    /// # Safety
    /// As for [`Self::insert`]. The bulk write has locked `id`.
    pub(super) unsafe fn add_locked(
        &mut self,
        kind: ModifyKind,
        id: u64,
        row: Option<*mut pg_sys::TupleTableSlot>,
        command: u32,
    ) -> u64 {
        let version = match kind {
            ModifyKind::Insert => Version::First,
            ModifyKind::Update => Version::Next,
            ModifyKind::Delete => Version::Tombstone,
        };
        // SAFETY: `form` reads only the internal columns of the held row, and the lock prevents a duplicate key.
        unsafe {
            if version != Version::First {
                pg_sys::ExecClearTuple(self.held);
                *(*self.held).tts_values = timeline_bits().into();
                let place = rowid::resolve(id, |file, at| [(FILE, file.into_datum()), (POSITION, at.into_datum())]);
                for (at, value) in place {
                    *(*self.held).tts_values.add(at) = value.unwrap_or(pg_sys::Datum::null());
                    *(*self.held).tts_isnull.add(at) = false;
                }
            }
            self.written.rows += u64::from(version == Version::Tombstone);
            self.form(row, version);
            let number = (*(*self.slot).tts_values).value() as i64;
            pg_sys::table_tuple_insert(self.delta, self.slot, command, 0, std::ptr::null_mut());
            if version != Version::First {
                let mut values = INDEX_COLUMNS.map(|at| *(*self.held).tts_values.add(at));
                index::insert(self.delta, &INDEX_COLUMNS, &mut values, &raw mut (*self.slot).tts_tid);
            }
            number.unsigned_abs()
        }
    }

    /// Updates the held row with these values.
    ///
    /// # Safety
    /// As for [`Self::insert`], after [`Self::hold`].
    pub unsafe fn update(&mut self, row: *mut pg_sys::TupleTableSlot) {
        // SAFETY: `row` is a deformed row of the foreign table, and `hold` has locked the old version.
        unsafe {
            self.form(Some(row), Version::Next);
            self.replace();
        }
    }

    /// Keeps the held row unchanged. If it comes from a data file, its values in `row` are copied to the delta.
    ///
    /// # Safety
    /// As for [`Self::update`].
    pub unsafe fn keep(&mut self, row: *mut pg_sys::TupleTableSlot) {
        // SAFETY: `row` is a deformed row of the foreign table, and `hold` has filled `self.held`.
        unsafe {
            if self.held_number() < 0 {
                self.update(row);
                let copy = self.row_key((*self.slot).tts_tid);
                session::with(|s| s.txn.add_lock_copy(copy));
            }
        }
    }

    /// Returns a key that identifies a row across all deltas.
    fn row_key(&self, at: pg_sys::ItemPointerData) -> (u32, u64) {
        // SAFETY: the relation is open.
        (unsafe { (*self.delta).rd_id }.to_u32(), rowid::of_delta(at))
    }

    /// Deletes the row that is held.
    ///
    /// # Safety
    /// After [`Self::hold`].
    pub unsafe fn delete(&mut self) {
        // SAFETY: `hold` has locked and deformed `self.held`.
        unsafe {
            self.written.rows += 1;
            if *(*self.held).tts_isnull.add(FILE) {
                pg_sys::simple_table_tuple_delete(self.delta, &raw mut (*self.held).tts_tid, std::ptr::null_mut());
            } else if self.held_number() > 0 {
                self.form(None, Version::Tombstone);
                self.replace();
            }
        }
    }

    /// Returns the number of the held row, which is negative for a tombstone.
    unsafe fn held_number(&self) -> i64 {
        // SAFETY: the first column is a bigint that is never NULL.
        unsafe { (*(*self.held).tts_values).value() as i64 }
    }

    /// Builds a delta row in `self.slot`. Unless it is a first version, it inherits the held row's file and position.
    unsafe fn form(&mut self, row: Option<*mut pg_sys::TupleTableSlot>, version: Version) {
        // SAFETY: slots have an entry for each attribute of their relation, and the column map stays within them.
        unsafe {
            pg_sys::ExecClearTuple(self.slot);
            let attributes = (*(*self.slot).tts_tupleDescriptor).natts as usize;
            let values = std::slice::from_raw_parts_mut((*self.slot).tts_values, attributes);
            let nulls = std::slice::from_raw_parts_mut((*self.slot).tts_isnull, attributes);
            nulls.fill(true);
            let is_row = version != Version::Tombstone;
            let timeline = match version {
                Version::First => timeline_bits(),
                _ => ((*(*self.held).tts_values).value() as i64).abs() >> TIMELINE_SHIFT << TIMELINE_SHIFT,
            };
            let number = timeline | sequence::next(self.numbers);
            (values[0], nulls[0]) = (pg_sys::Datum::from(if is_row { number } else { -number }), false);
            if version != Version::First {
                for at in 1..OWN_COLUMNS {
                    (values[at], nulls[at]) = (*(*self.held).tts_values.add(at), *(*self.held).tts_isnull.add(at));
                }
            }
            if let Some(row) = row {
                for (from, to) in &self.column_map {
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

    /// Replaces the held row with the one in `self.slot`, and adds an index entry unless the update is HOT.
    unsafe fn replace(&mut self) {
        // SAFETY: the old version is locked, so no other transaction can change it.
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

    /// Locks a row in a data file without copying it to the delta. If this returns false, [`Self::hold`] must lock the
    /// row.
    pub fn lock_in_file(&self, id: u64) -> bool {
        let RowLocation::File(file, position) = rowid::locate(id) else { return false };
        // SAFETY: the delta is open until `close`.
        !bulk::is_replaced(id)
            && unsafe { FileLock::new(self.delta, &file, position, self.shares_locks) }.acquire_to_keep()
    }

    /// Locks the latest version of a row until the end of the transaction, waiting for any concurrent writer.
    ///
    /// # Errors
    /// 40001 after a concurrent change at REPEATABLE READ or SERIALIZABLE.
    ///
    /// # Safety
    /// `estate` is the executor state of the statement whose scan produced `id`.
    pub unsafe fn hold(&mut self, id: u64, estate: *mut pg_sys::EState) -> Result<Found> {
        let (at, found) = match rowid::locate(id) {
            RowLocation::Delta(at) => (at, Found::Same),
            RowLocation::File(..) if !bulk::begin_change(id) => return Ok(Found::Gone),
            RowLocation::File(file, position) => {
                // SAFETY: the relation is open.
                let statements = unsafe { Statements::of((*self.delta).rd_id) }?;
                // SAFETY: the delta is open until `close`.
                let lock = unsafe { FileLock::new(self.delta, &file, position, false) };
                let is_locked = lock.acquire();
                // SAFETY: only a ctid, which is a copy, leaves the context. It is deleted so that memory does not grow with each row.
                let inserted = unsafe {
                    PgMemoryContexts::new("coldfront tombstone")
                        .switch_to(|_| statements.insert_tombstone(self.tombstone(&file, position)))
                };
                if is_locked {
                    lock.release();
                }
                if let Some(at) = inserted? {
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
        // SAFETY: `at` is a ctid in the delta, and `estate` belongs to the running statement.
        unsafe { self.lock(at, found, estate) }
    }

    /// Builds a tombstone as a value of the delta's row type. Unlike an INSERT that omits the user's columns, this does
    /// not check NULL against their domains, which a delta restored from a dump of release 0.2.0 still has.
    fn tombstone(&self, file: &str, position: i64) -> DatumWithOid<'static> {
        let own = [
            (-(timeline_bits() | sequence::next(self.numbers))).into_datum(),
            file.into_datum(),
            position.into_datum(),
        ];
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
    /// `at` is the ctid of a delta row that this transaction sees.
    unsafe fn fetch(&mut self, mut at: pg_sys::ItemPointerData) {
        // SAFETY: `at` is a valid ctid in the open delta. The boundary turns an ERROR into an unwinding panic.
        unsafe {
            let fetch = (*(*self.delta).rd_tableam)
                .tuple_fetch_row_version
                .expect("table access methods must provide this callback");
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
        // SAFETY: `at` is a ctid in the delta, and the slot was created for that table.
        let (result, traversed) = unsafe {
            let lock = (*(*self.delta).rd_tableam).tuple_lock.expect("table access methods must provide this callback");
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
                // SAFETY: the held row has just been deformed.
                let is_gone = unsafe { self.held_number() } < 0;
                Ok(match (is_gone, traversed) {
                    (true, _) => Found::Gone,
                    (false, true) => Found::Newer,
                    (false, false) => found,
                })
            }
            // This statement created the version, either by changing the row or as an unchanged copy that locks it.
            pg_sys::TM_Result::TM_Invisible => {
                let row_key = self.row_key(at);
                if !session::with(|s| s.txn.is_lock_copy(row_key)) {
                    return Ok(Found::Gone);
                }
                // SAFETY: this transaction inserted the delta row at `at`.
                unsafe { self.fetch(at) };
                Ok(Found::Same)
            }
            pg_sys::TM_Result::TM_SelfModified => self.refuse_drained().map(|()| Found::Gone),
            _ if xact::uses_transaction_snapshot() => Err(Error::refused(
                sqlstate::SERIALIZATION_FAILURE,
                "could not serialize access due to concurrent update",
                "Retry the transaction.",
            )),
            _ => Ok(Found::Gone),
        }
    }

    /// A row that a drain has moved to the lake looks deleted, but skipping it would lose the statement's change.
    fn refuse_drained(&self) -> Result<()> {
        // SAFETY: the delta is open.
        let delta = unsafe { (*self.delta).rd_id };
        if own_drains(delta) <= self.drains_before {
            return Ok(());
        }
        let (_, name) = catalog::schema_and_name(delta);
        Err(Error::refused(
            "55006",
            format!("coldfront: cannot change or lock a row of {name} that was drained while the statement ran"),
            "Drain the table after the statement has ended or the cursor has been closed.",
        ))
    }

    /// Stores the held row in a slot of the foreign table.
    ///
    /// # Safety
    /// [`Self::hold`] has succeeded. The slot's values are valid only until the next call.
    pub unsafe fn read(&self, into: *mut pg_sys::TupleTableSlot) {
        // SAFETY: `hold` has deformed `self.held`, and the column map was built for these two tables.
        unsafe { crate::delta::read::copy(self.held, into, &self.column_map) };
    }
}

/// Statements that insert and look up tombstones, prepared once for each delta.
struct Statements {
    insert_tombstone: OwnedPreparedStatement,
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
        let insert_tombstone = format!(
            "INSERT INTO {table} SELECT ($1).* \
             ON CONFLICT (file_row_number, filename) WHERE filename IS NOT NULL DO NOTHING RETURNING ctid"
        );
        let find = format!("SELECT ctid FROM {table} WHERE filename = $1 AND file_row_number = $2");
        let (int8, text) = (pg_sys::INT8OID, pg_sys::TEXTOID);
        // SAFETY: a catalog look-up of a relation that the caller has open.
        let row_type = unsafe { pg_sys::get_rel_type_id(delta) };
        let prepared = privilege::as_bootstrap_superuser(|| {
            Spi::connect_mut(|client| {
                Ok::<_, pgrx::spi::Error>(Self {
                    insert_tombstone: client.prepare_mut(insert_tombstone.as_str(), &[row_type.into()])?.keep(),
                    find: client.prepare_mut(find.as_str(), &[text.into(), int8.into()])?.keep(),
                })
            })
        });
        let prepared: &'static Self = Box::leak(Box::new(prepared.map_err(failed)?));
        STATEMENTS.with_borrow_mut(|all| all.push((delta, prepared)));
        Ok(prepared)
    }

    /// Inserts a tombstone and returns its ctid, or `None` if a delta row already refers to the same position.
    fn insert_tombstone(&self, tombstone: DatumWithOid<'_>) -> Result<Option<pg_sys::ItemPointerData>> {
        run(&self.insert_tombstone, &[tombstone])
    }

    /// Returns the ctid of the current delta row that refers to this position.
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
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not look up a delta row: {error}"))
}

fn own_drains(delta: pg_sys::Oid) -> usize {
    session::with(|s| s.txn.drains().iter().filter(|drain| drain.has_moved && drain.relation == delta.to_u32()).count())
}

pub(super) fn timeline_bits() -> i64 {
    // SAFETY: rows are written only outside recovery, when the timeline is constant.
    super::first_row_number(unsafe { pg_sys::GetWALInsertionTimeLine() })
}
