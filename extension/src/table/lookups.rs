//! Recognizes conditions that name one row by a unique key.

use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::pg::node;

/// A unique index, and for each of its key columns an equality operator and its right operand.
pub struct Lookup {
    pub index: pg_sys::Oid,
    pub keys: Vec<(pg_sys::Oid, *mut pg_sys::Node)>,
}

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

/// Finds a key that repeatable conditions fix.
///
/// # Safety
/// The table is open, and the conditions refer to it as `relid`.
pub unsafe fn find(table: pg_sys::Relation, relid: pg_sys::Index, conditions: &[*mut pg_sys::Node]) -> Option<Lookup> {
    // SAFETY: each index is open while its columns are read.
    unsafe {
        let equalities: Vec<_> = conditions.iter().filter_map(|condition| equality(*condition, relid)).collect();
        if equalities.is_empty() {
            return None;
        }
        node::oids(pg_sys::RelationGetIndexList(table)).into_iter().find_map(|id| {
            let index = pg_sys::index_open(id, pg_sys::AccessShareLock as i32);
            let form = &*(*index).rd_index;
            // An index with `indcheckxmin` may lack rows that an old snapshot sees.
            let is_key = form.indisunique
                && form.indimmediate
                && form.indisvalid
                && !form.indcheckxmin
                && pg_sys::RelationGetIndexPredicate(index).is_null();
            let key = |(at, number): (usize, &i16)| {
                let (family, collation) = (*(*index).rd_opfamily.add(at), *(*index).rd_indcollation.add(at));
                let fits = |equality: &&Equality| {
                    equality.attribute == *number
                        && (collation == pg_sys::InvalidOid || collation == equality.collation)
                        && pg_sys::get_op_opfamily_strategy(equality.operator, family)
                            == pg_sys::BTEqualStrategyNumber as i32
                };
                equalities.iter().find(fits).map(|equality| (equality.operator, equality.value))
            };
            let keys = is_key
                .then(|| form.indkey.values.as_slice(form.indnkeyatts as usize).iter().enumerate().map(key).collect());
            pg_sys::index_close(index, pg_sys::NoLock as i32);
            keys.flatten().map(|keys| Lookup { index: id, keys })
        })
    }
}

/// A comparison `column operator value`, whose value does not depend on the row.
pub struct Equality {
    pub attribute: i16,
    column: *mut pg_sys::Node,
    operator: pg_sys::Oid,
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
            let any: *mut pg_sys::ScalarArrayOpExpr = node::make(Tag::T_ScalarArrayOpExpr);
            ((*any).opno, (*any).opfuncid) = (self.operator, pg_sys::get_opcode(self.operator));
            ((*any).useOr, (*any).inputcollid, (*any).location) = (true, self.collation, -1);
            (*any).args = node::list([self.column, array.cast()]);
            any.cast()
        }
    }
}

/// Removes a cast between binary-compatible types.
///
/// # Safety
/// The expression is valid.
pub unsafe fn unlabeled(value: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: the cast follows a check of the tag.
    unsafe { node::cast::<pg_sys::RelabelType, _>(value, Tag::T_RelabelType).map_or(value, |cast| (*cast).arg.cast()) }
}

/// # Safety
/// The condition is a valid expression.
pub unsafe fn equality(condition: *mut pg_sys::Node, relid: pg_sys::Index) -> Option<Equality> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let call = &*node::cast::<pg_sys::OpExpr, _>(condition, Tag::T_OpExpr)?;
        let [left, right] = node::members::<pg_sys::Node>(call.args)[..] else { return None };
        let own = |found| node::cast::<pg_sys::Var, _>(found, Tag::T_Var).filter(|var| is_own(*var, relid));
        [(left, right, call.opno), (right, left, pg_sys::get_commutator(call.opno))].into_iter().find_map(
            |(column, value, operator)| {
                let uses_row =
                    node::walk(value, &mut |found, _| own(found).map_or(node::Step::Into, |_| node::Step::Found));
                own(unlabeled(column)).filter(|_| !uses_row).map(|var| Equality {
                    attribute: (*var).varattno,
                    column,
                    operator,
                    collation: call.inputcollid,
                    value,
                })
            },
        )
    }
}
