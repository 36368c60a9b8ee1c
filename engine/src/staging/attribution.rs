//! Tells which transaction an object belongs to that DuckDB writes.
//!
//! DuckDB's log names the object but not the connection. Writers of one table take turns, so the table's location
//! tells the transaction. Should two transactions claim one location, what is written there meanwhile belongs to
//! neither.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coldfront_lake::io::Upload;

use super::journal::Journal;
use crate::gateway::observe::CommitEvent;
use crate::storage::WriteObserver;

/// The table locations that transactions of one instance write to.
#[derive(Debug, Default)]
pub struct Attribution {
    claims: Mutex<HashMap<String, Vec<Claim>>>,
}

#[derive(Debug)]
struct Claim {
    journal: Arc<Journal>,
    /// The transaction is over, but DuckDB's threads may still begin uploads for it. Yields to any other claim: what they
    /// begin is rubbish in any transaction.
    closing: bool,
}

impl Attribution {
    /// From now on, objects below `location` belong to `journal`.
    pub fn claim(&self, location: &str, journal: &Arc<Journal>) {
        let mut claims = self.lock();
        let holders = claims.entry(directory(location)).or_default();
        if !holders.iter().any(|claim| Arc::ptr_eq(&claim.journal, journal)) {
            if holders.iter().any(|claim| !claim.closing) {
                tracing::warn!(
                    location,
                    "two transactions write one table at a time; staged objects of both are left to the compactor"
                );
            }
            holders.push(Claim { journal: journal.clone(), closing: false });
        }
    }

    /// Hears of every commit that passes the gateway. One to a claimed table by anybody but the holder of the claim means
    /// that what is attributed to the holder may be somebody else's, and committed.
    pub fn committed(&self, event: &CommitEvent) {
        for claim in self.lock().values().flatten().filter(|claim| !claim.closing) {
            claim.journal.shared(|base| match &event.tables {
                Some(tables) => tables.iter().any(|t| t.namespace.join(".") == base.namespace && t.name == base.name),
                None => true,
            });
        }
    }

    /// Lets the claims of `journal` yield to others.
    pub fn close(&self, journal: &Arc<Journal>) {
        for claim in self.lock().values_mut().flatten().filter(|claim| Arc::ptr_eq(&claim.journal, journal)) {
            claim.closing = true;
        }
    }

    /// Ends every claim of the journal with this file.
    pub fn release(&self, file: &Path) {
        self.lock().retain(|_, holders| {
            holders.retain(|claim| claim.journal.path != file);
            !holders.is_empty()
        });
    }

    /// The one transaction that holds the place of `path`, and whether it is over.
    fn owner(&self, path: &str) -> Option<(Arc<Journal>, bool)> {
        let claims = self.lock();
        let holders = || {
            let here = claims.iter().filter(|(location, _)| bare(path).starts_with(location.as_str()));
            here.flat_map(|(_, holders)| holders)
        };
        let mut active = holders().filter(|claim| !claim.closing);
        let claim = match (active.next(), active.next()) {
            (Some(only), None) => Some(only),
            (Some(_), Some(_)) => None,
            (None, _) => holders().last(),
        };
        claim.map(|claim| (claim.journal.clone(), claim.closing))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Vec<Claim>>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteObserver for Attribution {
    fn creating(&self, _: Option<u64>, url: &str) -> coldfront_lake::Result<Option<Box<dyn Upload>>> {
        match self.owner(url) {
            Some((journal, false)) => _ = journal.object(url),
            Some((journal, true)) => _ = journal.opened(url),
            None => {}
        }
        Ok(None)
    }
}

/// True if the object `path` lies at the table location `location`.
pub fn is_below(path: &str, location: &str) -> bool {
    bare(path).starts_with(&directory(location))
}

/// A location as a prefix of the paths below it, in one spelling.
fn directory(location: &str) -> String {
    format!("{}/", bare(location).trim_end_matches('/'))
}

/// DuckDB writes local paths without their scheme.
fn bare(path: &str) -> &str {
    path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path)
}
