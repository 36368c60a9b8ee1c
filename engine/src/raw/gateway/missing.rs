//! Tracks namespaces that did not exist when DuckDB looked them up. DuckDB 1.5.5 may cache such a miss forever, so the
//! catalog is attached again before a later statement uses that namespace.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub struct MissingNamespaces {
    /// The names in lower case, because DuckDB ignores case.
    names: Mutex<HashSet<String>>,
    attachments: AtomicU64,
}

impl MissingNamespaces {
    pub fn note(&self, namespace: &[String]) {
        self.lock().insert(namespace.join(".").to_lowercase());
    }

    /// Returns true if `sql` may name a missing namespace. False positives are possible.
    pub fn are_in(&self, sql: &str) -> bool {
        let missing = self.lock();
        !missing.is_empty() && {
            let sql = sql.to_lowercase();
            missing.iter().any(|name| sql.contains(name.as_str()))
        }
    }

    /// Clears the set for a new attachment, and returns a warehouse name for it. DuckDB would keep the old attachment
    /// if the name were the same.
    pub fn forget(&self) -> String {
        self.lock().clear();
        format!("lake-{}", self.attachments.load(Ordering::Relaxed))
    }

    /// Records that the new attachment succeeded.
    pub fn attached(&self) {
        self.attachments.fetch_add(1, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_missing_until_it_is_forgotten() {
        let missing = MissingNamespaces::default();
        missing.note(&["Sales".into(), "q 1".into()]);
        assert!(missing.are_in(r#"CREATE SCHEMA ice."sales.Q 1""#));
        assert!(!missing.are_in("SELECT 1 FROM ice.sales.t"));
        let first = missing.forget();
        missing.attached();
        assert!(!missing.are_in(r#"CREATE SCHEMA ice."sales.q 1""#));
        assert_ne!(missing.forget(), first);
    }
}
