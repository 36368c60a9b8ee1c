//! Finds the column type that stores a type of PostgreSQL.

use coldfront_core::{
    sqlstate,
    types::{ColumnType, UnsupportedType},
};
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{cast, catalog, ranges, syscache, types},
};

/// The type of a `bpchar` that is stored with its trailing spaces, because its column has no length to restore them from.
/// They do not count in comparisons, so the engine must not compare or group such strings as they are.
pub const PADDED_TEXT: ColumnType = ColumnType::AsText { type_oid: coldfront_core::types::oid::BPCHAR };

/// The JSON parser accepts 127 levels, of which a catalog's messages need a few around a column's type.
const DEPTH_MAX: u32 = 40 * STRUCT_DEPTH;
const STRUCT_DEPTH: u32 = 3;

/// The built-in types whose [stored text](super::printed_text) round-trips, regardless of settings and database contents.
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
    pg_sys::XMLOID,
    pg_sys::JSONPATHOID,
];

/// Returns how the lake stores a type, including a user-defined one. A domain is stored as its base type, and a vector
/// as a list. Enums, ranges, other extension types and [`super::nested`] types are sent in their text form, as in a dump.
pub fn column_type(type_oid: pg_sys::Oid, typmod: i32) -> std::result::Result<ColumnType, UnsupportedType> {
    nested_type(type_oid, typmod, 0)
}

/// `depth` is the number of levels that the enclosing types take in the JSON of Iceberg's metadata.
fn nested_type(type_oid: pg_sys::Oid, typmod: i32, depth: u32) -> std::result::Result<ColumnType, UnsupportedType> {
    if depth > DEPTH_MAX {
        return Err(UnsupportedType::TooDeep);
    }
    let why = match ColumnType::from_postgres(type_oid.to_u32(), typmod) {
        Ok(ColumnType::Bpchar) if typmod < 0 => return Ok(PADDED_TEXT),
        Ok(known) => return Ok(known),
        // Only `lc_monetary` gives the integer a currency and a decimal point.
        Err(_) if type_oid == pg_sys::MONEYOID => return Ok(ColumnType::Int8),
        Err(why) => why,
    };
    let as_text = ColumnType::AsText { type_oid: type_oid.to_u32() };
    let (kind, element) = (types::kind(type_oid), types::element(type_oid));
    match kind {
        b'd' => {
            let (base, typmod) = base_type(type_oid, typmod);
            Ok(match nested_type(base, typmod, depth)? {
                // A domain column has no type modifier from which the padding could be restored.
                ColumnType::Bpchar => PADDED_TEXT,
                ty => ty,
            })
        }
        b'e' => Ok(as_text),
        b'c' if is_composite(type_oid) => check_composite(type_oid, depth + STRUCT_DEPTH).map(|()| as_text),
        b'r' => nested_type(ranges::subtype(type_oid), -1, depth + 1).map(|_| as_text),
        b'm' => nested_type(ranges::range_type(type_oid), -1, depth).map(|_| as_text),
        b'b' if element != pg_sys::InvalidOid => nested_type(element, -1, depth + 1).map(|_| as_text),
        b'b' if TEXTUAL.contains(&type_oid) => Ok(as_text),
        b'b' if is_extension_type(type_oid) => {
            let is_vector = vector_casts(type_oid).is_some();
            Ok(if is_vector { ColumnType::Vector { type_oid: type_oid.to_u32() } } else { as_text })
        }
        _ => Err(why),
    }
}

/// Whether a type passes a test, or any type on which it is built.
pub fn contains(type_oid: pg_sys::Oid, test: &dyn Fn(pg_sys::Oid) -> bool) -> bool {
    test(type_oid)
        || match types::kind(type_oid) {
            b'd' => contains(types::base(type_oid), test),
            b'c' => attributes(type_oid).iter().any(|it| contains(it.type_oid, test)),
            b'r' => contains(ranges::subtype(type_oid), test),
            b'm' => contains(ranges::range_type(type_oid), test),
            _ => Some(types::element(type_oid)).is_some_and(|it| it != pg_sys::InvalidOid && contains(it, test)),
        }
}

