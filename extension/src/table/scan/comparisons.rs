//! Takes apart the conditions of a scan.

use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::pg::{node, privilege};

/// Whether a condition on the range table entry `relid` may be evaluated by a nested query as well.
///
/// # Safety
/// The condition is a valid expression.
pub unsafe fn is_repeatable(condition: *mut pg_sys::Node, relid: pg_sys::Index) -> bool {
    // SAFETY: the cast follows a check of the tag.
    unsafe {
        let is_obstacle = &mut |found: *mut pg_sys::Node, _| match (*found).type_ {
            Tag::T_SubLink
            | Tag::T_SubPlan
            | Tag::T_AlternativeSubPlan
            | Tag::T_CurrentOfExpr
            | Tag::T_PlaceHolderVar => node::Step::Found,
            Tag::T_Var if is_own(found.cast(), relid) && (*found.cast::<pg_sys::Var>()).varattno <= 0 => {
                node::Step::Found
            }
            _ => node::Step::Into,
        };
        !node::walk(condition, is_obstacle) && !pg_sys::contain_volatile_functions(condition)
    }
}

unsafe fn is_own(var: *mut pg_sys::Var, relid: pg_sys::Index) -> bool {
    // SAFETY: `var` is a Var.
    unsafe { (*var).varno as pg_sys::Index == relid && (*var).varlevelsup == 0 }
}

/// Returns the attribute number of an expression that is a column of the range table entry `relid`.
///
/// # Safety
/// The expression is valid.
pub unsafe fn own_column(expression: *mut pg_sys::Node, relid: pg_sys::Index) -> Option<i16> {
    // SAFETY: the cast follows a check of the tag.
    unsafe { node::cast::<pg_sys::Var>(expression).filter(|var| is_own(*var, relid)).map(|var| (*var).varattno) }
}

/// # Safety
/// The expression is valid.
pub unsafe fn uses_row(expression: *mut pg_sys::Node, relid: pg_sys::Index) -> bool {
    // SAFETY: the walk visits only valid nodes.
    unsafe {
        node::walk(expression, &mut |it, _| own_column(it, relid).map_or(node::Step::Into, |_| node::Step::Found))
    }
}

/// Returns the attributes of `relid` that a tree reads, in ascending order. Zero stands for the whole row.
///
/// # Safety
/// The tree is null or valid.
pub unsafe fn attributes(tree: *mut pg_sys::Node, relid: pg_sys::Index) -> Vec<i16> {
    let mut used = std::ptr::null_mut();
    // SAFETY: the tree is only read, and the set has the offset that is taken off again.
    unsafe {
        pg_sys::pull_varattnos(tree, relid, &raw mut used);
        privilege::column_numbers(used)
    }
}

/// A comparison `column operator value`, whose value does not depend on the row.
pub struct Equality {
    pub attribute: i16,
    column: *mut pg_sys::Node,
    pub operator: pg_sys::Oid,
    pub collation: pg_sys::Oid,
    pub value: *mut pg_sys::Node,
}

impl Equality {
    /// Returns the hash functions of the column and of the value, if many values can be looked up together.
    pub fn batch_hashes(&self) -> Option<[pg_sys::Oid; 2]> {
        let (mut left, mut right) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
        // SAFETY: the value is an expression, and the lookups accept any operator.
        let is_possible = unsafe {
            let ty = pg_sys::exprType(self.value);
            !pg_sys::type_is_rowtype(ty)
                && pg_sys::get_array_type(ty) != pg_sys::InvalidOid
                && pg_sys::op_hashjoinable(self.operator, pg_sys::exprType(self.column))
                && pg_sys::op_strict(self.operator)
                && pg_sys::get_op_hash_functions(self.operator, &raw mut left, &raw mut right)
        };
        is_possible.then_some([left, right])
    }

    /// Builds `column operator ANY (values)`.
    ///
    /// # Safety
    /// The values have the type of the comparison's own value, and [`Self::batch_hashes`] has accepted it.
    pub unsafe fn with_any(&self, mut values: Vec<pg_sys::Datum>) -> *mut pg_sys::Node {
        // SAFETY: the array is built with the properties of its element type, and the nodes are new.
        unsafe {
            let ty = &*pg_sys::lookup_type_cache(pg_sys::exprType(self.value), 0);
            let (first, count) = (values.as_mut_ptr(), values.len() as i32);
            let array = pg_sys::construct_array(first, count, ty.type_id, ty.typlen.into(), ty.typbyval, ty.typalign);
            let kind = pg_sys::get_array_type(ty.type_id);
            let array = pg_sys::makeConst(kind, -1, ty.typcollation, -1, array.into(), false, false);
            let any = node::make::<pg_sys::ScalarArrayOpExpr>();
            ((*any).opno, (*any).opfuncid) = (self.operator, pg_sys::get_opcode(self.operator));
            ((*any).useOr, (*any).inputcollid, (*any).location) = (true, self.collation, -1);
            (*any).args = node::list([self.column, array.cast()]);
            any.cast()
        }
    }
}

/// # Safety
/// The condition is a valid expression.
pub unsafe fn equality(condition: *mut pg_sys::Node, relid: pg_sys::Index) -> Option<Equality> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let call = &*node::cast::<pg_sys::OpExpr>(condition)?;
        let [left, right] = node::members::<pg_sys::Node>(call.args)[..] else { return None };
        [(left, right, call.opno), (right, left, pg_sys::get_commutator(call.opno))].into_iter().find_map(
            |(column, value, operator)| {
                own_column(node::unlabeled(column), relid)
                    .filter(|_| !uses_row(value, relid))
                    .map(|attribute| Equality { attribute, column, operator, collation: call.inputcollid, value })
            },
        )
    }
}

/// Whether the equality and the hash function of a type may tell values apart that its B-tree takes for equal. Only those of
/// PostgreSQL's string types are known to follow a nondeterministic collation.
pub fn may_ignore_collation(ty: pg_sys::Oid, collation: pg_sys::Oid) -> bool {
    use pg_sys::{BPCHARARRAYOID, BPCHAROID, TEXTARRAYOID, TEXTOID, VARCHARARRAYOID};
    ![TEXTOID, BPCHAROID, TEXTARRAYOID, VARCHARARRAYOID, BPCHARARRAYOID].contains(&ty)
        && crate::validity::has_nondeterministic_collation(ty, collation)
}
