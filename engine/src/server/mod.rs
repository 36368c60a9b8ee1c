//! The server for PostgreSQL backends: the socket, the session threads and the request handlers.
//!
//! It implements the protocol of `coldfront_core::frame` and uses DuckDB through `crate::instance`. It contains no
//! HTTP.

mod cancel;
mod file_jobs;
mod handlers;
mod inbox;
mod input;
pub mod listen;
mod peer;
mod raw;
mod reader;
mod reads;
mod request;
mod restore;
mod row_ids;
mod scopes;
mod session;
mod shared_streams;
mod staged_input;
mod stream;
mod streams;
mod vectors;
mod worker;
mod writes;

pub use input::Input;
pub use request::Request;
pub use session::SessionInputs;
pub use shared_streams::SharedStreams;
