//! Recognizes and builds the comparisons of a column with a value.

use coldfront_core::ranges::{EVERYTHING, HIGHEST, LOWEST, NULL, Range};
use pgrx::pg_sys::{self, Datum, Node, Oid};

use super::key::KeyType;
use crate::pg::node;

/// `column operator operand` in either order, or with ANY or ALL. The operator orders the column as GROUP BY does.
pub struct Comparison {
    pub column: *mut pg_sys::Var,
    /// The cell of the clause that holds the operand, which reads no row.
    pub operand: *mut *mut Node,
    /// The B-tree strategy with the column on the left, unless the operand is an array.
    strategy: Option<u32>,
}

/// Returns the user column that an expression reads without changing its value.
///
/// # Safety
/// `expression` is a valid node.
pub unsafe fn column(expression: *mut Node) -> Option<*mut pg_sys::Var> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let relabeled = node::cast::<pg_sys::RelabelType>(expression);
        let inner = relabeled.map_or(expression, |outer| (*outer).arg.cast());
        node::cast::<pg_sys::Var>(inner).filter(|column| (**column).varattno > 0)
    }
}

fn family(ty: Oid) -> Oid {
    // SAFETY: the type exists, and its cache entry is never freed.
    unsafe { (*pg_sys::lookup_type_cache(ty, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf }
}

/// Whether an expression has a value of an outer row, for each of which a query would have to be planned.
unsafe fn varies_by_scan(expression: *mut Node) -> bool {
    // SAFETY: the cast follows a check of the tag.
    unsafe {
        node::walk(expression, &mut |found, _| match node::cast::<pg_sys::Param>(found) {
            Some(parameter) if (*parameter).paramkind != pg_sys::ParamKind::PARAM_EXTERN => node::Step::Found,
            _ => node::Step::Into,
        })
    }
}

impl Comparison {
    /// # Safety
    /// `clause` is a valid expression.
    pub unsafe fn of(clause: *mut Node) -> Option<Self> {
        // SAFETY: each cast follows a check of the tag, and the list has two cells.
        unsafe {
            let single = node::cast::<pg_sys::OpExpr>(clause);
            let array = node::cast::<pg_sys::ScalarArrayOpExpr>(clause);
            let (operator, collation, arguments) = (single.map(|it| ((*it).opno, (*it).inputcollid, (*it).args)))
                .or(array.map(|it| ((*it).opno, (*it).inputcollid, (*it).args)))?;
            let [left, right] = node::members::<Node>(arguments)[..] else { return None };
            let (column, at) = column(left).map(|it| (it, 1)).or(single.and(column(right)).map(|it| (it, 0)))?;
            let operand = (*arguments).elements.add(at).cast::<*mut Node>();
            let strategy = pg_sys::get_op_opfamily_strategy(operator, family((*column).vartype)) as u32;
            let is_fixed = !pg_sys::contain_var_clause(*operand)
                && !pg_sys::contain_subplans(*operand)
                && !pg_sys::contain_volatile_functions(*operand)
                && !varies_by_scan(*operand);
            let commuted = if at == 1 { strategy } else { pg_sys::BTMaxStrategyNumber + 1 - strategy };
            let comparison = Self { column, operand, strategy: single.map(|_| commuted) };
            (strategy != 0 && collation == (*column).varcollid && is_fixed).then_some(comparison)
        }
    }

    /// Returns at least the keys that satisfy the comparison.
    ///
    /// # Safety
    /// The column has the type `ty`, and `value` returns that of the operand.
    pub unsafe fn keys(&self, ty: KeyType, value: impl FnOnce() -> Option<Datum>) -> Range {
        // SAFETY: the operand is a valid expression.
        let other = KeyType::of(unsafe { pg_sys::exprType(*self.operand) });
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

/// Returns the conditions that restrict an expression to a range.
///
/// # Safety
/// The expression has the type `ty`, or a domain over it.
pub unsafe fn restrict(expression: *mut Node, ty: KeyType, range: Range) -> Vec<*mut Node> {
    let none = Oid::INVALID;
    // SAFETY: all nodes are new, and each key type has a complete operator family.
    unsafe {
        let value = || match pg_sys::exprType(expression) == ty.0 {
            true => node::copy(expression).cast::<pg_sys::Expr>(),
            false => {
                let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
                pg_sys::makeRelabelType(node::copy(expression).cast(), ty.0, -1, none, form).cast()
            }
        };
        let test = |kind| {
            let test = node::make::<pg_sys::NullTest>();
            ((*test).arg, (*test).nulltesttype, (*test).location) = (value(), kind, -1);
            vec![test.cast::<Node>()]
        };
        let compare = |strategy: u32, key| {
            let operator = pg_sys::get_opfamily_member(family(ty.0), ty.0, ty.0, strategy as i16);
            let clause =
                pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, value(), ty.constant(key).cast(), none, none);
            pg_sys::set_opfuncid(clause.cast());
            clause.cast::<Node>()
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
