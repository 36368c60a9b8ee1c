//! Takes apart the conditions of a scan.

use pgrx::pg_sys;

use crate::pg::{
    functions, node, privilege,
    tree::{Kind, Set, Tree, Walk},
    types,
};

/// Whether a condition on the range table entry `relid` may be evaluated by a nested query as well.
pub fn is_repeatable(condition: Tree, relid: pg_sys::Index) -> bool {
    let has_obstacle = condition.has_node(|found| match found.kind() {
        Kind::SubLink(_)
        | Kind::SubPlan(_)
        | Kind::AlternativeSubPlan(_)
        | Kind::CurrentOfExpr(_)
        | Kind::PlaceHolderVar(_) => true,
        _ => own_column(found, relid).is_some_and(|number| number <= 0),
    });
    !has_obstacle && !condition.has_volatile_functions()
}

/// Returns the attribute number of an expression that is a column of the range table entry `relid`.
pub fn own_column(expression: Tree, relid: pg_sys::Index) -> Option<i16> {
    let var = expression.downcast::<pg_sys::Var>()?;
    (var.varno() as pg_sys::Index == relid && var.varlevelsup() == 0).then(|| var.varattno())
}

pub fn uses_row<'a>(expression: impl Walk<'a>, relid: pg_sys::Index) -> bool {
    expression.has_node(|found| own_column(found, relid).is_some())
}

/// Returns the attributes of `relid` that a tree reads, in ascending order. Zero stands for the whole row.
pub fn attributes<'a>(tree: impl Walk<'a>, relid: pg_sys::Index) -> Vec<i16> {
    privilege::column_numbers(Set::of_attributes([(tree.root(), relid)]))
}

/// A comparison `column operator value`, whose value does not depend on the row.
pub struct Equality<'a> {
    pub attribute: i16,
    column: Tree<'a>,
    pub operator: pg_sys::Oid,
    pub collation: pg_sys::Oid,
    pub value: Tree<'a>,
}

impl<'a> Equality<'a> {
    /// Returns the hash functions of the column and of the value, if many values can be looked up together.
    pub fn batch_hashes(&self) -> Option<[pg_sys::Oid; 2]> {
        let (mut left, mut right) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
        // SAFETY: the type exists, and the lookups accept any operator.
        let is_possible = unsafe {
            let ty = self.value.type_oid();
            !pg_sys::type_is_rowtype(ty)
                && types::array_of(ty) != pg_sys::InvalidOid
                && functions::is_hash_joinable(self.operator, self.column.type_oid())
                && pg_sys::op_strict(self.operator)
                && pg_sys::get_op_hash_functions(self.operator, &raw mut left, &raw mut right)
        };
        is_possible.then_some([left, right])
    }

    /// Builds `column operator ANY (values)`.
    ///
    /// # Safety
    /// The values have the type of the comparison's own value, and [`Self::batch_hashes`] has accepted it.
    pub unsafe fn with_any(&self, mut values: Vec<pg_sys::Datum>) -> Tree<'a> {
        // SAFETY: the array is built with the properties of its element type, and the nodes are new.
        unsafe {
            let ty = types::cached(self.value.type_oid(), 0);
            let (first, count) = (values.as_mut_ptr(), values.len() as i32);
            let array = pg_sys::construct_array(first, count, ty.type_id, ty.typlen.into(), ty.typbyval, ty.typalign);
            let kind = types::array_of(ty.type_id);
            let array = pg_sys::makeConst(kind, -1, ty.typcollation, -1, array.into(), false, false);
            let any = node::make::<pg_sys::ScalarArrayOpExpr>();
            ((*any).opno, (*any).opfuncid) = (self.operator, functions::of_operator(self.operator));
            ((*any).useOr, (*any).inputcollid, (*any).location) = (true, self.collation, -1);
            (*any).args = node::list([self.column.as_ptr(), array.cast()]);
            Tree::new(any).node()
        }
    }
}

pub fn equality(condition: Tree<'_>, relid: pg_sys::Index) -> Option<Equality<'_>> {
    let call = condition.downcast::<pg_sys::OpExpr>()?;
    let [left, right] = call.args().exactly()?;
    [(left, right, call.opno()), (right, left, functions::commutator(call.opno()))].into_iter().find_map(
        |(column, value, operator)| {
            let attribute = own_column(column.unlabeled(), relid).filter(|_| !uses_row(value, relid))?;
            Some(Equality { attribute, column, operator, collation: call.inputcollid(), value })
        },
    )
}

/// Whether the equality and the hash function of a type may tell values apart that its B-tree takes for equal. Only those of
/// PostgreSQL's string types are known to follow a nondeterministic collation.
pub fn may_ignore_collation(ty: pg_sys::Oid, collation: pg_sys::Oid) -> bool {
    use pg_sys::{BPCHARARRAYOID, BPCHAROID, TEXTARRAYOID, TEXTOID, VARCHARARRAYOID};
    ![TEXTOID, BPCHAROID, TEXTARRAYOID, VARCHARARRAYOID, BPCHARARRAYOID].contains(&ty)
        && crate::validity::has_nondeterministic_collation(ty, collation)
}
