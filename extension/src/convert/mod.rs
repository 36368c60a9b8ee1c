//! Values between Arrow arrays and PostgreSQL datums.
//!
//! Whole columns at a time: reading builds the datums of a batch before its first row is handed out.

pub mod read;
pub mod row;
pub mod target;
pub mod text_rows;
pub mod write;

use coldfront_core::{
    sqlstate,
    types::{ColumnType, UnsupportedType},
};
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::cast,
};

/// Buffers of batches up to this size are kept by a backend's allocator, in bytes.
pub const KEPT_BUFFER_BYTES: i32 = 32 * 1024 * 1024;

/// Built-in types whose text comes back as the same value, whatever the settings and the content of the database.
const TEXTUAL: &[pg_sys::Oid] = &[
    pg_sys::NUMERICOID,
    pg_sys::TIMETZOID,
    pg_sys::BITOID,
    pg_sys::VARBITOID,
    pg_sys::INETOID,
    pg_sys::CIDROID,
    pg_sys::MACADDROID,
    pg_sys::MACADDR8OID,
    pg_sys::OIDOID,
    pg_sys::NAMEOID,
    pg_sys::CHAROID,
    pg_sys::PG_LSNOID,
    pg_sys::TSVECTOROID,
    pg_sys::TSQUERYOID,
    pg_sys::POINTOID,
    pg_sys::LINEOID,
    pg_sys::LSEGOID,
    pg_sys::BOXOID,
    pg_sys::PATHOID,
    pg_sys::POLYGONOID,
    pg_sys::CIRCLEOID,
];

/// How the lake holds a type, also one that was made in this database: a domain is held as what it is made of; vectors as lists;
/// enums, arrays, ranges and other types of extensions as their text, which dumps rely on, too.
pub fn column_type(type_oid: pg_sys::Oid, typmod: i32) -> std::result::Result<ColumnType, UnsupportedType> {
    let why = match ColumnType::from_postgres(type_oid.to_u32(), typmod) {
        Ok(known) => return Ok(known),
        Err(why) => why,
    };
    let as_text = ColumnType::AsText { type_oid: type_oid.to_u32() };
    // SAFETY: syscache look-ups.
    let (kind, element) = unsafe { (pg_sys::get_typtype(type_oid) as u8, pg_sys::get_element_type(type_oid)) };
    match kind {
        b'd' => {
            let mut typmod = typmod;
            // SAFETY: a syscache look-up with a valid out-pointer.
            let base = unsafe { pg_sys::getBaseTypeAndTypmod(type_oid, &raw mut typmod) };
            Ok(match column_type(base, typmod)? {
                // The column's own modifier does not say how wide it is.
                ColumnType::Bpchar => ColumnType::AsText { type_oid: base.to_u32() },
                ty => ty,
            })
        }
        b'e' => Ok(as_text),
        b'r' | b'm' if type_oid.to_u32() < pg_sys::FirstNormalObjectId => Ok(as_text),
        b'b' if element != pg_sys::InvalidOid => column_type(element, -1).map(|_| as_text),
        b'b' if TEXTUAL.contains(&type_oid) => Ok(as_text),
        b'b' if is_of_extension(type_oid) => {
            let is_vector = casts_of_vector(type_oid).is_some();
            Ok(if is_vector { ColumnType::Vector { type_oid: type_oid.to_u32() } } else { as_text })
        }
        _ => Err(why),
    }
}

/// The type of an enum, which the lake has by the names of its values.
pub fn enumeration(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    // SAFETY: a syscache look-up.
    let is_enum = unsafe { pg_sys::get_typtype(type_oid) } as u8 == b'e';
    is_enum.then_some(ColumnType::AsText { type_oid: type_oid.to_u32() })
}

fn is_of_extension(type_oid: pg_sys::Oid) -> bool {
    // SAFETY: a catalogue look-up.
    unsafe { pg_sys::getExtensionOfObject(pg_sys::TypeRelationId, type_oid) != pg_sys::InvalidOid }
}

/// Functions that make a `real[]` of a vector, and a vector of a `real[]`.
fn casts_of_vector(type_oid: pg_sys::Oid) -> Option<(pg_sys::Oid, pg_sys::Oid)> {
    Some((cast::function(type_oid, pg_sys::FLOAT4ARRAYOID)?, cast::function(pg_sys::FLOAT4ARRAYOID, type_oid)?))
}

/// The elements of a vector, as a `real[]`.
///
/// # Safety
/// `datum` is a valid value of the type.
pub unsafe fn reals_of_vector(datum: pg_sys::Datum, type_oid: u32) -> Result<pg_sys::Datum> {
    let (to_reals, _) = casts_of_vector(type_oid.into()).ok_or_else(without_casts)?;
    // SAFETY: the caller's promise.
    Ok(unsafe { cast::call(to_reals, datum) })
}

/// The function that makes a vector of a `real[]`.
pub fn vector_of_reals(type_oid: u32) -> Result<pg_sys::Oid> {
    casts_of_vector(type_oid.into()).map(|(_, from_reals)| from_reals).ok_or_else(without_casts)
}

fn without_casts() -> Error {
    Error::refused(
        sqlstate::UNDEFINED_OBJECT,
        "coldfront: the casts between vectors and real[] are gone",
        "Install pgvector's own again.",
    )
}
