//! Divides the statistical aggregates of floating-point numbers into partial results.
//!
//! PostgreSQL computes them from a state that holds a count, sums, and sums of squared deviations. The lower query
//! returns the parts of that state. The upper one merges the states with the functions of parallel aggregation, and
//! applies the aggregate's own final function.
//!
//! Rounding gives the states of a constant argument slightly different means, which would turn an undefined correlation
//! into an arbitrary number. The lower query therefore also returns the range of each argument.

use pgrx::pg_sys::{
    self, Aggref, BOOLOID, F_REGR_AVGX, F_REGR_AVGY, F_REGR_COUNT, F_REGR_SXX, F_REGR_SXY, F_REGR_SYY, FLOAT8ARRAYOID,
    FLOAT8OID, INT8OID, Node, Oid,
};

use super::{
    combine::{aggregate, cast, float_array, is_not_null, or_zero},
    quals,
};
use crate::pg::{catalog, node};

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

pub struct Moments {
    /// The aggregates of the lower query: one for each element, and then the extremes of each argument.
    pub parts: Vec<*mut Aggref>,
    elements: &'static [Element],
    merge: Oid,
    finish: Oid,
}

impl Moments {
    /// Returns `None` for any other aggregate, and before the extension's objects have been updated.
    ///
    /// # Safety
    /// `call` is a valid aggregate without DISTINCT and ORDER BY.
    pub unsafe fn of(call: *mut Aggref) -> Option<Self> {
        // SAFETY: the arguments are TargetEntry nodes of floating-point types, and each new call gets copies.
        unsafe {
            ((*call).aggfnoid.to_u32() < pg_sys::FirstGenbkiObjectId).then_some(())?;
            let (transition, finish) = catalog::aggregate_functions((*call).aggfnoid)?;
            let (name, elements): (_, &[Element]) = match transition.to_u32() {
                pg_sys::F_FLOAT4_ACCUM | pg_sys::F_FLOAT8_ACCUM => (c"_merge_moments", &OF_ONE),
                pg_sys::F_FLOAT8_REGR_ACCUM => (c"_merge_comoments", &OF_TWO),
                _ => return None,
            };
            let merge = catalog::extension_function(name, &[FLOAT8ARRAYOID])?;
            let arguments = || -> Vec<_> {
                let entries = node::members::<pg_sys::TargetEntry>((*call).args).into_iter();
                entries.map(|entry| cast(node::copy((*entry).expr).cast(), FLOAT8OID)).collect()
            };
            let filter = || node::copy((*call).aggfilter).cast();
            let part = |(at, element): (usize, &Element)| {
                aggregate(element.aggregate, if at == 0 { INT8OID } else { FLOAT8OID }, &arguments(), filter())
            };
            let mut parts: Vec<_> = elements.iter().enumerate().map(part).collect();
            for at in 0..arguments().len() {
                parts.extend(EXTREMES.map(|extreme| {
                    let mut others = arguments();
                    let value = others.remove(at);
                    let filter =
                        others.into_iter().fold(filter(), |all, other| quals::guarded(all, is_not_null(other)));
                    aggregate(extreme, FLOAT8OID, &[value], filter)
                }));
            }
            Some(Self { parts, elements, merge, finish })
        }
    }

    /// Computes the result from the lower query's column for each of the parts.
    ///
    /// # Safety
    /// The columns have the types of the parts.
    pub unsafe fn result(&self, columns: &[*mut Node]) -> *mut Node {
        let (parts, extremes) = columns.split_at(self.elements.len());
        // SAFETY: each function gets the types that it declares.
        unsafe {
            let count = || cast(node::copy(parts[0]), FLOAT8OID);
            let part = |(column, element): (&*mut Node, &Element)| match element.is_mean {
                true => or_zero(node::call(pg_sys::F_FLOAT8MUL, FLOAT8OID, &[*column, count()])),
                false => or_zero(cast(*column, FLOAT8OID)),
            };
            let state = float_array(parts.iter().zip(self.elements).map(part));
            let merged: *mut Node =
                aggregate(self.merge.to_u32(), FLOAT8ARRAYOID, &[state], std::ptr::null_mut()).cast();
            let corrected = |(element, position): (&Element, i32)| {
                let is_constant = |at: &usize| is_constant(&extremes[2 * at..][..2]);
                let value = subscript(node::copy(merged), position);
                element.spread_of.iter().map(is_constant).fold(value, |value, is_constant| zero_if(is_constant, value))
            };
            node::call(self.finish.to_u32(), FLOAT8OID, &[float_array(self.elements.iter().zip(1..).map(corrected))])
        }
    }
}

/// Tests whether the least of the minimums equals the greatest of the maximums.
unsafe fn is_constant(columns: &[*mut Node]) -> *mut Node {
    // SAFETY: both columns are of type float8.
    unsafe {
        let extreme = |at: usize| aggregate(EXTREMES[at], FLOAT8OID, &[node::copy(columns[at])], std::ptr::null_mut());
        node::call(pg_sys::F_FLOAT8EQ, BOOLOID, &[extreme(0).cast(), extreme(1).cast()])
    }
}

/// Builds `CASE WHEN condition THEN value - value ELSE value END`, which keeps the NaN of infinite arguments.
unsafe fn zero_if(condition: *mut Node, value: *mut Node) -> *mut Node {
    // SAFETY: the nodes are new, and `value` is of type float8.
    unsafe {
        let branch = node::make::<pg_sys::CaseWhen>();
        let zero = node::call(pg_sys::F_FLOAT8MI, FLOAT8OID, &[node::copy(value), node::copy(value)]);
        ((*branch).expr, (*branch).result) = (condition.cast(), zero.cast());
        let case = node::make::<pg_sys::CaseExpr>();
        ((*case).casetype, (*case).args, (*case).defresult) = (FLOAT8OID, node::list([branch]), value.cast());
        case.cast()
    }
}

unsafe fn subscript(array: *mut Node, position: i32) -> *mut Node {
    // SAFETY: the node is new, and `array` is of type float8[].
    unsafe {
        let index = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, position.into(), false, true);
        let element = node::make::<pg_sys::SubscriptingRef>();
        ((*element).refcontainertype, (*element).refelemtype) = (FLOAT8ARRAYOID, FLOAT8OID);
        ((*element).refrestype, (*element).reftypmod) = (FLOAT8OID, -1);
        ((*element).refexpr, (*element).refupperindexpr) = (array.cast(), node::list([index]));
        element.cast()
    }
}
