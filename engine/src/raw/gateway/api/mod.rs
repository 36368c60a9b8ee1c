//! The HTTP layer of the gateway: routes and headers. It never contacts a catalog itself.

pub mod headers;
pub mod serve;
pub mod target;
