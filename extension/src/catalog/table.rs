//! The description of a registered table: its kind and its parts. SQL gets it from `coldfront._table()`.
//!
//! It is derived from the registry and the system caches without locking any part, so it also describes a table that
//! DDL or a restore has built only in part. See docs/internals/architecture.md.

use std::{any::Any, cell::RefCell, collections::BTreeMap, rc::Rc};

use coldfront_core::sqlstate;
use pgrx::pg_sys::Oid;

use super::{
    installation,
    real_tables::{BASE_SCHEMA, is_real_table},
    registry::{self, Entry},
};
use crate::{
    error::{Error, Result},
    pg::{catalog, inval, partition},
};

/// The schemas of the parts that have the name of the foreign table.
pub const PART_SCHEMAS: [&str; 3] = ["coldfront_cold", "coldfront_delta", BASE_SCHEMA];

/// Whether the view of a table can select from this schema.
pub fn has_view_sources(schema: &str) -> bool {
    [BASE_SCHEMA, "coldfront_cold"].contains(&schema)
}

thread_local! {
    /// Each description is valid until any relation changes, because a new relation can be one of its parts.
    static KNOWN: RefCell<BTreeMap<u32, (u64, Table)>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A real table whose rows all belong in the lake.
    Decoupled,
    /// A real table whose heap part is the hot tier. The foreign table has only the cold rows.
    TieredByRows,
    /// The real table is the cold partition.
    TieredByPartitions,
    /// A view of an Iceberg table that another program or server writes.
    ReadOnly,
}

#[derive(Clone)]
pub struct Table {
    entry: Rc<Entry>,
    pub kind: Kind,
    pub foreign_table: Option<Oid>,
    pub real_table: Option<Oid>,
    pub delta: Option<Oid>,
    pub is_on_path_wal: bool,
    derived: Rc<RefCell<Vec<Rc<dyn Any>>>>,
}

impl std::ops::Deref for Table {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl Table {
    /// Describes the table of a registered relation, a hot table, a real table or a foreign table.
    pub fn of(part: Oid) -> Option<Self> {
        let changes = inval::changes();
        let former = match KNOWN.with_borrow(|all| all.get(&part.to_u32()).cloned()) {
            Some((at, known)) if at == changes => return Some(known),
            stale => stale.map(|(_, former)| former),
        };
        let load = || Self::load(part, former.as_ref());
        let table = match catalog::relation_kind(part) {
            b'v' => load(),
            // Any other entry with this name is that of a table that a restore has dropped alone.
            b'p' => load().filter(|table| table.has_hot_table()),
            kind if is_real_table(part) || (kind == b'f' && catalog::is_cold_schema(part)) => {
                // A new pair lasts, so it must not come from stale names.
                former.is_none().then(inval::accept);
                // Neither ALTER SCHEMA nor a restore locks the table, so the registry and the system caches may disagree.
                load().filter(|table| table.real_table.is_some() || table.view() != Oid::INVALID).or_else(|| {
                    inval::accept();
                    registry::invalidate(Oid::INVALID);
                    load()
                })
            }
            _ => None,
        }?;
        KNOWN.with_borrow_mut(|all| all.insert(part.to_u32(), (changes, table.clone())));
        Some(table)
    }

    /// Like [`Self::of`], for a caller that may have no lock, and so may have missed an invalidation.
    pub fn find(part: Oid) -> Option<Self> {
        inval::accept();
        Self::of(part)
    }

    /// Like [`Self::find`], for a relation whose `relkind` is one of these.
    pub fn find_as(part: Oid, relkinds: &[u8]) -> Option<Self> {
        relkinds.contains(&catalog::relation_kind(part)).then(|| Self::find(part))?
    }

    /// A real table and its foreign table stay paired while both exist, because a rename reaches the registry late.
    fn load(part: Oid, former: Option<&Self>) -> Option<Self> {
        let by_name = |relation| match catalog::schema_and_name(relation) {
            (schema, name) if has_view_sources(&schema) => registry::entry(|entry| entry.foreign_name == name),
            (schema, name) => registry::entry(|entry| entry.has_name(&schema, &name)),
        };
        if !is_real_table(part) {
            return Some(Self::describe(by_name(part)?, former.and_then(|former| former.real_table)));
        }
        let paired = former.and_then(|former| by_name(former.foreign_table?));
        let entry = paired.or_else(|| by_name(part)).or_else(|| {
            partition::parent(part).and_then(|parent| by_name(parent).filter(|entry| entry.view() == parent))
        })?;
        Some(Self::describe(entry, Some(part))).filter(|table| table.foreign_table.is_some())
    }

