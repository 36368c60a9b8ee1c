//! The HTTP layer of the gateway: routes, headers and error bodies. It never contacts a catalog itself.

pub mod error_model;
pub mod headers;
pub mod serve;
pub mod target;
