//! Namespaces that the catalog did not have when DuckDB asked. DuckDB (1.5.5) may remember that and never ask again, whoever makes
//! the namespace, so a later statement that names it needs the catalog attached anew.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use coldfront_core::ident::NO_NAMESPACE;

/// Stands behind the name of a warehouse that is attached again. DuckDB keeps an attachment that has the same name.
const AGAIN: &str = ".coldfront-again-";

#[derive(Default)]
pub struct MissingNamespaces {
    /// In lower case, as DuckDB does not tell cases apart.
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

    /// True if `sql` seems to name one. It errs on the side of yes.
    pub fn are_in(&self, sql: &str) -> bool {
        let missing = self.lock();
        !missing.is_empty() && {
            let sql = sql.to_lowercase();
            missing.iter().any(|name| sql.contains(name.as_str()))
        }
    }

    /// Forgets them for a new attachment; returns what its warehouse's name has to end with.
    pub fn forget(&self) -> String {
        self.lock().clear();
        match self.attachments.load(Ordering::Relaxed) {
            0 => String::new(),
            number => format!("{AGAIN}{number}"),
        }
    }

    /// That attachment is there.
    pub fn attached(&self) {
        self.attachments.fetch_add(1, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The request for a warehouse as the catalog knows it.
pub fn of_warehouse(path_and_query: &str) -> String {
    match path_and_query.split_once(AGAIN) {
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
