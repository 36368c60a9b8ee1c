//! Rewrites expressions to equivalent ones that consist of comparisons, AND, OR and CASE.
//!
//! The results share their operands with the original, and serve only for translation.

use pgrx::pg_sys::{self, Oid};

use super::raising::{self, Values};
use crate::pg::{functions, tree::Tree};

/// Longer lists are left to PostgreSQL, because each element repeats the other operand.
const ELEMENTS_MAX: usize = 50;
/// Each further argument triples the size of `greatest` and `least`.
const EXTREME_ARGUMENTS_MAX: usize = 4;
const TEXT_EQUAL: Oid = Oid::from_u32(pg_sys::TextEqualOperator);
const TEXT_NOT_EQUAL: Oid = Oid::from_u32(531);
const NUMERIC_LESS_OR_EQUAL: Oid = Oid::from_u32(1755);
const NUMERIC_GREATER_OR_EQUAL: Oid = Oid::from_u32(1757);

/// Turns `x op ANY (array)` into an OR, and ALL into an AND. `folded` replaces the array if that depends on no row.
pub fn any_or_all<'a>(test: Tree<'a, pg_sys::ScalarArrayOpExpr>, folded: Option<Tree<'a>>) -> Option<Tree<'a>> {
    let [left, array] = test.args().exactly()?;
    let array = folded.unwrap_or(array);
    let elements: Vec<Tree> = match array.downcast::<pg_sys::Const>() {
        Some(array) => array.elements()?.into_iter().map(Tree::node).collect(),
        None => {
            let array = array.downcast::<pg_sys::ArrayExpr>()?;
            (!array.multidims()).then(|| array.elements().to_vec())?
        }
    };
    (1..=ELEMENTS_MAX).contains(&elements.len()).then_some(())?;
    let build = test.builder();
    // SAFETY: the operator compares a value of the left operand's type with an element of the array.
    let compare = |value: Tree<'a>, element: Tree<'a>| unsafe {
        build.comparison(test.opno(), test.inputcollid(), value, element)
    };
    // Callers assume that only the operands of ANY and ALL can fail, and OR would skip some of them.
    let placeholder = build.var(1, 1, (left.type_oid(), -1, pg_sys::InvalidOid)).node();
    if elements.iter().any(|element| raising::may_raise(compare(placeholder, *element), Values::Examined)) {
        return None;
    }
    let comparisons = elements.into_iter().map(|element| compare(left, element));
    Some(if test.use_or() { build.or(comparisons) } else { build.and(comparisons) })
}

/// Turns `(a, b) > (x, y)` into `a >= x AND (a > x OR b > y)`, whose first part can prune files.
pub fn row_comparison(test: Tree<pg_sys::RowCompareExpr>) -> Option<Tree> {
    use pg_sys::{
        BTGreaterEqualStrategyNumber, BTGreaterStrategyNumber, BTLessEqualStrategyNumber, BTLessStrategyNumber,
    };
    let (build, operators) = (test.builder(), test.opnos());
    let column = |at: usize, operator| {
        let (left, right) = (test.largs().at(at), test.rargs().at(at));
        // SAFETY: the operator is that of the column, or a member of its B-tree family with the same input types.
        unsafe { build.comparison(operator, test.inputcollids().at(at), left, right) }
    };
    let last = operators.len() - 1;
    (0..last).rev().try_fold(column(last, operators.at(last)), |rest, at| {
        let member = functions::FamilyMember::of(operators.at(at), test.opfamilies().at(at));
        let [strict, weak] = match member.strategy <= BTLessEqualStrategyNumber {
            true => [BTLessStrategyNumber, BTLessEqualStrategyNumber],
            false => [BTGreaterStrategyNumber, BTGreaterEqualStrategyNumber],
        }
        .map(|strategy| member.with_strategy(strategy));
        (![strict, weak].contains(&pg_sys::InvalidOid)).then(|| {
            let decided = build.or([column(at, strict), rest]);
            build.and([column(at, weak), decided])
        })
    })
}

/// Turns `greatest(a, b)` of numerics into `CASE WHEN b IS NULL OR a >= b THEN a ELSE b END`, which keeps the scale of
/// the chosen value.
pub fn extreme_numeric(extreme: Tree<pg_sys::MinMaxExpr>) -> Option<Tree> {
    let (build, arguments) = (extreme.builder(), extreme.args());
    (extreme.minmaxtype() == pg_sys::NUMERICOID && arguments.len() <= EXTREME_ARGUMENTS_MAX).then_some(())?;
    let is_greatest = extreme.op() == pg_sys::MinMaxOp::IS_GREATEST;
    let operator = if is_greatest { NUMERIC_GREATER_OR_EQUAL } else { NUMERIC_LESS_OR_EQUAL };
    arguments.into_iter().reduce(|best, next| {
        // SAFETY: both operands are numerics.
        let is_better = unsafe { build.comparison(operator, pg_sys::InvalidOid, best, next) };
        build.case(build.or([build.is_null(next), is_better]), best, Some(next))
    })
}

/// Rewrites `=` or `<>` of a string and a value of type `name`, as in `owner = current_user`, to one of two strings. `known`
/// returns the expression for an operand that depends on no row.
pub fn comparison_with_name<'a>(
    call: Tree<'a, pg_sys::OpExpr>,
    known: impl FnOnce(Tree<'a>) -> Option<Tree<'a>>,
) -> Option<Tree<'a>> {
    let (operator, text, name) = match (call.function().to_u32(), call.args().exactly()?) {
        (pg_sys::F_TEXTEQNAME, [text, name]) | (pg_sys::F_NAMEEQTEXT, [name, text]) => (TEXT_EQUAL, text, name),
        (pg_sys::F_TEXTNENAME, [text, name]) | (pg_sys::F_NAMENETEXT, [name, text]) => (TEXT_NOT_EQUAL, text, name),
        _ => return None,
    };
    let name = known(name).filter(|_| call.inputcollid() != pg_sys::InvalidOid)?.cast_to(pg_sys::TEXTOID)?;
    // SAFETY: both operands are strings.
    Some(unsafe { call.builder().comparison(operator, call.inputcollid(), text, name) })
}
