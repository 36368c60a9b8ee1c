//! The engine's part of the commit protocol for REST catalogs. The decisions are in [`coldfront_core::commit::rules`].

pub mod change;
mod progress;
mod publisher;
mod request;

pub use progress::progress;
pub use publisher::{drop_abandoned, publish, recover, set_tag};
pub use request::{Publication, set_property};
