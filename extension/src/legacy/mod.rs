//! The functions in C that `coldfront.convert_older_tables()` needs. The rest of it is in `sql/legacy/`.
//!
//! No other module may call this one. They know only that a table can [await its conversion](crate::catalog::table::Table::awaits_conversion).

mod foreign_keys;
mod undrained_rows;
