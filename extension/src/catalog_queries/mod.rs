//! Changes what queries on PostgreSQL's catalogs return, and leaves the stored values alone.
//!
//! PostgreSQL's own code relies on those values, which describe only the heap part of a real table. Applications expect
//! them to describe all rows.
//!
//! | Module | Reader | Change |
//! |---|---|---|
//! | [`shown_catalogs`] | An application | `pg_class` and `pg_stats` include the cold rows. |
//! | [`shown_sizes`] | An application | A table that may have cold rows never has the size zero. |
//! | [`current_catalogs`] | The extension's SQL | After DDL, it sees the latest definitions at every isolation level. |
//!
//! The queries of pg_dump are the subject of [`crate::dump`].

pub mod current_catalogs;
pub mod shown_catalogs;
pub mod shown_sizes;
