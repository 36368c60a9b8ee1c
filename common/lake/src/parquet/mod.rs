//! Writes Parquet data files, and adapts their rows to the current schema of a table.

pub mod adapt;
pub mod data_file;
mod dictionary;
pub mod recode;
mod row_group;
pub mod writer;
