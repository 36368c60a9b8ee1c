//! The first pass over a large table of which most rows are due. See `docs/internals/first-pass.md`.
//!
//! Deleting those rows one by one would write more WAL than the table has bytes. Instead, the pass copies the due rows to the
//! lake and the others to a new heap, while the table itself stays as it is. Its cutoff is the least value of its type during
//! that time, so no statement sees the copies. One short transaction then gives the table the new files and its real cutoff.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`copy`] | Bringing the copies of some blocks up to date |
//! | [`capture`] | Noting the blocks that other sessions change meanwhile |
//! | [`block_map`] | Where the rows of each block have gone |
//! | [`verification`] | Proving that the copies have exactly the rows of the table |
//! | [`late_snapshot`] | Renewing the snapshot of a statement that has waited for the exchange |
//! | [`new_heap`] | Creating the new heap and its indexes, and describing what its rows depend on |
//! | [`relations`] | Finding and reading the pass's own tables |
//! | [`step_limit`] | Ending a step |

mod block_map;
pub(super) mod capture;
pub mod copy;
pub mod late_snapshot;
pub mod new_heap;
pub mod relations;
mod step_limit;
pub mod verification;
