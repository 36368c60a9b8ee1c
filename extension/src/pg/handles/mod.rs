//! Handles for PostgreSQL's relations, row descriptors, slots and snapshots.
//!
//! A function that takes a raw pointer must be unsafe, only to say that "the table is open". A handle states that once,
//! where the pointer arrives from PostgreSQL, and its lifetime keeps it from being used after the object has been closed.
//!
//! | Borrowed handle | Its owner | What it proves |
//! |---|---|---|
//! | [`Rel`] | [`OpenRel`] | The table or index is open. |
//! | [`Descriptor`] | A relation or a slot | The descriptor is valid. |
//! | [`Slot`] | [`OwnedSlot`] | The slot is valid, and has a descriptor. |
//! | [`Tuple`] | A scan or a memory context | The tuple is valid, and has a known row type. |
//! | [`Snapshot`] | [`RegisteredSnapshot`] | The snapshot is registered, active or static. |
//!
//! A borrowed handle has the layout of its pointer and no destructor. It may therefore be used in a callback without
//! `#[pg_guard]`, from which an error leaves by a long jump. Such a callback must not call the methods that can raise one.
//!
//! An owner releases its object when it is dropped, except while an error unwinds the stack. PostgreSQL's state may then
//! be half changed, and a second error would abort the process. The abort of the transaction releases the object instead.
//! For the same reason, an owner belongs in a local variable. In the state of a plan node, it would be dropped after that
//! abort, and would release the object twice. Nor may it leave the subtransaction in which it was made.

mod descriptor;
mod index;
mod relation;
mod slot;
mod snapshot;
mod tuple;

pub use descriptor::{Descriptor, Stored};
pub use relation::{OpenRel, Rel};
pub use slot::{OwnedSlot, Slot, SlotKind};
pub use snapshot::{RegisteredSnapshot, Snapshot, Visibility};
pub use tuple::{Field, Tuple, TupleHeader};
