//! Rewrites expressions to equivalent ones that consist of comparisons, AND, OR and CASE.

use pgrx::pg_sys::{self, BoolExprType, Node, Oid};

use super::raising::{self, Values};
use crate::pg::{io, node};

/// Longer lists are left to PostgreSQL, because each element repeats the other operand.
const ELEMENTS_MAX: usize = 50;
/// Each further argument triples the size of `greatest` and `least`.
const EXTREME_ARGUMENTS_MAX: usize = 4;
const NUMERIC_LESS_OR_EQUAL: Oid = Oid::from_u32(1755);
const NUMERIC_GREATER_OR_EQUAL: Oid = Oid::from_u32(1757);

unsafe fn comparison(operator: Oid, collation: Oid, left: *mut Node, right: *mut Node) -> *mut Node {
    // SAFETY: the operator returns a boolean, and gets copies of the operands.
    unsafe {
        let (left, right) = (node::copy(left).cast(), node::copy(right).cast());
        pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, left, right, pg_sys::InvalidOid, collation).cast()
    }
}

/// Turns `x op ANY (array)` into an OR, and ALL into an AND. `folded` replaces the array if that depends on no row.
///
/// # Safety
/// Both are valid expressions.
pub unsafe fn any_or_all(test: *mut pg_sys::ScalarArrayOpExpr, folded: Option<*mut Node>) -> Option<*mut Node> {
    // SAFETY: the node has two arguments, and each cast follows a check of the tag.
    unsafe {
        let [left, array] = node::members::<Node>((*test).args)[..] else { return None };
        let array = folded.unwrap_or(array);
        let elements: Vec<*mut Node> = match node::cast::<pg_sys::Const>(array) {
            Some(array) if !(*array).constisnull => {
                let ty = pg_sys::get_element_type((*array).consttype);
                let (length, by_value) = (pg_sys::get_typlen(ty).into(), pg_sys::get_typbyval(ty));
                let constant = |value: Option<pg_sys::Datum>| {
                    let datum = value.unwrap_or(pg_sys::Datum::null());
                    pg_sys::makeConst(ty, -1, (*array).constcollid, length, datum, value.is_none(), by_value).cast()
                };
                io::array_elements((*array).constvalue).into_iter().map(constant).collect()
            }
            _ => {
                let array = node::cast::<pg_sys::ArrayExpr>(array)?;
                (!(*array).multidims).then(|| node::members((*array).elements))?
            }
        };
        (1..=ELEMENTS_MAX).contains(&elements.len()).then_some(())?;
        let each = |element: &*mut Node| comparison((*test).opno, (*test).inputcollid, left, *element);
        // Callers assume that only the operands of ANY and ALL can fail, and OR would skip some of them.
        let can_fail = |element: &*mut Node| {
            let placeholder = pg_sys::makeVar(1, 1, pg_sys::exprType(left), -1, pg_sys::InvalidOid, 0).cast();
            raising::may_raise(comparison((*test).opno, (*test).inputcollid, placeholder, *element), Values::Examined)
        };
        let kind = if (*test).useOr { BoolExprType::OR_EXPR } else { BoolExprType::AND_EXPR };
        (!elements.iter().any(can_fail)).then(|| node::connective(kind, elements.iter().map(each)))
    }
}

/// Turns `(a, b) > (x, y)` into `a >= x AND (a > x OR b > y)`, whose first part can prune files.
///
/// # Safety
/// `test` is a valid expression.
pub unsafe fn row_comparison(test: *mut pg_sys::RowCompareExpr) -> Option<*mut Node> {
    use pg_sys::{
        BTGreaterEqualStrategyNumber, BTGreaterStrategyNumber, BTLessEqualStrategyNumber, BTLessStrategyNumber,
    };
    // SAFETY: all lists of the node have one entry for each column, and each operator belongs to its B-tree family.
    unsafe {
        let (operators, families) = (node::oids((*test).opnos), node::oids((*test).opfamilies));
        let (left, right) = (node::members::<Node>((*test).largs), node::members::<Node>((*test).rargs));
        let collations = node::oids((*test).inputcollids);
        let column = |at: usize, operator| comparison(operator, collations[at], left[at], right[at]);
        let last = operators.len() - 1;
        (0..last).rev().try_fold(column(last, operators[last]), |rest, at| {
            let (mut strategy, mut one, mut other) = (0, pg_sys::InvalidOid, pg_sys::InvalidOid);
            let (operator, family) = (operators[at], families[at]);
            pg_sys::get_op_opfamily_properties(
                operator,
                family,
                false,
                &raw mut strategy,
                &raw mut one,
                &raw mut other,
            );
            let [strict, weak] = match strategy as u32 <= BTLessEqualStrategyNumber {
                true => [BTLessStrategyNumber, BTLessEqualStrategyNumber],
                false => [BTGreaterStrategyNumber, BTGreaterEqualStrategyNumber],
            }
            .map(|strategy| pg_sys::get_opfamily_member(family, one, other, strategy as i16));
            (![strict, weak].contains(&pg_sys::InvalidOid)).then(|| {
                let decided = node::connective(BoolExprType::OR_EXPR, [column(at, strict), rest]);
                node::connective(BoolExprType::AND_EXPR, [column(at, weak), decided])
            })
        })
    }
}

/// Turns `greatest(a, b)` of numerics into `CASE WHEN b IS NULL OR a >= b THEN a ELSE b END`, which keeps the scale of
/// the chosen value.
///
/// # Safety
/// `extreme` is a valid expression.
pub unsafe fn extreme_numeric(extreme: *mut pg_sys::MinMaxExpr) -> Option<*mut Node> {
    // SAFETY: the new nodes get the tags of their types, and the arguments are not modified.
    unsafe {
        let arguments = node::members::<Node>((*extreme).args);
        ((*extreme).minmaxtype == pg_sys::NUMERICOID && arguments.len() <= EXTREME_ARGUMENTS_MAX).then_some(())?;
        let is_greatest = (*extreme).op == pg_sys::MinMaxOp::IS_GREATEST;
        let operator = if is_greatest { NUMERIC_GREATER_OR_EQUAL } else { NUMERIC_LESS_OR_EQUAL };
        arguments.into_iter().reduce(|best, next| {
            let is_null = node::make::<pg_sys::NullTest>();
            ((*is_null).arg, (*is_null).nulltesttype) = (next.cast(), pg_sys::NullTestType::IS_NULL);
            let stays = [is_null.cast(), comparison(operator, pg_sys::InvalidOid, best, next)];
            let branch = node::make::<pg_sys::CaseWhen>();
            ((*branch).expr, (*branch).result) = (node::connective(BoolExprType::OR_EXPR, stays).cast(), best.cast());
            let case = node::make::<pg_sys::CaseExpr>();
            ((*case).casetype, (*case).args, (*case).defresult) =
                (pg_sys::NUMERICOID, node::list([branch]), next.cast());
            case.cast()
        })
    }
}
