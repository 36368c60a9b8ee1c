//! Tracks the objects that a write transaction stages in the object store, and removes them if it does not commit.
//!
//! DuckDB logs every object it writes to before the object can exist. Each name is appended at once to a journal file
//! of the transaction that holds the table. After a failed, cancelled, rolled back or killed transaction exactly the
//! objects in its journal are removed; after a successful one the journal is forgotten. An object that cannot be
//! attributed to one transaction beyond doubt is never removed here: orphan reaping is the compactor's work.

mod attribution;
mod journal;
mod recovery;
mod remove;
mod target;
mod transaction;
mod verdict;

pub use attribution::Attribution;
pub use journal::JournalDir;
pub use recovery::recover;
pub use transaction::{CommitError, WriteStaging};
