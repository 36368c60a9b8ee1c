//! Indexes on cold rows, in local files that the engine derives from the data files. `docs/internals/indexes.md`
//! describes their format, the builds and the limits.
//!
//! An index consists of *runs*, each of which has the sorted entries of some data files. A request concerns one *state*
//! of a table, which is a set of data files with their deletes. An index *covers* a file if one of its runs can answer
//! for it.
//!
//! # Invariants
//!
//! * **A missing, stale or damaged file may cost time, but never changes an answer.** The files are in neither the lake
//!   nor the WAL, so each standby builds its own, and the engine may evict any of them. If an uncovered data file may
//!   have rows for a request, the reply says so, and the backend scans.
//! * **A run describes data files, not a snapshot.** It includes deleted rows, and a lookup applies the deletes of its
//!   own state. One run therefore serves every snapshot, and a DELETE changes no index. A row whose key could not be
//!   computed is missing, so its file is covered only in the states in which that row is deleted.
//! * **An identity includes whatever the entries depend on.** A data file is known by its path, size and number of
//!   rows, and an index by the fields and encodings of its columns, not by their names. After a change, the former runs
//!   are not found, so nothing has to invalidate them.
//! * **A lookup takes each data file from exactly one run**, or it would return rows twice. It orders rows by key, file
//!   and position. None of those depends on the runs, so a resume point survives a merge.
//! * **A run exists whole or not at all.** Its last segment lists the others and is renamed last, so a crash cannot
//!   leave a part that passes for the whole.
//! * **No block is parsed before its checksum is verified.** That checksum includes the file's name and the offset, so
//!   intact bytes in the wrong place fail too. The run is then removed, and the request continues without it.
//! * **A lookup returns what a scan would.** This code reads Parquet without DuckDB, so it declines whatever DuckDB
//!   might read differently. It fails only if a scan would fail too ([`base::Error::tolerate`]).
//!
//! # Where to look
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `seek`, `coverage`, `verify`, `upkeep`, `erase` | the requests, and work that follows commits or the clock |
//! | `abridged` | the whole keys of the abridged rows that a lookup meets |
//! | `chains`, `matches` | the rows that a column of a found row names; the exact rows of a count |
//! | `fetch`, `bitmap`, `build` | the values of rows; their positions alone; new runs |
//! | `prewarm`, `filters`, `merge`, `reread` | filling the cache of pages; writing bare filters; merging runs, also abridged ones |
//! | `target` | an index in one state of its table |
//! | `store`, `registry`, `jobs` | the disk limit; the runs of each table; background threads |
//! | `source` | the files, rows and keys of a table, and the values that scans defer |
//! | `files` | the format of local files |

mod abridged;
mod base;
mod bitmap;
mod build;
mod chains;
mod coverage;
mod erase;
mod fetch;
mod files;
mod filters;
mod jobs;
mod matches;
mod merge;
mod prewarm;
mod registry;
mod reread;
mod seek;
mod source;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod upkeep;
mod verify;

pub use seek::Lookup;
pub use source::deferred::DeferredReader;
pub use source::state::{State, Version};
pub use store::{Store, directory_in_cache, discard};
pub use target::Owner;
