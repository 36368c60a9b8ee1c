//! Looks up what a data type consists of.

use pgrx::pg_sys::{self, Oid};

use super::handles::Descriptor;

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
