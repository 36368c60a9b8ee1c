//! CREATE TABLE, before PostgreSQL runs it. The Iceberg table is created afterward, by [`super::lake_changes`].

pub mod like;
pub mod new_tables;
pub mod using_iceberg;
