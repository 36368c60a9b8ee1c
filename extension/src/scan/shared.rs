//! The state that the scans of one executor share: the engine's read scope and the version of each table.
//!
//! All scans of a statement read the same version of a table. At REPEATABLE READ and SERIALIZABLE, so do all scans of a
//! transaction.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use crate::{
    engine::{
        session::{self, Session},
        version::Version,
    },
    error::Result,
    pg::{tree::Tree, xact},
};

/// The read state of one statement. The executor of a fallback plan shares it with the executor that started it.
#[derive(Default)]
struct Shared {
    /// Numbers of the engine's read scopes. The last one is in use; earlier ones failed, but may still hold parked streams.
    scopes: Vec<u64>,
    versions: Vec<(TableRef, Version)>,
    /// The statement has a scan whose failure makes the others continue in a new scope.
    may_renew: bool,
    /// The snapshots to which [`Version::Head`] referred, recorded if a new scope may need them.
    heads: Vec<(TableRef, Version)>,
}

type Handle = Rc<RefCell<Shared>>;

thread_local! {
    /// One handle for each scan, by the address of the executor's state.
    static SHARED: RefCell<HashMap<usize, Vec<Handle>>> = RefCell::new(HashMap::new());
    /// The state that the executor which is starting now inherits.
    static INHERITED: RefCell<Option<Handle>> = const { RefCell::new(None) };
}

fn handle(estate: usize) -> Option<Handle> {
    SHARED.with_borrow(|map| map.get(&estate)?.first().cloned())
}

fn with<T>(estate: usize, action: impl FnOnce(&mut Shared) -> T) -> T {
    action(&mut handle(estate).expect("a scan joins before it reads").borrow_mut())
}

/// Adds a scan to those of an executor.
pub fn join(estate: usize) {
    let shared = handle(estate).or_else(|| INHERITED.with_borrow(Clone::clone)).unwrap_or_default();
    SHARED.with_borrow_mut(|map| map.entry(estate).or_default().push(shared));
}

/// Removes a scan. The last one of a statement releases the read scopes.
pub fn leave(estate: usize) {
    let left = SHARED.with_borrow_mut(|map| {
        let scans = map.get_mut(&estate)?;
        if scans.len() > 1 { scans.pop() } else { map.remove(&estate)?.pop() }
    });
    if let Some(shared) = left.and_then(Rc::into_inner) {
        session::try_with(|s| shared.into_inner().scopes.into_iter().for_each(|scope| s.release_snapshot(scope)));
    }
}

/// Keeps the state of a group of scans alive, for a node that has no stream of its own.
pub struct Member(pub usize);

impl Member {
    pub fn of(group: usize) -> Self {
        join(group);
        Self(group)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        leave(self.0);
    }
}

/// Starts an executor whose scans read the same table states as those of `estate`.
pub fn nest<T>(estate: usize, start: impl FnOnce() -> T) -> T {
    struct Restore(Option<Handle>);
    impl Drop for Restore {
        fn drop(&mut self) {
            INHERITED.set(self.0.take());
        }
    }
    let _restore = Restore(INHERITED.replace(handle(estate)));
    start()
}

/// The number of the read scope that the executor's scans use now.
pub fn scope(estate: usize) -> u64 {
    with(estate, |shared| {
        if shared.scopes.is_empty() {
            shared.scopes.push(session::with(Session::new_snapshot));
        }
        shared.scopes[shared.scopes.len() - 1]
    })
}

/// Whether the statement has one scan.
fn is_only_scan(estate: usize) -> bool {
    SHARED.with_borrow(|map| map.get(&estate).is_some_and(|scans| Rc::strong_count(&scans[0]) == 1))
}

/// Whether the statement changes nothing and the executor is not that of an EvalPlanQual recheck.
pub fn only_reads(estate: Tree<pg_sys::EState>) -> bool {
    !estate.is_rechecking()
        && estate
            .statement()
            .is_some_and(|plan| plan.command_type() == pg_sys::CmdType::CMD_SELECT && !plan.has_modifying_cte())
}

/// Announces that a scan of this executor may call [`renew`].
pub fn allow_renewal(estate: usize) {
    with(estate, |shared| shared.may_renew = true);
}

/// Continues in a new read scope, because an error has aborted the engine's transaction. Tables that other scans have read
/// keep their state.
pub fn renew(estate: usize) {
    with(estate, |shared| {
        shared.scopes.push(session::with(Session::new_snapshot));
        let pin = |(table, version): (TableRef, Version)| match version {
            Version::Head => among(&shared.heads, &table).map(|head| (table, head)),
            older => Some((table, older)),
        };
        shared.versions = std::mem::take(&mut shared.versions).into_iter().filter_map(pin).collect();
    });
}

fn among(versions: &[(TableRef, Version)], table: &TableRef) -> Option<Version> {
    versions.iter().find(|(known, _)| known == table).map(|(_, version)| *version)
}

/// Returns the version in which a table was read before. If there is none, the caller reads the table and then calls
/// [`choose`].
pub fn chosen(estate: usize, table: &TableRef) -> Result<Option<Version>> {
    if xact::uses_transaction_snapshot() {
        return Ok(session::with(|s| among(s.txn.versions(), table)));
    }
    let (version, may_renew) = with(estate, |shared| (among(&shared.versions, table), shared.may_renew));
    if version.is_none() && may_renew && !is_only_scan(estate) {
        session::ensure_connected()?;
        let head = Version::of_snapshot(session::with(|s| s.seen_stats(table))?.snapshot);
        with(estate, |shared| shared.heads.insert(0, (table.clone(), head)));
    }
    Ok(version)
}

/// Records the version in which a table is read.
pub fn choose(estate: usize, table: &TableRef, version: Version) {
    let choice = (table.clone(), version);
    if xact::uses_transaction_snapshot() {
        session::with(|s| s.txn.pin_version(choice));
    } else {
        with(estate, |shared| shared.versions.push(choice));
    }
}
