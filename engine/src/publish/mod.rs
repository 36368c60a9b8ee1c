//! The engine's part of the commit protocol for REST catalogs. The decisions are in [`coldfront_core::commit::rules`].

pub mod change;
mod definition;
mod progress;
mod publisher;
mod rebuild;
mod request;
mod send;

pub use progress::progress;
pub use publisher::{drop_abandoned, publish, recover, set_tag, try_properties};
pub use rebuild::condense;
pub use request::{Publication, set_property};
pub use send::{check_postponement, send_deciding, wait};
