//! ALTER DOMAIN and ALTER TYPE for types that cold tables use. PostgreSQL considers only tables that it stores itself.

pub mod enum_labels;

use std::ptr::null_mut;

use coldfront_core::{quote, sqlstate};
use pgrx::{Spi, pg_guard, pg_sys, spi};

use crate::{
    catalog::{
        registry,
        table::Table,
        table_changes::{self, Change},
    },
    delta::stale_snapshot,
    error::{Error, OrRaise},
    pg::{
        catalog,
        gate::{self, Unprivileged},
        interrupts, locks, node, privilege, syscache,
        tree::{List, Tree},
        xact,
    },
    txn::joint,
};

/// Number of values fetched at a time during validation.
const FETCH_ROWS: i64 = 1_000;

const COLUMNS_OF_TYPE: &str = include_str!("../../../sql/query/column_of_type.sql");

/// A column of a cold table that holds values of a type.
pub(super) struct Column {
    pub entry: Table,
    pub name: String,
    pub is_nested: bool,
}

/// The OID and the serialized expression of a domain's constraint; NOT NULL has no expression.
type Constraint = (pg_sys::Oid, Option<String>);

/// A domain that is being altered, with the constraints that were valid before.
pub struct AlteredDomain {
    domain: pg_sys::Oid,
    before: Vec<Constraint>,
}

/// Refuses to add, drop or change an attribute of a composite type that cold tables use, because their structs would
/// no longer match it. `relation` is any relation whose columns are being changed.
#[pg_guard]
pub extern "C-unwind" fn column_changed(relation: pg_sys::Oid) {
    if !xact::can_use_engine()
        || catalog::relation_kind(relation) != pg_sys::RELKIND_COMPOSITE_TYPE
        || !registry::exists()
        // The columns of a type that is being dropped go with it.
        || table_changes::of(relation).contains(&Change::Dropped)
    {
        return;
    }
    let composite = syscache::class(relation).map_or(pg_sys::InvalidOid, |class| class.reltype);
    locks::type_xact(composite, true);
    if let Some(Column { entry, name, .. }) = xact::with_snapshot(|| columns_of(composite)).first() {
        let (changed, table) = (catalog::qualified_name(relation), entry.relation());
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot change the attributes of type {changed}, because column {table}.{name} stores it in Iceberg"),
            "Add a column of a new type, copy the values with UPDATE, and drop the old column.",
        )
        .raise();
    }
}

impl AlteredDomain {
    pub fn new(statement: Tree<pg_sys::AlterDomainStmt>) -> Option<Self> {
        let domain = registry::exists().then(|| named_type(statement.type_name()))?;
        Some(Self { domain, before: constraints_of(domain) })
    }

    /// Checks cold rows against the constraints that the statement has added or validated.
    pub fn validate(&self) {
        for (_, check) in constraints_of(self.domain).iter().filter(|now| !self.before.contains(now)) {
            for column in columns_of(self.domain) {
                column.validate(check.as_deref());
            }
        }
    }
}

impl Column {
    fn validate(&self, check: Option<&str>) {
        let what = format!("column \"{}\" of table {}", self.name, self.entry.relation());
        if self.is_nested {
            let message = format!("cannot alter the domain because {what} uses it in an array or a composite type");
            Error::value(sqlstate::FEATURE_NOT_SUPPORTED, message).raise();
        }
        // The table is locked first, as writers do, and keeps the cutoff in place.
        locks::relation_in(self.entry.view(), pg_sys::AccessShareLock);
        locks::relation_in(self.entry.cold(), pg_sys::ShareLock);
        stale_snapshot::refuse_stale_snapshot(self.entry.cold()).or_raise();
        // During a first pass, the heap has all rows, and the lake has copies that may have been deleted since.
        let condition = "SELECT CASE WHEN coldfront._hides_lake($1::pg_catalog.regclass) THEN 'false' \
                         ELSE coldfront._is_cold_row($1::pg_catalog.regclass) END";
        let is_cold = select(condition, self.entry.view(), |row| row.get::<String>(1));
        let (name, table) = (quote::ident(&self.name), quote::ident(&self.entry.foreign_name));
        let query = format!("SELECT {name} FROM coldfront_cold.{table} WHERE {}", is_cold.concat());
        match (all_pass(self.entry.cold(), &query, check), check) {
            (true, _) => {}
            (false, None) => Error::value("23502", format!("{what} contains null values")).raise(),
            (false, Some(_)) => {
                Error::value("23514", format!("{what} contains values that violate the new constraint")).raise()
            }
        }
    }
}

