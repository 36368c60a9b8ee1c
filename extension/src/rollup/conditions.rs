//! Recognizes and builds the comparisons of a column with a value.

use coldfront_core::ranges::{EVERYTHING, HIGHEST, LOWEST, NULL, Range};
use pgrx::pg_sys::{self, Datum, Oid};

use super::key::KeyType;
use crate::pg::{
    functions, node,
    tree::{Kind, List, Tree, Walk},
    types,
};

/// `column operator operand` in either order, or with ANY or ALL. The operator orders the column as GROUP BY does.
pub struct Comparison<'a> {
    pub column: Tree<'a, pg_sys::Var>,
    arguments: List<'a>,
    /// The position of the operand, which reads no row.
    at: usize,
    /// The B-tree strategy with the column on the left, unless the operand is an array.
    strategy: Option<u32>,
}

/// Returns the user column that an expression reads without changing its value.
pub fn column(expression: Tree) -> Option<Tree<pg_sys::Var>> {
    expression.unlabeled().downcast::<pg_sys::Var>().filter(|column| column.varattno() > 0)
}

fn family(ty: Oid) -> Oid {
    types::cached(ty, pg_sys::TYPECACHE_BTREE_OPFAMILY).btree_opf
}

/// Whether an expression has a value of an outer row, for each of which a query would have to be planned.
fn varies_by_scan(expression: Tree) -> bool {
    let is_internal = |parameter: Tree<pg_sys::Param>| parameter.paramkind() != pg_sys::ParamKind::PARAM_EXTERN;
    expression.has_node(|found| found.downcast().is_some_and(is_internal))
}

impl<'a> Comparison<'a> {
    pub fn of(clause: Tree<'a>) -> Option<Self> {
        let (operator, collation, arguments, is_single) = match clause.kind() {
            Kind::OpExpr(it) => (it.opno(), it.inputcollid(), it.args(), true),
            Kind::ScalarArrayOpExpr(it) => (it.opno(), it.inputcollid(), it.args(), false),
            _ => return None,
        };
        let [left, right] = arguments.exactly()?;
        let (column, at) = column(left).map(|it| (it, 1)).or(column(right).filter(|_| is_single).map(|it| (it, 0)))?;
        let operand = arguments.at(at);
        let strategy = functions::strategy(operator, family(column.vartype()));
        let is_fixed = !operand.has_columns()
            && !operand.has_subplans()
            && !operand.has_volatile_functions()
            && !varies_by_scan(operand);
        let commuted = if at == 1 { strategy } else { pg_sys::BTMaxStrategyNumber + 1 - strategy };
        let comparison = Self { column, arguments, at, strategy: is_single.then_some(commuted) };
        (strategy != 0 && collation == column.varcollid() && is_fixed).then_some(comparison)
    }

    pub fn operand(&self) -> Tree<'a> {
        self.arguments.at(self.at)
    }

    /// Changes the clause in place. Panics if the new operand has another type.
    pub fn set_operand(&self, operand: Tree<'a>) {
        self.arguments.replace_expression(self.at, operand);
    }

    /// Returns at least the keys that satisfy the comparison. `ty` is the column's type, and `value` evaluates the operand.
    pub fn keys(&self, ty: KeyType, value: impl FnOnce() -> Option<Datum>) -> Range {
        let other = KeyType::of(self.operand().type_oid());
        let Some((strategy, other)) = self.strategy.zip(other) else { return EVERYTHING };
        let (low, high) = ty.near(other, other.key(value()));
        // The lowest key stands for two values.
        let step = i64::from(low == high && low > LOWEST);
        match strategy {
            pg_sys::BTLessStrategyNumber => (LOWEST, high - step),
            pg_sys::BTLessEqualStrategyNumber => (LOWEST, high),
            pg_sys::BTEqualStrategyNumber => (low, high),
            pg_sys::BTGreaterEqualStrategyNumber => (low, HIGHEST),
            _ => (low.saturating_add(step), HIGHEST),
        }
    }
}

/// Returns the conditions that restrict an expression to a range. It must have the type `ty`, or a domain over it.
pub fn restrict(expression: Tree, ty: KeyType, range: Range) -> Vec<Tree> {
    assert!(types::base(expression.type_oid()) == ty.0, "the expression has the type of the keys");
    let none = Oid::INVALID;
    // SAFETY: all nodes are new, and each key type has a complete operator family.
    unsafe {
        let value = || match expression.type_oid() == ty.0 {
            true => expression.copy().as_ptr().cast::<pg_sys::Expr>(),
            false => {
                let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
                pg_sys::makeRelabelType(expression.copy().as_ptr().cast(), ty.0, -1, none, form).cast()
            }
        };
        let test = |kind| {
            let test = node::make::<pg_sys::NullTest>();
            ((*test).arg, (*test).nulltesttype, (*test).location) = (value(), kind, -1);
            vec![Tree::new(test).node()]
        };
        let compare = |strategy: u32, key| {
            let operator = functions::family_member(family(ty.0), ty.0, ty.0, strategy);
            let clause =
                pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, value(), ty.constant(key).cast(), none, none);
            pg_sys::set_opfuncid(clause.cast());
            Tree::new(clause).node()
        };
        match ty.bounds(range) {
            _ if range.0 == NULL => test(pg_sys::NullTestType::IS_NULL),
            (None, None) => test(pg_sys::NullTestType::IS_NOT_NULL),
            (low, high) => (low.map(|low| compare(pg_sys::BTGreaterEqualStrategyNumber, low)).into_iter())
                .chain(high.map(|high| compare(pg_sys::BTLessEqualStrategyNumber, high)))
                .collect(),
        }
    }
}
