//! Divides the statistical aggregates of floating-point numbers into partial results.
//!
//! PostgreSQL computes them from a state that holds a count, sums, and sums of squared deviations. The lower query
//! returns the parts of that state. The upper one merges the states with the functions of parallel aggregation, and
//! applies the aggregate's own final function.

use pgrx::pg_sys::{self, Aggref, FLOAT8ARRAYOID, FLOAT8OID, INT8OID, Node, NodeTag as Tag, Oid};

use super::combine::{aggregate, cast, or_zero};
use crate::pg::{catalog, node};

pub struct Moments {
    /// The aggregates that the lower query computes. The first is the count.
    pub parts: Vec<*mut Aggref>,
    /// For each part, whether the state holds its product with the count.
    is_mean: &'static [bool],
    merge: Oid,
    finish: Oid,
}

impl Moments {
    /// Returns `None` for any other aggregate, and before the extension's objects have been updated.
    ///
    /// # Safety
    /// `call` is a valid aggregate without DISTINCT and ORDER BY.
    pub unsafe fn of(call: *mut Aggref) -> Option<Self> {
        use pg_sys::{F_REGR_AVGX, F_REGR_AVGY, F_REGR_COUNT, F_REGR_SXX, F_REGR_SXY, F_REGR_SYY};
        // SAFETY: the arguments are TargetEntry nodes of floating-point types, and each new call gets copies.
        unsafe {
            ((*call).aggfnoid.to_u32() < pg_sys::FirstGenbkiObjectId).then_some(())?;
            let (transition, finish) = catalog::aggregate_functions((*call).aggfnoid)?;
            let (name, functions, is_mean): (_, &[u32], &[bool]) = match transition.to_u32() {
                pg_sys::F_FLOAT4_ACCUM | pg_sys::F_FLOAT8_ACCUM => (
                    c"_merge_moments",
                    &[pg_sys::F_COUNT_ANY, pg_sys::F_SUM_FLOAT8, pg_sys::F_VAR_POP_FLOAT8],
                    &[false, false, true],
                ),
                pg_sys::F_FLOAT8_REGR_ACCUM => (
                    c"_merge_comoments",
                    &[F_REGR_COUNT, F_REGR_AVGX, F_REGR_SXX, F_REGR_AVGY, F_REGR_SYY, F_REGR_SXY],
                    &[false, true, false, true, false, false],
                ),
                _ => return None,
            };
            let part = |(at, function): (usize, &u32)| {
                let entries = node::members::<pg_sys::TargetEntry>((*call).args).into_iter();
                let arguments: Vec<_> =
                    entries.map(|entry| cast(node::copy((*entry).expr).cast(), FLOAT8OID)).collect();
                let result = if at == 0 { INT8OID } else { FLOAT8OID };
                aggregate(*function, result, &arguments, node::copy((*call).aggfilter).cast())
            };
            let merge = catalog::extension_function(name, &[FLOAT8ARRAYOID])?;
            Some(Self { parts: functions.iter().enumerate().map(part).collect(), is_mean, merge, finish })
        }
    }

    /// Computes the result from the lower query's column for each of the parts.
    ///
    /// # Safety
    /// The columns have the types of the parts.
    pub unsafe fn result(&self, columns: &[*mut Node]) -> *mut Node {
        // SAFETY: each function gets the types that it declares.
        unsafe {
            let count = || cast(node::copy(columns[0]), FLOAT8OID);
            let element = |(column, is_mean): (&*mut Node, &bool)| match is_mean {
                true => or_zero(node::call(pg_sys::F_FLOAT8MUL, FLOAT8OID, &[*column, count()])),
                false => or_zero(cast(*column, FLOAT8OID)),
            };
            let state: *mut pg_sys::ArrayExpr = node::make(Tag::T_ArrayExpr);
            ((*state).array_typeid, (*state).element_typeid, (*state).location) = (FLOAT8ARRAYOID, FLOAT8OID, -1);
            (*state).elements = node::list(columns.iter().zip(self.is_mean).map(element));
            let merged = aggregate(self.merge.to_u32(), FLOAT8ARRAYOID, &[state.cast()], std::ptr::null_mut());
            node::call(self.finish.to_u32(), FLOAT8OID, &[merged.cast()])
        }
    }
}
