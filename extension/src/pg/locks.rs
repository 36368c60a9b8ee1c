//! Locks: advisory ones of the whole cluster (the write lock of a cold table on one node, and those of programs), and one
//! relation's.

use pgrx::{IntoDatum, pg_sys};

/// An advisory lock without a database, because the databases of a cluster may share a lake.
fn tag(key: i64) -> pg_sys::LOCKTAG {
    pg_sys::LOCKTAG {
        locktag_field1: 0,
        locktag_field2: (key >> 32) as u32,
        locktag_field3: key as u32,
        // What `lockfuncs.c` stores for locks with one 64-bit key.
        locktag_field4: 1,
        locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
        locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
    }
}

/// Takes the lock with `key` for the rest of the transaction, also where a savepoint is rolled back to: the engine keeps the
/// state of a table that it has read to change it. Waits, and the wait can be interrupted.
pub fn advisory_xact(key: i64) {
    of_transaction(key, pg_sys::ExclusiveLock);
}

/// Takes the lock of a table's rows in the same way, alone or together with others that share it.
pub fn rows_xact(table_ref: &str, alone: bool) {
    of_transaction(key("coldfront_rows:", table_ref), if alone { pg_sys::ExclusiveLock } else { pg_sys::ShareLock });
}

fn of_transaction(key: i64, mode: u32) {
    /// Puts the owner back on every way out, an ERROR among them.
    struct Restore(pg_sys::ResourceOwner);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: a plain write of process-local state; the owner is that of the statement, which goes on.
            unsafe { pg_sys::CurrentResourceOwner = self.0 };
        }
    }
    // SAFETY: a complete lock tag; the lock belongs to the transaction and goes with it.
    unsafe {
        let _restore = Restore(pg_sys::CurrentResourceOwner);
        pg_sys::CurrentResourceOwner = pg_sys::TopTransactionResourceOwner;
        pg_sys::LockAcquire(&tag(key), mode as i32, false, false);
    }
}

/// The same without waiting; false if somebody has it.
pub fn try_advisory_xact(key: i64) -> bool {
    // SAFETY: a complete lock tag; the lock goes with the transaction.
    let taken = unsafe { pg_sys::LockAcquire(&tag(key), pg_sys::ExclusiveLock as i32, false, true) };
    taken != pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL
}

/// The same, shared with others that take it so.
pub fn advisory_xact_shared(key: i64) {
    // SAFETY: as above.
    unsafe { pg_sys::LockAcquire(&tag(key), pg_sys::ShareLock as i32, false, false) };
}

/// Takes the lock with `key` until the session ends or gives it up; false if somebody has it.
pub fn try_session(key: i64) -> bool {
    // SAFETY: a complete lock tag; PostgreSQL releases session locks when the backend exits.
    let taken = unsafe { pg_sys::LockAcquire(&tag(key), pg_sys::ExclusiveLock as i32, true, true) };
    taken != pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL
}

/// Gives up what [`try_session`] took.
pub fn release_session(key: i64) -> bool {
    // SAFETY: a complete lock tag; of a lock that is not held PostgreSQL warns and returns false.
    unsafe { pg_sys::LockRelease(&tag(key), pg_sys::ExclusiveLock as i32, true) }
}

/// Keeps everybody out of a relation for the rest of the transaction, and of nothing below it. Waits as above.
pub fn relation_xact(relation: pg_sys::Oid) {
    // SAFETY: takes any identifier; who uses the relation next looks it up again.
    unsafe { pg_sys::LockRelationOid(relation, pg_sys::AccessExclusiveLock as i32) };
}

/// Keeps those who change a relation's definition away for the rest of the transaction, as any reader does. Waits as above.
pub fn relation_to_read(relation: pg_sys::Oid) {
    // SAFETY: as above.
    unsafe { pg_sys::LockRelationOid(relation, pg_sys::AccessShareLock as i32) };
}

/// Key of a table's lock: `hashtextextended('coldfront_iceberg:' || ref, 0)`; `pg_locks` shows its halves.
pub fn key_of(table_ref: &str) -> i64 {
    key("coldfront_iceberg:", table_ref)
}

fn key(kind: &str, table_ref: &str) -> i64 {
    let text = format!("{kind}{table_ref}");
    // SAFETY: the function takes text and int8 under a collation and returns int8.
    unsafe {
        let datum = pg_sys::OidFunctionCall2Coll(
            pg_sys::Oid::from(pg_sys::F_HASHTEXTEXTENDED),
            pg_sys::C_COLLATION_OID,
            text.into_datum().unwrap_or(pg_sys::Datum::null()),
            0i64.into_datum().unwrap_or(pg_sys::Datum::null()),
        );
        datum.value() as i64
    }
}
