//! What every client of an Iceberg REST catalog has to know: how names stand in a path, where the catalog wants to be asked,
//! how long a token lasts, what an error says. The engine's gateway and the programs send requests by libraries of their own.

pub mod config;
pub mod error;
pub mod history;
pub(crate) mod oauth;
pub mod percent;
pub mod token;
