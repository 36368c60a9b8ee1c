//! Enforces foreign keys on cold rows, for `sql/72_tier_references.sql`. For each row written to the foreign table of a
//! tiered table, the referenced rows are looked up and locked, as PostgreSQL does for hot rows.

use std::{cell::RefCell, num::NonZeroUsize, rc::Rc};

use coldfront_core::sqlstate;
use pgrx::{
    AnyElement, FromDatum, PgRelation, Spi, datum::DatumWithOid, htup::heap_getattr_raw, is_a, pg_extern, pg_guard,
    pg_sys, spi::OwnedPreparedStatement,
};

use crate::{
    error::{Error, OrRaise, Result},
    pg::{catalog, inval, privilege},
};

/// A foreign key of a foreign table.
struct ForeignKey {
    constraint: String,
    relation: String,
    parent: String,
    /// Attribute number, type and name of each key column.
    columns: Vec<(NonZeroUsize, pg_sys::Oid, String)>,
    find: OwnedPreparedStatement,
}

/// The foreign keys of the most recently written table. The entry is valid until any relation changes.
struct CacheEntry {
    table: pg_sys::Oid,
    changes: u64,
    references: Rc<Vec<ForeignKey>>,
}

thread_local! {
    static CACHE: RefCell<Option<CacheEntry>> = const { RefCell::new(None) };
}

/// Calling convention of the trigger function.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_need_parents() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// AFTER INSERT OR UPDATE … FOR EACH ROW on a foreign table.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_need_parents(info: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: PostgreSQL calls a trigger function with TriggerData, whose tuples live as long as the call.
    unsafe {
        let data = (*info).context.cast::<pg_sys::TriggerData>();
        if data.is_null() || !is_a(data.cast(), pg_sys::NodeTag::T_TriggerData) {
            Error::value(sqlstate::INTERNAL, "coldfront: function was not called by trigger manager").raise();
        }
        let row = if (*data).tg_newtuple.is_null() { (*data).tg_trigtuple } else { (*data).tg_newtuple };
        let table = PgRelation::from_pg((*data).tg_relation);
        for reference in references(&table).map_err(failed).or_raise().iter() {
            reference.check(row, (*(*data).tg_relation).rd_att).or_raise();
        }
    }
    pg_sys::Datum::null()
}

fn references(table: &PgRelation) -> std::result::Result<Rc<Vec<ForeignKey>>, pgrx::spi::Error> {
    let changes = inval::changes();
    let cached = CACHE.with_borrow(|cached| {
        let cached = cached.as_ref().filter(|cached| cached.table == table.oid() && cached.changes == changes)?;
        Some(cached.references.clone())
    });
    if let Some(references) = cached {
        return Ok(references);
    }
    let references = Rc::new(privilege::as_bootstrap_superuser(|| look_up(table))?);
    let cached = CacheEntry { table: table.oid(), changes, references: references.clone() };
    CACHE.set(Some(cached));
    Ok(references)
}

fn look_up(table: &PgRelation) -> std::result::Result<Vec<ForeignKey>, pgrx::spi::Error> {
    let descriptor = table.tuple_desc();
    let find_attribute = |name: &str| {
        let (at, attribute) = descriptor.iter().enumerate().find(|(_, a)| !a.attisdropped && a.name() == name)?;
        Some((NonZeroUsize::new(at + 1)?, attribute.atttypid))
    };
    Spi::connect_mut(|client| {
        let query =
            "SELECT conname, relation, parent, columns, query FROM coldfront._parents_of($1::pg_catalog.regclass)";
        let mut found = Vec::new();
        for row in client.select(query, None, &[table.oid().into()])? {
            let text = |at| Ok::<_, pgrx::spi::Error>(row.get::<String>(at)?.unwrap_or_default());
            let names: Vec<String> = row.get(4)?.unwrap_or_default();
            let attributes: Vec<_> = names.iter().filter_map(|name| find_attribute(name)).collect();
            let types: Vec<pg_sys::PgOid> = attributes.iter().map(|(_, oid)| (*oid).into()).collect();
            found.push((text(1)?, text(2)?, text(3)?, names, attributes, types, text(5)?));
        }
        let prepared = found.into_iter().map(|(constraint, relation, parent, names, attributes, types, query)| {
            let find = client.prepare_mut(query.as_str(), &types)?.keep();
            let columns = attributes.into_iter().zip(names).map(|((at, kind), name)| (at, kind, name)).collect();
            Ok(ForeignKey { constraint, relation, parent, columns, find })
        });
        prepared.collect()
    })
}

impl ForeignKey {
    /// Fails if the referenced row does not exist. A key that contains a NULL is not checked.
    ///
    /// # Safety
    /// `descriptor` describes `row`.
    unsafe fn check(&self, row: pg_sys::HeapTuple, descriptor: pg_sys::TupleDesc) -> Result<()> {
        // SAFETY: the datums are those of columns of these types, and live as long as the row.
        let values: Option<Vec<DatumWithOid>> = unsafe {
            let value = |(at, kind, _): &(NonZeroUsize, pg_sys::Oid, String)| {
                let datum = heap_getattr_raw(row, *at, descriptor)?;
                Some(DatumWithOid::new(AnyElement::from_polymorphic_datum(datum, false, *kind)?, *kind))
            };
            self.columns.iter().map(value).collect()
        };
        let Some(values) = values else { return Ok(()) };
        let exists = privilege::as_bootstrap_superuser(|| {
            Spi::connect_mut(|client| client.update(&self.find, Some(1), &values).map(|rows| !rows.is_empty()))
        });
        if exists.map_err(failed)? {
            return Ok(());
        }
        let names: Vec<_> = self.columns.iter().map(|(_, _, name)| name.as_str()).collect();
        Err(Error::Refused {
            sqlstate: sqlstate::FOREIGN_KEY_VIOLATION,
            message: format!(
                "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
                self.relation, self.constraint
            ),
            detail: Some(format!("Key ({}) is not present in table \"{}\".", names.join(", "), self.parent)),
            hint: None,
        })
    }
}

fn failed(error: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not check foreign key: {error}"))
}

/// Runs a statement as the owner of `relation` and returns the first value of its first row.
#[pg_extern]
fn _as_owner(relation: pg_sys::Oid, statement: &str) -> Option<String> {
    privilege::as_user(catalog::owner(relation), || {
        Spi::connect_mut(|client| {
            let rows = client.update(statement, Some(1), &[])?;
            if rows.is_empty() || rows.columns().is_err() { Ok(None) } else { rows.first().get_one::<String>() }
        })
    })
    .map_err(failed)
    .or_raise()
}