/// Whether all values of a one-column query satisfy a constraint. The owner of a domain needs no privileges on the tables that use
/// it, so the query is opened as their owner; the constraint is evaluated as the current user.
fn all_pass(table: pg_sys::Oid, query: &str, check: Option<&str>) -> bool {
    // SAFETY: `check` comes from pg_constraint.conbin and reads the domain value of the context. Each batch is freed only after
    // its values were checked, and is held by its own pointer because the constraint may use SPI too.
    Spi::connect(|_| unsafe {
        let estate = pg_sys::CreateExecutorState();
        let context = pg_sys::MakePerTupleExprContext(estate);
        let parse = |text| pg_sys::stringToNode(node::c_string(text)).cast();
        let check = check.map(|text| Unprivileged::require().prepare(parse(text), estate));
        let open = |plan| pg_sys::SPI_cursor_open(null_mut(), plan, null_mut(), null_mut(), false);
        let cursor = privilege::as_bootstrap_superuser(|| gate::with_plan(&[table], query, &[], open));
        // The constraint could otherwise close the cursor, whose name it finds in pg_cursors.
        pg_sys::PinPortal(cursor);
        let passes = loop {
            pg_sys::SPI_cursor_fetch(cursor, true, FETCH_ROWS);
            let (batch, rows) = (pg_sys::SPI_tuptable, pg_sys::SPI_processed as usize);
            let passes = (0..rows).all(|row| {
                interrupts::serve();
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
                let is_null = &raw mut (*context).domainValue_isNull;
                (*context).domainValue_datum =
                    pg_sys::SPI_getbinval(*(*batch).vals.add(row), (*batch).tupdesc, 1, is_null);
                check.map_or(!*is_null, |check| pg_sys::ExecCheck(check, context))
            });
            pg_sys::SPI_freetuptable(batch);
            if !passes || rows == 0 {
                break passes;
            }
        };
        pg_sys::UnpinPortal(cursor);
        pg_sys::SPI_cursor_close(cursor);
        pg_sys::FreeExecutorState(estate);
        passes
    })
}

pub(super) fn named_type(names: List<pg_sys::String>) -> pg_sys::Oid {
    // SAFETY: the list holds String nodes; PostgreSQL raises an error for an unknown type.
    unsafe { pg_sys::typenameTypeId(null_mut(), pg_sys::makeTypeNameFromNameList(names.as_ptr())) }
}

fn constraints_of(domain: pg_sys::Oid) -> Vec<Constraint> {
    select(include_str!("../../../sql/query/domain_constraints.sql"), domain, |row| {
        Ok(row.get(1)?.zip(Some(row.get(2)?)))
    })
}

fn columns_of(type_oid: pg_sys::Oid) -> Vec<Column> {
    let found = select(COLUMNS_OF_TYPE, type_oid, |row| Ok(row.get(1)?.zip(row.get(2)?).zip(row.get(3)?)));
    let column = |((table, name), is_nested)| Some(Column { entry: Table::find_as(table, b"vfp")?, name, is_nested });
    found.into_iter().filter_map(column).collect()
}

/// Returns the cold columns that hold a type. Fails with 40001 if the transaction's snapshot misses some.
pub(super) fn current_columns_of(type_oid: pg_sys::Oid) -> Vec<Column> {
    if xact::uses_transaction_snapshot() {
        let columns = COLUMNS_OF_TYPE.replace("$1", &format!("{}::pg_catalog.oid", type_oid.to_u32()));
        let query = format!("SELECT ARRAY(SELECT c FROM ({columns}\n) AS c)::pg_catalog.text");
        let is_current =
            || xact::latest_value(&query).into_iter().eq(select(&query, type_oid, |row| row.get::<String>(1)));
        xact::see_last_command();
        if !privilege::as_bootstrap_superuser(is_current) {
            joint::serialization_failure("The tables that use the type have changed.").raise();
        }
    }
    columns_of(type_oid)
}

/// The rows of a catalog query about one object, including what the current statement has changed.
fn select<T>(
    query: &str,
    object: pg_sys::Oid,
    read: impl Fn(&spi::SpiHeapTupleData) -> spi::Result<Option<T>>,
) -> Vec<T> {
    xact::see_last_command();
    let run = || -> spi::Result<Vec<T>> {
        Spi::connect(|client| {
            client.select(query, None, &[object.into()])?.filter_map(|row| read(&row).transpose()).collect()
        })
    };
    privilege::as_bootstrap_superuser(run)
        .map_err(|e| Error::value(sqlstate::INTERNAL, format!("coldfront: could not look up the uses of a type: {e}")))
        .or_raise()
}
