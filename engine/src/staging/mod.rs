//! Tracks the files that a transaction writes before it commits, and removes them if it does not.
//!
//! The name of each file is appended to the transaction's journal before the file can exist. After a crash, recovery
//! removes exactly the files in the journal, unless the catalog may have applied the commit. Files whose fate is in
//! doubt are left to the compactor's orphan task.

mod io;
mod recovery;
mod remove;
mod transaction;
mod verdict;

pub use io::upload;
pub use recovery::recover;
pub use transaction::Staging;
