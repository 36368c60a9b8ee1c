//! Divides the statistical aggregates of floating-point numbers into partial results.
//!
//! PostgreSQL computes them from a state that holds a count, sums, and sums of squared deviations. The lower query
//! returns the parts of that state. The upper one merges the states with the functions of parallel aggregation, and
//! applies the aggregate's own final function.
//!
//! Rounding gives the states of a constant argument slightly different means, which would turn an undefined correlation
//! into an arbitrary number. The lower query therefore also returns the range of each argument.

use pgrx::pg_sys::{
    self, Aggref, F_REGR_AVGX, F_REGR_AVGY, F_REGR_COUNT, F_REGR_SXX, F_REGR_SXY, F_REGR_SYY, FLOAT8ARRAYOID,
    FLOAT8OID, Oid,
};

use super::{
    combine::{aggregate, apply, cast, float_array, is_not_null, or_zero},
    quals,
};
use crate::pg::{
    catalog, functions, node,
    tree::{Tree, Walk},
};

/// An element of the state.
struct Element {
    aggregate: u32,
    /// The state holds the product of the aggregate and the count.
    is_mean: bool,
    /// The positions of the arguments that make the element zero if they are constant.
    spread_of: &'static [usize],
}

const fn element(aggregate: u32, is_mean: bool, spread_of: &'static [usize]) -> Element {
    Element { aggregate, is_mean, spread_of }
}

const OF_ONE: [Element; 3] = [
    element(pg_sys::F_COUNT_ANY, false, &[]),
    element(pg_sys::F_SUM_FLOAT8, false, &[]),
    element(pg_sys::F_VAR_POP_FLOAT8, true, &[0]),
];

/// The arguments are Y and X, in that order.
const OF_TWO: [Element; 6] = [
    element(F_REGR_COUNT, false, &[]),
    element(F_REGR_AVGX, true, &[]),
    element(F_REGR_SXX, false, &[1]),
    element(F_REGR_AVGY, true, &[]),
    element(F_REGR_SYY, false, &[0]),
    element(F_REGR_SXY, false, &[0, 1]),
];

const EXTREMES: [u32; 2] = [pg_sys::F_MIN_FLOAT8, pg_sys::F_MAX_FLOAT8];

pub struct Moments<'a> {
    /// The aggregates of the lower query: one for each element, and then the extremes of each argument.
    pub parts: Vec<Tree<'a, Aggref>>,
    elements: &'static [Element],
    merge: Oid,
    finish: Oid,
}

impl<'a> Moments<'a> {
    /// Returns `None` for any other aggregate, for one with a subquery, and before the extension's objects have been
    /// updated. The call must have neither DISTINCT nor ORDER BY.
    pub fn of(call: Tree<'a, Aggref>) -> Option<Self> {
        (call.aggfnoid().to_u32() < pg_sys::FirstGenbkiObjectId).then_some(())?;
        let (transition, finish) = catalog::aggregate_functions(call.aggfnoid())?;
        let (name, elements): (_, &[Element]) = match transition.to_u32() {
            pg_sys::F_FLOAT4_ACCUM | pg_sys::F_FLOAT8_ACCUM => (c"_merge_moments", &OF_ONE),
            pg_sys::F_FLOAT8_REGR_ACCUM => (c"_merge_comoments", &OF_TWO),
            _ => return None,
        };
        // Each of the up to ten parts would get its own copy of a subquery, to be planned and run.
        (!call.has_subplans()).then_some(())?;
        let merge = functions::of_extension(name, &[FLOAT8ARRAYOID])?;
        let arguments = || -> Vec<_> { call.args().iter().map(|entry| cast(entry.expr().copy(), FLOAT8OID)).collect() };
        let filter = || call.aggfilter().map(Tree::copy);
        let mut parts: Vec<_> =
            elements.iter().map(|element| aggregate(element.aggregate, &arguments(), filter())).collect();
        for at in 0..arguments().len() {
            parts.extend(EXTREMES.map(|extreme| {
                let mut others = arguments();
                let value = others.remove(at);
                let filter =
                    others.into_iter().fold(filter(), |all, other| Some(quals::guarded(all, is_not_null(other))));
                aggregate(extreme, &[value], filter)
            }));
        }
        Some(Self { parts, elements, merge, finish })
    }

    /// Computes the result from the lower query's column for each of the parts.
    pub fn result(&self, columns: &[Tree<'a>]) -> Tree<'a> {
        let (parts, extremes) = columns.split_at(self.elements.len());
        let count = || cast(parts[0].copy(), FLOAT8OID);
        let part = |(column, element): (&Tree<'a>, &Element)| match element.is_mean {
            true => or_zero(apply(pg_sys::F_FLOAT8MUL, &[*column, count()])),
            false => or_zero(cast(*column, FLOAT8OID)),
        };
        let state = float_array(parts[0].builder(), parts.iter().zip(self.elements).map(part));
        let merged = aggregate(self.merge.to_u32(), &[state], None).node();
        let corrected = |(element, position): (&Element, i32)| {
            let is_constant = |at: &usize| is_constant(&extremes[2 * at..][..2]);
            let value = subscript(merged.copy(), position);
            element.spread_of.iter().map(is_constant).fold(value, |value, is_constant| zero_if(is_constant, value))
        };
        apply(self.finish.to_u32(), &[float_array(merged.builder(), self.elements.iter().zip(1..).map(corrected))])
    }
}

/// Tests whether the least of the minimums equals the greatest of the maximums.
fn is_constant<'a>(columns: &[Tree<'a>]) -> Tree<'a> {
    let extreme = |at: usize| aggregate(EXTREMES[at], &[columns[at].copy()], None).node();
    apply(pg_sys::F_FLOAT8EQ, &[extreme(0), extreme(1)])
}

/// Builds `CASE WHEN condition THEN value - value ELSE value END`, which keeps the NaN of infinite arguments.
fn zero_if<'a>(condition: Tree<'a>, value: Tree<'a>) -> Tree<'a> {
    value.builder().case(condition, apply(pg_sys::F_FLOAT8MI, &[value.copy(), value.copy()]), Some(value))
}

fn subscript(array: Tree, position: i32) -> Tree {
    assert!(array.type_oid() == FLOAT8ARRAYOID, "the state is an array of float8");
    // SAFETY: the node is new, and `array` is of type float8[].
    unsafe {
        let index = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, position.into(), false, true);
        let element = node::make::<pg_sys::SubscriptingRef>();
        ((*element).refcontainertype, (*element).refelemtype) = (FLOAT8ARRAYOID, FLOAT8OID);
        ((*element).refrestype, (*element).reftypmod) = (FLOAT8OID, -1);
        ((*element).refexpr, (*element).refupperindexpr) = (array.as_ptr().cast(), node::list([index]));
        Tree::new(element).node()
    }
}
