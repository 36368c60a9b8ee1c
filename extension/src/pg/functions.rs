//! Looks up functions and operators in the system cache. If one does not exist, a lookup raises an error or returns an
//! empty name or an invalid OID, as its C function does.

use pgrx::pg_sys::{self, Oid};

use super::catalog;

pub fn name(function: Oid) -> String {
    // SAFETY: the result is a C string, or null.
    unsafe { catalog::text(pg_sys::get_func_name(function)) }
}

pub fn schema_name(function: Oid) -> String {
    // SAFETY: the result is a C string, or null.
    unsafe { catalog::text(pg_sys::get_namespace_name(pg_sys::get_func_namespace(function))) }
}

/// Returns the name and the argument types of a function, for use in messages.
pub fn signature(function: Oid) -> String {
    // SAFETY: the result is a C string for any OID.
    unsafe { catalog::text(pg_sys::format_procedure(function)) }
}

pub fn argument_types(function: Oid) -> Vec<Oid> {
    let (mut types, mut count) = (std::ptr::null_mut(), 0);
    // SAFETY: the lookup returns an array of `count` types, or raises an error.
    unsafe {
        pg_sys::get_func_signature(function, &raw mut types, &raw mut count);
        (0..count as usize).map(|at| *types.add(at)).collect()
    }
}

pub fn is_strict(function: Oid) -> bool {
    // SAFETY: the lookup raises an error if the function does not exist.
    unsafe { pg_sys::func_strict(function) }
}

pub fn is_leakproof(function: Oid) -> bool {
    // SAFETY: the lookup raises an error if the function does not exist.
    unsafe { pg_sys::get_func_leakproof(function) }
}

/// Whether the current user may call a function.
pub fn may_execute(function: Oid) -> bool {
    let (class, mode) = (pg_sys::ProcedureRelationId, pg_sys::ACL_EXECUTE.into());
    // SAFETY: the check raises an error if the function does not exist.
    unsafe { pg_sys::object_aclcheck(class, function, pg_sys::GetUserId(), mode) == pg_sys::AclResult::ACLCHECK_OK }
}

/// Returns the function that implements an operator.
pub fn of_operator(operator: Oid) -> Oid {
    // SAFETY: the lookup accepts any OID.
    unsafe { pg_sys::get_opcode(operator) }
}

pub fn operator_name(operator: Oid) -> String {
    // SAFETY: the result is a C string, or null.
    unsafe { catalog::text(pg_sys::get_opname(operator)) }
}

/// Returns the function that estimates the selectivity of an operator.
pub fn restriction_estimator(operator: Oid) -> Oid {
    // SAFETY: the lookup accepts any OID.
    unsafe { pg_sys::get_oprrest(operator) }
}

/// Whether a hash join can use an operator. The type of its input matters only for arrays and records.
pub fn is_hash_joinable(operator: Oid, input: Oid) -> bool {
    // SAFETY: the lookup accepts any operator, and raises an error if it needs a type that does not exist.
    unsafe { pg_sys::op_hashjoinable(operator, input) }
}

/// The place of an operator in an operator family.
pub struct FamilyMember {
    pub strategy: u32,
    family: Oid,
    left: Oid,
    right: Oid,
}

impl FamilyMember {
    pub fn of(operator: Oid, family: Oid) -> Self {
        let (mut strategy, mut left, mut right) = (0, pg_sys::InvalidOid, pg_sys::InvalidOid);
        // SAFETY: the out-pointers are valid, and an operator that is not in the family raises an error.
        unsafe {
            pg_sys::get_op_opfamily_properties(
                operator,
                family,
                false,
                &raw mut strategy,
                &raw mut left,
                &raw mut right,
            )
        };
        Self { strategy: strategy as u32, family, left, right }
    }

    /// Returns the operator of the family that has the same input types and another strategy.
    pub fn with_strategy(&self, strategy: u32) -> Oid {
        // SAFETY: the lookup accepts any values.
        unsafe { pg_sys::get_opfamily_member(self.family, self.left, self.right, strategy as i16) }
    }
}
