//! Gives the cold rows the default of a new column: as a change of metadata if possible, and otherwise with an UPDATE.

use std::ops::RangeInclusive;

use arrow_array::{
    Array,
    cast::AsArray,
    types::{
        Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
        TimestampMicrosecondType,
    },
};
use arrow_schema::DataType;
use coldfront_core::{epoch::DAY_MICROS, quote, types::ColumnType};
use pgrx::{Spi, datum::DatumWithOid, pg_sys};

use super::call::{call, failed};
use crate::{
    convert::{column_types::column_type, write::Column},
    error::OrRaise,
    gucs,
    pg::{catalog, config, io, privilege},
};

/// Every later metadata file of the table repeats the value.
const VALUE_MAX_BYTES: usize = 4096;
/// The years 1 to 9999, in days since 1970. Raw SQL gets a default as JSON, which has no form for other years, or for a
/// float that is not finite.
const DAYS: RangeInclusive<i64> = -719_162..=2_932_896;

/// The value that a new column has in the existing rows.
pub(super) struct ColumnDefault {
    pub name: String,
    pub value: pg_sys::Datum,
    pub type_oid: pg_sys::Oid,
    pub typmod: i32,
}

/// The lake has the new columns, and the table has no delta.
pub(super) fn apply(table: pg_sys::Oid, foreign_table: pg_sys::Oid, mut defaults: Vec<ColumnDefault>) {
    let defer = |default: &ColumnDefault| {
        let query = "SELECT coldfront._defer_default($1::pg_catalog.regclass, $2::pg_catalog.name, $3)";
        call(table, query, &[default.name.as_str().into(), serialize(default)?.into()])
    };
    defaults.retain(|default| !(gucs::tables::defers_defaults() && defer(default) == Some(true)));
    if !defaults.is_empty() {
        fill(table, foreign_table, &defaults);
    }
}

/// Returns the stored value in Iceberg's binary single-value serialization, if it is suitable for a table property.
fn serialize(default: &ColumnDefault) -> Option<Vec<u8>> {
    let ty = column_type(default.type_oid, default.typmod).ok()?;
    let mut column = Column::new(ty, &default.name);
    // SAFETY: the value is not NULL, and has the type of its column.
    unsafe { column.append(default.value, false) }.ok()?;
    let array = column.finish();
    let bytes: Vec<u8> = match array.data_type() {
        // SAFETY: the value has the type of its column.
        _ if ty == ColumnType::Uuid => unsafe { io::uuid_bytes(default.value) }.into(),
        DataType::Boolean => vec![array.as_boolean().value(0).into()],
        DataType::Int32 => array.as_primitive::<Int32Type>().value(0).to_le_bytes().into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(0).to_le_bytes().into(),
        DataType::Float32 => {
            Some(array.as_primitive::<Float32Type>().value(0)).filter(|v| v.is_finite())?.to_le_bytes().into()
        }
        DataType::Float64 => {
            Some(array.as_primitive::<Float64Type>().value(0)).filter(|v| v.is_finite())?.to_le_bytes().into()
        }
        DataType::Decimal128(..) => array.as_primitive::<Decimal128Type>().value(0).to_be_bytes().into(),
        DataType::Utf8 => array.as_string::<i32>().value(0).into(),
        DataType::Binary => array.as_binary::<i32>().value(0).into(),
        DataType::Time64(_) => array.as_primitive::<Time64MicrosecondType>().value(0).to_le_bytes().into(),
        DataType::Date32 => {
            let days = array.as_primitive::<Date32Type>().value(0);
            DAYS.contains(&days.into()).then(|| days.to_le_bytes().into())?
        }
        DataType::Timestamp(..) => {
            let micros = array.as_primitive::<TimestampMicrosecondType>().value(0);
            DAYS.contains(&micros.div_euclid(DAY_MICROS)).then(|| micros.to_le_bytes().into())?
        }
        _ => return None,
    };
    Some(bytes).filter(|bytes| bytes.len() <= VALUE_MAX_BYTES)
}

/// The owner may not look up the foreign table, but could have attached code to it, so the statement runs as the owner.
/// Each value has its column's type already, so no constraint of a domain runs.
fn fill(table: pg_sys::Oid, foreign_table: pg_sys::Oid, defaults: &[ColumnDefault]) {
    let item = |(default, number): (&ColumnDefault, u32)| format!("{} = ${number}", quote::ident(&default.name));
    let items: Vec<_> = defaults.iter().zip(1..).map(item).collect();
    let target = quote::ident(&catalog::schema_and_name(foreign_table).1);
    let update = format!("UPDATE coldfront_cold.{target} SET {}", items.join(", "));
    // SAFETY: each value has that type, and outlives the statement.
    let values: Vec<_> = defaults.iter().map(|it| unsafe { DatumWithOid::new(it.value, it.type_oid) }).collect();
    let types: Vec<_> = values.iter().map(|value| value.oid().into()).collect();
    let run = || {
        Spi::connect_mut(|client| {
            let prepared = privilege::as_bootstrap_superuser(|| client.prepare_mut(&update, &types))?;
            privilege::as_restricted_owner(catalog::owner(table), || client.update(&prepared, None, &values).map(drop))
        })
    };
    // With "$user" in the path, the two roles could search different schemas, and the owner would parse the statement again.
    config::with_setting(c"search_path", c"pg_catalog, pg_temp", run).map_err(|error| failed(table, &error)).or_raise();
}
