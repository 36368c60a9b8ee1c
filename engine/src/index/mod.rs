//! Indexes on cold rows in local files (`docs/internals/indexes.md`).
//!
//! All these files are derived and disposable. One that is missing, stale or damaged may cost time, but never changes an
//! answer: a request is served only if every data file that may have its rows is in an intact run.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `seek`, `coverage`, `verify`, `upkeep`, `erase` | the requests, and work that follows commits or the clock |
//! | `abridged` | the whole keys of the abridged rows that a lookup meets |
//! | `fetch`, `bitmap`, `build` | the values of rows; their positions alone; new runs |
//! | `prewarm`, `filters`, `merge`, `reread` | filling the cache of pages; writing bare filters; merging runs, also abridged ones |
//! | `target` | an index in one state of its table |
//! | `store`, `registry`, `jobs` | the disk limit; the runs of each table; background threads |
//! | `source` | the files, rows and keys of a table |
//! | `files` | the format of local files |

mod abridged;
mod base;
mod bitmap;
mod build;
mod coverage;
mod erase;
mod fetch;
mod files;
mod filters;
mod jobs;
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
pub use source::state::{State, Version};
pub use store::{Store, directory_in_cache, discard};
pub use target::Owner;
