//! Implementations of SQL functions. The SQL files declare them and document them for users.

mod archive_now;
mod check;
mod delta;
mod describe;
mod dump;
pub mod endpoint;
mod engine;
mod engine_rows;
mod engine_values;
mod erasure;
mod expressions;
mod first_pass;
mod free_space;
mod gate;
mod handler;
mod heap_part;
mod history;
mod indexes;
mod locks;
mod offload;
mod own_tables;
mod owner_calls;
mod publication;
mod repair;
mod replication;
mod rollups;
mod row_hash;
mod row_tiers;
mod secrets;
mod shown_catalogs;
mod snowflake;
mod statistics;
mod system_columns;
mod table_description;
mod table_size;
mod tables;
mod tier_changes;
mod typed_rows;
mod unused_space;
mod upkeep;
mod vectors;
mod warehouse;
mod warehouse_life;
mod watermark;

/// The version-1 calling convention record, for functions that cannot use `#[pg_extern]`.
static VERSION_1: pgrx::pg_sys::Pg_finfo_record = pgrx::pg_sys::Pg_finfo_record { api_version: 1 };
