//! Foreign keys of cold rows, for `sql/72_tier_references.sql`: each row that is written to the foreign table of a tiered relation
//! needs its parents, which are looked for and locked as PostgreSQL does it for hot rows.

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
struct Reference {
    constraint: String,
    relation: String,
    parent: String,
    /// Places, types and names of the columns.
    columns: Vec<(NonZeroUsize, pg_sys::Oid, String)>,
    find: OwnedPreparedStatement,
}

/// Those of the table that was written to last, good as long as no relation changes.
struct Known {
    table: pg_sys::Oid,
    changes: u64,
    references: Rc<Vec<Reference>>,
}

thread_local! {
    static KNOWN: RefCell<Option<Known>> = const { RefCell::new(None) };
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
            Error::value(sqlstate::INTERNAL, "coldfront: this function is for triggers").raise();
        }
        let row = if (*data).tg_newtuple.is_null() { (*data).tg_trigtuple } else { (*data).tg_newtuple };
        let table = PgRelation::from_pg((*data).tg_relation);
        for reference in references(&table).map_err(failed).or_raise().iter() {
            reference.check(row, (*(*data).tg_relation).rd_att).or_raise();
        }
    }
    pg_sys::Datum::null()
}

fn references(table: &PgRelation) -> std::result::Result<Rc<Vec<Reference>>, pgrx::spi::Error> {
    let changes = inval::changes();
    let known = KNOWN.with_borrow(|known| {
        let known = known.as_ref().filter(|known| known.table == table.oid() && known.changes == changes)?;
        Some(known.references.clone())
    });
    if let Some(references) = known {
        return Ok(references);
    }
    let references = Rc::new(privilege::as_bootstrap_superuser(|| look_up(table))?);
    let known = Known { table: table.oid(), changes, references: references.clone() };
    KNOWN.set(Some(known));
    Ok(references)
}

fn look_up(table: &PgRelation) -> std::result::Result<Vec<Reference>, pgrx::spi::Error> {
    let shape = table.tuple_desc();
    let place = |name: &str| {
        let (at, attribute) = shape.iter().enumerate().find(|(_, a)| !a.attisdropped && a.name() == name)?;
        Some((NonZeroUsize::new(at + 1)?, attribute.atttypid))
    };
    Spi::connect_mut(|client| {
        let query =
            "SELECT conname, relation, parent, columns, query FROM coldfront._parents_of($1::pg_catalog.regclass)";
        let mut found = Vec::new();
        for row in client.select(query, None, &[table.oid().into()])? {
            let text = |at| Ok::<_, pgrx::spi::Error>(row.get::<String>(at)?.unwrap_or_default());
            let names: Vec<String> = row.get(4)?.unwrap_or_default();
            let places: Vec<_> = names.iter().filter_map(|name| place(name)).collect();
            let types: Vec<pg_sys::PgOid> = places.iter().map(|(_, oid)| (*oid).into()).collect();
            found.push((text(1)?, text(2)?, text(3)?, names, places, types, text(5)?));
        }
        let prepared = found.into_iter().map(|(constraint, relation, parent, names, places, types, query)| {
            let find = client.prepare_mut(query.as_str(), &types)?.keep();
            let columns = places.into_iter().zip(names).map(|((at, kind), name)| (at, kind, name)).collect();
            Ok(Reference { constraint, relation, parent, columns, find })
        });
        prepared.collect()
    })
}

impl Reference {
    /// Refuses a row without a parent. One with a NULL in its key needs none.
    ///
    /// # Safety
    /// The row has this shape.
    unsafe fn check(&self, row: pg_sys::HeapTuple, shape: pg_sys::TupleDesc) -> Result<()> {
        // SAFETY: the datums are those of columns of these types, and live as long as the row.
        let values: Option<Vec<DatumWithOid>> = unsafe {
            let value = |(at, kind, _): &(NonZeroUsize, pg_sys::Oid, String)| {
                let datum = heap_getattr_raw(row, *at, shape)?;
                Some(DatumWithOid::new(AnyElement::from_polymorphic_datum(datum, false, *kind)?, *kind))
            };
            self.columns.iter().map(value).collect()
        };
        let Some(values) = values else { return Ok(()) };
        let there = privilege::as_bootstrap_superuser(|| {
            Spi::connect_mut(|client| client.update(&self.find, Some(1), &values).map(|rows| !rows.is_empty()))
        });
        if there.map_err(failed)? {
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
    Error::value(sqlstate::INTERNAL, format!("coldfront: a foreign key could not be checked: {error}"))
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
