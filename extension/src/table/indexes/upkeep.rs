//! Builds, describes, verifies and removes the indexes of a table on behalf of DDL and SQL functions.

pub mod preparation;
mod room;

use std::{rc::Rc, time::Duration};

use coldfront_core::{
    ident::TableRef,
    index::{
        Definition, Keys, Target,
        requests::{Build, Coverage, FutureFile, Request},
    },
    sqlstate,
};
use pgrx::pg_sys::{self, Oid};

use super::{
    coverage,
    description::{ColdIndex, Indexes},
};
use crate::{
    catalog::{real_tables::is_real_table, table_uuid},
    engine::{client::deadline, indexes, session, table_source},
    error::{Error, OrRaise, Result},
    gucs,
    pg::{catalog, interrupts, locks, privilege, subxact, user_code, xact},
    table::lake::Lake,
};

/// For the requests that concern a whole table.
const ANY_INDEX: Definition = Definition { keys: Keys::Stored(Vec::new()), included: Vec::new(), is_unique: false };

/// How long a report lets built-in functions compute the constants of an index.
const DESCRIPTION_MS: u16 = 1000;

/// Runs work whose failure the statement survives, and returns the message of that failure. A limit does not apply after a
/// write to the lake, which a canceled request could abort.
pub fn attempt<T>(limit: Option<Duration>, work: impl FnOnce() -> Result<T>) -> std::result::Result<T, String> {
    let unless_late = |error: Error| {
        interrupts::serve();
        let late = || Error::value(sqlstate::IO_ERROR, "the engine or the lake did not respond in time");
        if deadline::has_passed() { late() } else { error }
    };
    let limit = limit.filter(|_| session::with(|s| !s.txn.needs_commit()));
    let run = || deadline::within(limit, || work().map_err(unless_late)).or_raise();
    subxact::attempt_write(|| xact::with_snapshot(run)).map_err(|message| message.replacen("coldfront: ", "", 1))
}

/// Returns the real table of an index. The argument can be any OID.
pub fn table_of(index: Oid) -> Option<Oid> {
    catalog::table_of_index(index).filter(|table| is_real_table(*table))
}

/// Indexes files that a commit is about to add.
pub fn expect(table: TableRef, files: Vec<FutureFile>) -> Result<()> {
    session::ensure_connected_within(0)?;
    let (uuid, source, size_mb) = (table_uuid::uuid(&table), table_source::newest(&table)?, gucs::indexes::size_mb());
    let target = Target { table, uuid, source, is_in_write: false, staged: Vec::new(), index: ANY_INDEX, size_mb };
    indexes::request(&Request::Expect { target, files })
}

pub struct IndexedTable {
    lake: Rc<Lake>,
    indexes: Rc<Indexes>,
}

impl IndexedTable {
    /// Locks a real table. Returns `None` if it has been dropped, or is being changed or restored.
    pub fn open(table: Oid) -> Result<Option<Self>> {
        Self::open_with(table, Indexes::of)
    }

    fn open_with(table: Oid, load: impl Fn(&Lake) -> Option<Rc<Indexes>>) -> Result<Option<Self>> {
        locks::relation_to_read(table);
        if !is_real_table(table) {
            return Ok(None);
        }
        let lake = catalog::with_relation(table, pg_sys::NoLock, Lake::of)?;
        // Loading an index folds the constants of its expressions, which runs the owner's functions.
        let describe = |lake: &Lake| privilege::as_restricted_owner(catalog::owner(table), || load(lake));
        Ok(lake.and_then(|lake| Some(Self { indexes: describe(&lake)?, lake })))
    }

    pub fn of_index(index: Oid) -> Result<Option<Self>> {
        table_of(index).map_or(Ok(None), Self::open)
    }

    /// Like [`Self::of_index`] for a report, which runs no code of a user. If that keeps it from loading the index, it
    /// returns the reason.
    pub fn for_report(index: Oid) -> Result<std::result::Result<Option<Self>, String>> {
        let Some(table) = table_of(index) else { return Ok(Ok(None)) };
        // A locked relation is not the fault of the expressions.
        locks::relation_to_read(table);
        locks::relation_to_read(index);
        let open = || user_code::refusing(|| Self::open_with(table, |lake| Indexes::including(lake, index)));
        match subxact::attempt_within(DESCRIPTION_MS, open) {
            Ok(opened) => opened.map(Ok),
            Err(cause) => Ok(Err(cause.replacen("coldfront: ", "", 1))),
        }
    }

    pub fn name(&self) -> &str {
        &self.lake.cold.relation
    }

    pub fn variants(&self, index: Oid) -> impl Iterator<Item = &ColdIndex> {
        self.indexes.all.iter().map(|it| &**it).filter(move |it| it.oid == index)
    }

    /// Only the first variant is needed for lookups and key checks.
    pub fn first_variant(&self, index: Oid) -> Option<&ColdIndex> {
        self.indexes.find(index, 0).map(|it| &**it)
    }

    /// A mere description does not wait for an engine that is down.
    pub fn cover(&self, index: &ColdIndex, build: Build) -> Result<Coverage> {
        if self.lake.is_empty_tier() {
            return Ok(Coverage::default());
        }
        if build == Build::No {
            session::ensure_connected_within(0)?;
        }
        coverage::cover(&self.lake, index, build)
    }

    /// Builds the first variant of each index.
    pub fn build_all(&self, build: Build) -> Result<()> {
        let mut first = self
            .indexes
            .all
            .iter()
            .filter(|it| self.first_variant(it.oid).is_some_and(|first| std::ptr::eq(first, &***it)));
        first.try_for_each(|index| self.cover(index, build).map(drop))
    }

    /// The engine discards what is damaged, and counts it in the coverage.
    pub fn verify(&self, index: &ColdIndex) -> Result<()> {
        let Some(target) = coverage::newest_target(&self.lake, &index.definition)? else { return Ok(()) };
        indexes::request::<u64>(&Request::Verify { target }).map(drop).map_err(|error| error.on_relation(self.name()))
    }

    /// Removes the runs of these indexes, and of those that the table no longer has. Equal indexes share their runs.
    pub fn remove(&self, removed: &[Oid]) -> Result<()> {
        if self.lake.is_empty_tier() {
            return Ok(());
        }
        session::ensure_connected_within(0)?;
        let removed: Vec<_> = removed.iter().flat_map(|index| self.variants(*index)).map(|it| &it.definition).collect();
        let kept =
            self.indexes.all.iter().map(|it| &it.definition).filter(|it| !removed.contains(it)).cloned().collect();
        let target = coverage::newest_target(&self.lake, &ANY_INDEX)?;
        target.map_or(Ok(()), |target| indexes::request(&Request::Retain { target, kept }))
    }
}
