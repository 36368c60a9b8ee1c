//! The gateway's connection to the catalog.

pub mod upstream;

pub mod body {
    pub use axum::body::to_bytes as collect;
}
