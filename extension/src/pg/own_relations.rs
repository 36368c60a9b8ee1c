//! Finds the extension's own relations, which statements look up often.

use super::{catalog::relation_oid, inval::Cache};

/// Like [`relation_oid`], but cached.
pub fn oid(schema: &'static str, name: &'static str) -> u32 {
    thread_local! {
        static KNOWN: Cache<[&'static str; 2], u32> = const { Cache::new() };
    }
    KNOWN
        .with(|known| known.get([name, schema], || Some(relation_oid(schema, name)).filter(|oid| *oid != 0)))
        .unwrap_or(0)
}
