//! `snowflake.nextval()`, which issues IDs that increase on each server and are unique across servers.
//!
//! From the high bits down, an ID holds the milliseconds since 2023, the node number and a counter.

use pgrx::{IntoDatum, direct_function_call, pg_extern, pg_sys};

use crate::{
    gucs,
    pg::{catalog, sequence},
};

const NODE_BITS: u32 = 10;
const COUNTER_BITS: u32 = 12;
/// 2023-01-01 in milliseconds since PostgreSQL's epoch, 2000-01-01.
const EPOCH_MS: i64 = 725_846_400_000;

#[pg_extern]
fn snowflake_nextval() -> i64 {
    let position = next_position(catalog::relation_oid("coldfront", "snowflake_position").into());
    let node = i64::from(gucs::node().map_or(0, |node| node.number()));
    let (milliseconds, counter) = (position >> COUNTER_BITS, position & ((1 << COUNTER_BITS) - 1));
    (milliseconds << NODE_BITS | node) << COUNTER_BITS | counter
}

/// Returns the milliseconds and the counter as one number. If the clock was set back, the counter advances instead.
fn next_position(sequence: pg_sys::Oid) -> i64 {
    let (class, mode) = (pg_sys::RelationRelationId, pg_sys::ExclusiveLock as i32);
    // SAFETY: any object can be locked, and an abort releases the lock. `setval` gets the arguments that it declares.
    unsafe {
        // Without the lock, `setval` could return the sequence to a value that another session has just received.
        pg_sys::LockDatabaseObject(class, sequence, 0, mode);
        let clock = (pg_sys::GetCurrentTimestamp() / 1000 - EPOCH_MS) << COUNTER_BITS;
        let next = sequence::next(sequence);
        if next < clock {
            direct_function_call::<i64>(pg_sys::setval_oid, &[sequence.into_datum(), clock.into_datum()]);
        }
        pg_sys::UnlockDatabaseObject(class, sequence, 0, mode);
        next.max(clock)
    }
}
