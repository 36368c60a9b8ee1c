//! Looks up data types in the system cache. Like the C functions, some return an invalid OID if there is no answer.

use std::ffi::c_char;

use pgrx::pg_sys::{self, Oid};

use super::{catalog, handles::Descriptor, syscache};

/// Returns the name of a type, for use in messages.
pub fn name(ty: Oid) -> String {
    // SAFETY: the function returns a C string, or raises an error if the type does not exist.
    unsafe { catalog::text(pg_sys::format_type_be(ty)) }
}

/// Returns the type on which a domain is ultimately built, or any other type itself.
pub fn base(ty: Oid) -> Oid {
    // SAFETY: the lookup raises an error if the type does not exist.
    unsafe { pg_sys::getBaseType(ty) }
}

/// Returns the element type of an array type.
pub fn element(ty: Oid) -> Oid {
    // SAFETY: the lookup accepts any OID.
    unsafe { pg_sys::get_element_type(ty) }
}

pub fn array_of(element: Oid) -> Oid {
    syscache::read(element, |row: &pg_sys::FormData_pg_type| row.typarray).unwrap_or(Oid::INVALID)
}

pub fn collation(ty: Oid) -> Oid {
    syscache::read(ty, |row: &pg_sys::FormData_pg_type| row.typcollation).unwrap_or(Oid::INVALID)
}

/// How the values of a type are laid out.
pub struct Storage {
    pub length: i16,
    pub is_by_value: bool,
    pub alignment: c_char,
}

pub fn storage(ty: Oid) -> Storage {
    let read = |row: &pg_sys::FormData_pg_type| Storage {
        length: row.typlen,
        is_by_value: row.typbyval,
        alignment: row.typalign,
    };
    syscache::read(ty, read).expect("the type exists")
}

/// Returns the type, the type modifier and the collation of a column.
pub fn of_column(relation: Oid, attribute: i16) -> (Oid, i32, Oid) {
    let (mut ty, mut typmod, mut collation) = (pg_sys::InvalidOid, -1, pg_sys::InvalidOid);
    // SAFETY: the out-pointers are valid, and a missing column raises an error.
    unsafe { pg_sys::get_atttypetypmodcoll(relation, attribute, &raw mut ty, &raw mut typmod, &raw mut collation) };
    (ty, typmod, collation)
}

/// Returns the operators by which ASC and DESC sort a type.
pub fn sort_operators(ty: Oid) -> (Oid, Oid) {
    let entry = cached(ty, pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR);
    (entry.lt_opr, entry.gt_opr)
}

/// Returns a copy of the entry in the type cache, in which the fields that the `TYPECACHE_` flags name are filled.
#[inline]
pub fn cached(ty: Oid, flags: u32) -> pg_sys::TypeCacheEntry {
    // SAFETY: the lookup returns an entry, or raises an error.
    unsafe { *pg_sys::lookup_type_cache(ty, flags as i32) }
}

/// Whether a type only stands for others, as `anyarray` and `record` do.
pub fn is_pseudo(ty: Oid) -> bool {
    kind(ty) == pg_sys::TYPTYPE_PSEUDO
}

/// Returns `typtype`, or zero if the type does not exist.
pub fn kind(ty: Oid) -> u8 {
    // SAFETY: the lookup accepts any OID.
    unsafe { pg_sys::get_typtype(ty) as u8 }
}

/// Returns the attributes of a composite type, including dropped ones.
pub fn attributes(composite: Oid) -> Vec<pg_sys::FormData_pg_attribute> {
    // SAFETY: the lookup raises an error for any other type, and the copy of the descriptor is freed after it was read.
    unsafe {
        let descriptor = pg_sys::lookup_rowtype_tupdesc_copy(composite, -1);
        let attributes = Descriptor::new(descriptor).attributes().copied().collect();
        pg_sys::FreeTupleDesc(descriptor);
        attributes
    }
}
