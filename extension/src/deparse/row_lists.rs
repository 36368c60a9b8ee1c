//! Long row-valued IN lists, such as `(a, b) IN ((1, 2), …)`, which the parser expands to an OR of ANDs.
//!
//! The engine's planning time is quadratic in their length. It therefore receives one IN list per column, which matches
//! a superset of the rows, and PostgreSQL rechecks the original condition.

use pgrx::pg_sys;

use crate::pg::{functions, tree::Tree};

/// The longest list that is sent unchanged.
const PAIRS_MAX: usize = 50;

/// Derives per-column lists from a long row-valued list. Returns `None` for any other condition.
pub fn lists(condition: Tree) -> Option<Vec<Tree>> {
    let either = condition.downcast::<pg_sys::BoolExpr>()?;
    let arms = either.args();
    if either.boolop() != pg_sys::BoolExprType::OR_EXPR || arms.len() <= PAIRS_MAX {
        return None;
    }
    let arms: Vec<_> = arms.iter().map(|arm| equalities(arm)).collect();
    let lists: Vec<_> = arms[0].iter().filter_map(|first| list(*first, &arms)).collect();
    (!lists.is_empty()).then_some(lists)
}

/// A conjunct of the form `column = constant`, with its two operands.
type Equality<'a> = (Tree<'a, pg_sys::OpExpr>, Tree<'a>, Tree<'a, pg_sys::Const>);

fn equalities<'a>(arm: Tree<'a>) -> Vec<Equality<'a>> {
    let equality = |part: Tree<'a>| {
        let comparison = part.downcast::<pg_sys::OpExpr>()?;
        let [left, right] = comparison.args().exactly()?;
        let value = right.downcast::<pg_sys::Const>()?;
        let is_equality = functions::restriction_estimator(comparison.opno()) == pg_sys::Oid::from(pg_sys::F_EQSEL);
        (is_equality && !value.constisnull()).then_some((comparison, left, value))
    };
    let all = arm.downcast::<pg_sys::BoolExpr>().filter(|all| all.boolop() == pg_sys::BoolExprType::AND_EXPR);
    all.map_or(vec![arm], |all| all.args().to_vec()).into_iter().filter_map(equality).collect()
}

/// Builds `column = ANY (constants of all arms)`, if every arm compares the column in the same way.
fn list<'a>(first: Equality<'a>, arms: &[Vec<Equality<'a>>]) -> Option<Tree<'a>> {
    let (comparison, column, like) = first;
    let same = |other: &&Equality| {
        other.0.opno() == comparison.opno()
            && other.0.inputcollid() == comparison.inputcollid()
            && other.2.consttype() == like.consttype()
            && other.1.equals(column)
    };
    let values: Option<Vec<_>> = arms.iter().map(|arm| arm.iter().find(same).map(|found| found.2)).collect();
    let build = column.builder();
    let any = pg_sys::ScalarArrayOpExpr {
        opno: comparison.opno(),
        opfuncid: comparison.opfuncid(),
        useOr: true,
        inputcollid: comparison.inputcollid(),
        args: build.list([column, build.array(&values?)?.node()]).as_ptr(),
        ..Default::default()
    };
    // SAFETY: the operator already compares the column with each element of the array.
    Some(unsafe { build.make(any) }.node())
}