/// Returns the column type if the type is an enum. The lake stores enum values by label.
pub fn enumeration(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    let is_enum = types::kind(type_oid) == b'e';
    is_enum.then_some(ColumnType::AsText { type_oid: type_oid.to_u32() })
}

fn is_extension_type(type_oid: pg_sys::Oid) -> bool {
    catalog::extension_of(pg_sys::TypeRelationId, type_oid).is_some()
}

/// Returns the cast functions from a vector type to `real[]` and back.
fn vector_casts(type_oid: pg_sys::Oid) -> Option<(pg_sys::Oid, pg_sys::Oid)> {
    Some((cast::function(type_oid, pg_sys::FLOAT4ARRAYOID)?, cast::function(pg_sys::FLOAT4ARRAYOID, type_oid)?))
}

/// Casts a vector to `real[]`.
///
/// # Safety
/// `datum` is a valid value of the type.
pub unsafe fn vector_to_reals(datum: pg_sys::Datum, type_oid: u32) -> Result<pg_sys::Datum> {
    let (to_reals, _) = vector_casts(type_oid.into()).ok_or_else(missing_casts)?;
    // SAFETY: `datum` is a valid value of the cast's source type.
    Ok(unsafe { cast::call(to_reals, datum) })
}

/// Returns the function that casts `real[]` to a vector type.
pub fn cast_to_vector(type_oid: u32) -> Result<pg_sys::Oid> {
    vector_casts(type_oid.into()).map(|(_, from_reals)| from_reals).ok_or_else(missing_casts)
}

fn missing_casts() -> Error {
    Error::refused(
        sqlstate::UNDEFINED_OBJECT,
        "coldfront: the casts between the vector type and real[] do not exist",
        "Restore the casts that pgvector defines.",
    )
}

pub struct Attribute {
    pub number: i16,
    pub name: String,
    pub type_oid: pg_sys::Oid,
    pub typmod: i32,
}

/// Whether a type was made by `CREATE TYPE … AS (…)`. The row type of a table changes too easily to be stored.
pub fn is_composite(type_oid: pg_sys::Oid) -> bool {
    let relation = syscache::read(type_oid, |ty: &pg_sys::FormData_pg_type| ty.typrelid).unwrap_or(pg_sys::InvalidOid);
    relation != pg_sys::InvalidOid && catalog::relation_kind(relation) == pg_sys::RELKIND_COMPOSITE_TYPE
}

/// Checks that the attributes of a composite type can be the fields of a struct.
fn check_composite(type_oid: pg_sys::Oid, depth: u32) -> std::result::Result<(), UnsupportedType> {
    let attributes = attributes(type_oid);
    let names: std::collections::HashSet<_> = attributes.iter().map(|it| it.name.to_lowercase()).collect();
    if names.is_empty() || names.len() < attributes.len() {
        return Err(UnsupportedType::Attributes);
    }
    attributes.iter().try_for_each(|it| nested_type(it.type_oid, it.typmod, depth).map(drop))
}

pub fn base_type(type_oid: pg_sys::Oid, mut typmod: i32) -> (pg_sys::Oid, i32) {
    // SAFETY: the type exists, and the output pointer refers to a local variable.
    let base = unsafe { pg_sys::getBaseTypeAndTypmod(type_oid, &raw mut typmod) };
    (base, typmod)
}

/// Returns the attributes of a composite type that were not dropped.
pub fn attributes(composite: pg_sys::Oid) -> Vec<Attribute> {
    let attribute = |it: &pg_sys::FormData_pg_attribute| Attribute {
        number: it.attnum,
        name: catalog::name(&it.attname),
        type_oid: it.atttypid,
        typmod: it.atttypmod,
    };
    types::attributes(composite).iter().filter(|it| !it.attisdropped).map(attribute).collect()
}
