//! A transaction's changes to the catalog other than commits, and the catalog as its later statements see it.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::Method;
use bytes::Bytes;
use coldfront_core::ident::TableRef;
use iceberg::spec::TableMetadata;

/// The parts of the catalog that the statement must not look up. `None` and `false` stand for those that do not exist.
#[derive(Default)]
pub struct View {
    pub tables: HashMap<TableRef, Option<Arc<TableMetadata>>>,
    pub namespaces: HashMap<String, bool>,
    pub metadata_files: HashMap<TableRef, String>,
}

/// A request that is sent unchanged when the transaction commits.
pub struct CatalogChange {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
    pub effect: Effect,
}

/// How a [`CatalogChange`] affects later statements of the transaction.
pub enum Effect {
    Namespace { name: String, exists: bool },
    Rename { from: TableRef, to: TableRef },
    None,
}