    /// Describes an entry, which need not be in the registry. `known` is its real table, if that still exists.
    pub fn describe(entry: Rc<Entry>, known: Option<Oid>) -> Self {
        let part = |schema| Some(catalog::relation_oid(schema, &entry.foreign_name)).filter(|oid| *oid != 0);
        let [foreign_table, delta, base] = PART_SCHEMAS.map(|schema| part(schema).map(Oid::from));
        let tiered = entry.hot_table.as_ref().map(|_| entry.view()).filter(|oid| catalog::relation_kind(*oid) == b'p');
        let tiers = tiered.into_iter().flat_map(partition::children);
        let real_table = known.into_iter().chain(base).chain([entry.view()]).chain(tiers).find(|t| is_real_table(*t));
        let has_option = |name| foreign_table.and_then(|table| catalog::option(table, name)).is_some();
        let kind = match () {
            _ if entry.hot_table.is_some() => Kind::TieredByPartitions,
            _ if !entry.is_writable => Kind::ReadOnly,
            _ if has_option("cutoff") => Kind::TieredByRows,
            _ => Kind::Decoupled,
        };
        // A real table has a delta on both paths.
        let is_on_path_wal = delta.is_some() && !has_option("write_path");
        Self { entry, kind, foreign_table, real_table, delta, is_on_path_wal, derived: Rc::default() }
    }

    /// Whether this is a writable table that an earlier release has stored as a view. See `sql/legacy/conversion.sql`.
    pub fn awaits_conversion(&self) -> bool {
        self.kind != Kind::ReadOnly && catalog::relation_kind(self.view()) == b'v'
    }

    pub fn require_converted(&self) -> Result<()> {
        if !self.awaits_conversion() {
            return Ok(());
        }
        installation::check_version()?;
        Err(Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: table {} of an earlier release has not been converted yet", self.relation()),
            "Wait for the background worker, or run CALL coldfront.convert_older_tables() when the restore has ended.",
        ))
    }

    /// Like [`Self::require_converted`], but accepts a view over a real table, which PostgreSQL reads and writes by itself.
    pub fn require_real_table(&self) -> Result<()> {
        self.real_table.map_or_else(|| self.require_converted(), |_| Ok(()))
    }

    /// Returns what a higher layer computes from the description, and keeps it for as long as that is valid.
    pub fn derived<T: Any>(&self, compute: impl FnOnce() -> Option<T>) -> Option<Rc<T>> {
        let known = self.derived.borrow().iter().find_map(|value| value.clone().downcast().ok());
        known.or_else(|| compute().map(Rc::new).inspect(|value| self.derived.borrow_mut().push(value.clone())))
    }

    /// Returns the time column and the cutoff of a table that is tiered by rows.
    pub fn row_cutoff(&self) -> Option<(String, String)> {
        catalog::option(self.foreign_table?, "time_column").zip(catalog::option(self.foreign_table?, "cutoff"))
    }

    /// Whether a table is tiered by rows, and no row is below its cutoff (`coldfront._key_min`). The lake then has only the copies
    /// of a first pass. This needs no column, so it also holds while a statement is changing the time column.
    pub fn hides_lake(&self) -> bool {
        const LEAST: [&str; 4] =
            ["-infinity", "-2147483648", "-9223372036854775808", "00000000-0000-0000-0000-000000000000"];
        self.row_cutoff().is_some_and(|(_, cutoff)| LEAST.contains(&cutoff.as_str()))
    }

    /// Whether a table is tiered by rows, and each row is due as soon as it is written. This needs no lock on the table.
    pub fn has_no_hot_period(&self) -> bool {
        self.row_cutoff().is_some_and(|(_, cutoff)| cutoff == "infinity")
    }

    pub fn has_hot_table(&self) -> bool {
        match self.kind {
            Kind::TieredByPartitions => true,
            Kind::Decoupled | Kind::TieredByRows | Kind::ReadOnly => false,
        }
    }

    /// Whether the heap part is a hot tier.
    pub fn keeps_hot_rows(&self) -> bool {
        match self.kind {
            Kind::TieredByRows => true,
            Kind::Decoupled | Kind::TieredByPartitions | Kind::ReadOnly => false,
        }
    }

    /// Whether another program created the Iceberg table, and may therefore have stored `char(n)` with its padding.
    pub fn is_adopted(foreign_table: Oid) -> bool {
        catalog::option(foreign_table, "padded").is_some()
    }

    pub fn is_cold_partition(table: Oid) -> bool {
        is_real_table(table)
            && partition::parent(table).and_then(|_| Self::of(table)).is_some_and(|t| t.has_hot_table())
    }

    pub fn foreign_table_of(part: Oid) -> Option<Oid> {
        Self::of(part)?.foreign_table
    }

    /// Finds a base table even before a restore has loaded the registry.
    pub fn real_table_of(foreign_table: Oid) -> Option<Oid> {
        let base = || catalog::relation_oid(BASE_SCHEMA, &catalog::schema_and_name(foreign_table).1).into();
        let table = Self::of(foreign_table).filter(|table| table.foreign_table == Some(foreign_table));
        table.map_or_else(|| Some(base()).filter(|base| is_real_table(*base)), |table| table.real_table)
    }
}
