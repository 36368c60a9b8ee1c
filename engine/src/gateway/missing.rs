//! Tracks namespaces that did not exist when DuckDB looked them up. DuckDB 1.5.5 may cache such a miss forever, so the
//! catalog is attached again before a later statement uses that namespace.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use coldfront_core::ident::NO_NAMESPACE;

/// A suffix for the warehouse name of a repeated ATTACH. DuckDB would keep the old attachment if the name were the
/// same.
const REATTACH_SUFFIX: &str = ".coldfront-again-";

#[derive(Default)]
pub struct MissingNamespaces {
    /// The names in lower case, because DuckDB ignores case.
    names: Mutex<HashSet<String>>,
    attachments: AtomicU64,
}

impl MissingNamespaces {
    pub fn note(&self, namespace: &[String]) {
        let name = namespace.join(".").to_lowercase();
        if name != NO_NAMESPACE {
            self.lock().insert(name);
        }
    }

    /// Returns true if `sql` may name a missing namespace. False positives are possible.
    pub fn are_in(&self, sql: &str) -> bool {
        let missing = self.lock();
        !missing.is_empty() && {
            let sql = sql.to_lowercase();
            missing.iter().any(|name| sql.contains(name.as_str()))
        }
    }

    /// Clears the set for a new attachment, and returns the suffix for its warehouse name.
    pub fn forget(&self) -> String {
        self.lock().clear();
        match self.attachments.load(Ordering::Relaxed) {
            0 => String::new(),
            number => format!("{REATTACH_SUFFIX}{number}"),
        }
    }

    /// Records that the new attachment succeeded.
    pub fn attached(&self) {
        self.attachments.fetch_add(1, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the suffix from the warehouse name in a request.
pub fn of_warehouse(path_and_query: &str) -> String {
    match path_and_query.split_once(REATTACH_SUFFIX) {
        Some((before, after)) => format!("{before}{}", after.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => path_and_query.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_missing_until_it_is_forgotten() {
        let missing = MissingNamespaces::default();
        missing.note(&["Sales".into(), "q 1".into()]);
        missing.note(&[NO_NAMESPACE.into()]);
        assert!(missing.are_in(r#"CREATE SCHEMA ice."sales.Q 1""#));
        assert!(!missing.are_in("SELECT 1 FROM ice.sales.t") && !missing.are_in(NO_NAMESPACE));
        assert_eq!(missing.forget(), "");
        missing.attached();
        assert!(!missing.are_in(r#"CREATE SCHEMA ice."sales.q 1""#));
        let (first, again) = ("/v1/config?warehouse=lake&x=1", missing.forget());
        assert_ne!(again, "");
        assert_eq!(of_warehouse(&first.replace("lake", &format!("lake{again}"))), first);
        assert_eq!(of_warehouse(first), first);
    }
}
