//! Lets a job go on after an owner's code has ended its worker.
//!
//! That code can turn its error into a FATAL one, or ignore the cancellation until the worker has to be terminated. Every later
//! worker would meet the same object first, so the work of the other owners would never be done. A worker therefore notes its
//! current object in shared memory. If it ends with such a note, the launcher starts a *replacement*, which records the failure
//! and continues with the next object.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use pgrx::{PGRXSharedMemory, PgAtomic, pg_sys::Oid};

use crate::pg::process;

/// The jobs are numbered from zero.
pub const JOB_COUNT: usize = 9;
/// The failure that a replacement records.
pub const CAUSE: &str = "the worker was terminated during this work; see the server log";

/// For each job, the OID of a database in the upper half and that of an object in the lower half, or zero.
struct Notes([AtomicU64; JOB_COUNT]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Notes {}

// SAFETY: no other shared memory object has this name.
static NOTES: PgAtomic<Notes> = unsafe { PgAtomic::new(c"coldfront restarts") };

thread_local! {
    static OWN_JOB: Cell<usize> = const { Cell::new(0) };
    /// The object at which the previous worker ended.
    static FATAL_OBJECT: Cell<Option<Oid>> = const { Cell::new(None) };
}

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(NOTES = Notes(std::array::from_fn(|_| 0.into())));
}

/// Returns the database and the object.
fn decode(note: u64) -> Option<(Oid, Oid)> {
    (note != 0).then(|| (((note >> 32) as u32).into(), (note as u32).into()))
}

/// Returns the database that needs a replacement, after the worker of a job has ended.
pub(super) fn unfinished_database(job: usize) -> Option<Oid> {
    decode(NOTES.get().0[job].load(SeqCst)).map(|(database, _)| database)
}

/// Takes over the note of the previous worker. A worker does this before anything can fail, so that no note is followed twice.
pub(super) fn inherit(job: usize, database: Oid) {
    let note = decode(NOTES.get().0[job].swap(0, SeqCst));
    OWN_JOB.set(job);
    FATAL_OBJECT.set(note.filter(|(noted, _)| *noted == database).map(|(_, object)| object));
}

/// Returns the object at which the previous worker ended, and the objects that it did not reach. If that object has left the
/// list, the others wait for the next round, so that a round always ends.
pub(super) fn resume(objects: &[Oid]) -> (Option<Oid>, &[Oid]) {
    let Some(fatal) = FATAL_OBJECT.take() else { return (None, objects) };
    match objects.iter().position(|object| *object == fatal) {
        Some(at) => (Some(fatal), &objects[at + 1..]),
        None => (None, &[]),
    }
}

/// Runs work that may call the code of an object's owner.
pub(super) fn during<T>(object: Oid, work: impl FnOnce() -> T) -> T {
    let note = &NOTES.get().0[OWN_JOB.get()];
    let own = u64::from(process::database().to_u32()) << 32 | u64::from(object.to_u32());
    note.store(own, SeqCst);
    let result = work();
    // If this worker has stepped aside, the note may be that of the next one.
    _ = note.compare_exchange(own, 0, SeqCst, SeqCst);
    result
}
