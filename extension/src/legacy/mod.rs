//! What earlier releases left in a database. The SQL that converts it is in `sql/legacy/`.

pub mod older_sql;
pub mod older_views;
