//! Builds the expressions that combine the partial results of an aggregate.

use pgrx::pg_sys::{self, Aggref, FLOAT4OID, FLOAT8OID, INT2OID, INT4OID, INT8OID, INTERVALOID, NUMERICOID, Node, Oid};

use crate::pg::{catalog, node};

/// How the partial results of an aggregate are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Count,
    Sum,
    /// It is computed from a sum and a count.
    Average,
    /// The aggregate is applied again and ignores duplicates, as `min` and `bool_and` do.
    Extreme,
}

pub fn kind(function: Oid) -> Option<Kind> {
    // SAFETY: the syscache lookup accepts any OID, and `text` accepts null.
    let name = unsafe { catalog::text(pg_sys::get_func_name(function)) };
    match name.as_str() {
        _ if function.to_u32() >= pg_sys::FirstGenbkiObjectId => None,
        "count" | "regr_count" => Some(Kind::Count),
        "sum" => Some(Kind::Sum),
        "avg" => Some(Kind::Average),
        "min" | "max" | "bool_and" | "bool_or" | "every" | "bit_and" | "bit_or" => Some(Kind::Extreme),
        _ => None,
    }
}

/// Builds a call of an aggregate that uses no collation.
pub(super) unsafe fn aggregate(function: u32, result: Oid, arguments: &[*mut Node], filter: *mut Node) -> *mut Aggref {
    // SAFETY: the node is new, and the expressions are valid.
    unsafe {
        let call = node::make::<Aggref>();
        ((*call).aggfnoid, (*call).aggtype, (*call).aggkind) = (function.into(), result, b'n' as std::ffi::c_char);
        (*call).aggargtypes = node::oid_list(arguments.iter().map(|value| pg_sys::exprType(*value)));
        let entry =
            |(value, at): (&*mut Node, i16)| pg_sys::makeTargetEntry(value.cast(), at, std::ptr::null_mut(), false);
        (*call).args = node::list(arguments.iter().zip(1..).map(entry));
        ((*call).aggstar, (*call).aggfilter) = (arguments.is_empty(), filter.cast());
        ((*call).aggno, (*call).aggtransno, (*call).location) = (-1, -1, -1);
        call
    }
}

/// `count(*)`
pub fn count_rows() -> *mut Node {
    // SAFETY: the call has no argument.
    unsafe { aggregate(pg_sys::F_COUNT_, INT8OID, &[], std::ptr::null_mut()) }.cast()
}

/// Sums a value of any type that has an average, or `money`.
unsafe fn sum(value: *mut Node, filter: *mut Node) -> *mut Aggref {
    // SAFETY: the function is chosen by the type of the value.
    unsafe {
        let (function, result) = match pg_sys::exprType(value) {
            INT2OID => (pg_sys::F_SUM_INT2, INT8OID),
            INT4OID => (pg_sys::F_SUM_INT4, INT8OID),
            INT8OID => (pg_sys::F_SUM_INT8, NUMERICOID),
            FLOAT4OID => (pg_sys::F_SUM_FLOAT4, FLOAT4OID),
            FLOAT8OID => (pg_sys::F_SUM_FLOAT8, FLOAT8OID),
            INTERVALOID => (pg_sys::F_SUM_INTERVAL, INTERVALOID),
            pg_sys::MONEYOID => (pg_sys::F_SUM_MONEY, pg_sys::MONEYOID),
            _ => (pg_sys::F_SUM_NUMERIC, NUMERICOID),
        };
        aggregate(function, result, &[value], filter)
    }
}

/// Applies one of the casts between number types that this module needs.
pub(super) unsafe fn cast(value: *mut Node, to: Oid) -> *mut Node {
    // SAFETY: the function is chosen by both types.
    unsafe {
        let function = match (pg_sys::exprType(value), to) {
            (INT2OID, INT8OID) => pg_sys::F_INT8_INT2,
            (INT4OID, INT8OID) => pg_sys::F_INT8_INT4,
            (NUMERICOID, INT8OID) => pg_sys::F_INT8_NUMERIC,
            (INT8OID, NUMERICOID) => pg_sys::F_NUMERIC_INT8,
            (INT8OID, FLOAT8OID) => pg_sys::F_FLOAT8_INT8,
            (FLOAT4OID, FLOAT8OID) => pg_sys::F_FLOAT8_FLOAT4,
            (FLOAT8OID, FLOAT4OID) => pg_sys::F_FLOAT4_FLOAT8,
            _ => return value,
        };
        node::call(function, to, &[value])
    }
}

/// `coalesce(value, 0)` for an eight-byte type whose zero has no bit set.
pub(super) unsafe fn or_zero(value: *mut Node) -> *mut Node {
    // SAFETY: the node is new, and the constant has the type of the value.
    unsafe {
        let either = node::make::<pg_sys::CoalesceExpr>();
        let ty = pg_sys::exprType(value);
        let zero = pg_sys::makeConst(ty, -1, pg_sys::InvalidOid, 8, 0_i64.into(), false, true);
        ((*either).coalescetype, (*either).args, (*either).location) = (ty, node::list([value, zero.cast()]), -1);
        either.cast()
    }
}

pub(super) unsafe fn is_not_null(value: *mut Node) -> *mut Node {
    // SAFETY: only the new node is modified.
    unsafe {
        let test = node::make::<pg_sys::NullTest>();
        ((*test).arg, (*test).nulltesttype, (*test).location) = (value.cast(), pg_sys::NullTestType::IS_NOT_NULL, -1);
        test.cast()
    }
}

pub(super) unsafe fn float_array(elements: impl IntoIterator<Item = *mut Node>) -> *mut Node {
    // SAFETY: the node is new, and the elements are of type float8.
    unsafe {
        let array = node::make::<pg_sys::ArrayExpr>();
        ((*array).array_typeid, (*array).element_typeid, (*array).location) = (pg_sys::FLOAT8ARRAYOID, FLOAT8OID, -1);
        (*array).elements = node::list(elements);
        array.cast()
    }
}

/// Returns the argument of an aggregate that has exactly one.
unsafe fn argument(call: *mut Aggref) -> Option<*mut Node> {
    // SAFETY: the arguments of an aggregate are TargetEntry nodes.
    unsafe {
        let [entry] = node::members::<pg_sys::TargetEntry>((*call).args)[..] else { return None };
        Some((*entry).expr.cast())
    }
}

/// Returns the sum and the count of an average.
///
/// # Safety
/// `call` is a valid call of `avg`.
pub unsafe fn parts_of_average(call: *mut Aggref) -> (*mut Aggref, *mut Aggref) {
    // SAFETY: `avg` has one argument, and the new calls get copies.
    unsafe {
        let value = || node::copy(argument(call).unwrap_or_default());
        let filter = || node::copy((*call).aggfilter).cast();
        // The average of `real` values is computed in double precision.
        let summand = if (*call).aggtype == FLOAT8OID { cast(value(), FLOAT8OID) } else { value() };
        (sum(summand, filter()), aggregate(pg_sys::F_COUNT_ANY, INT8OID, &[value()], filter()))
    }
}

/// Divides as `avg` does. Without rows the sum is NULL, so there is no division by zero.
///
/// # Safety
/// The expressions combine the [`parts_of_average`] of an average with the type `result`.
pub unsafe fn average(result: Oid, sum: *mut Node, count: *mut Node) -> *mut Node {
    // SAFETY: each function gets the types that it declares.
    unsafe {
        match result {
            NUMERICOID => node::call(pg_sys::F_NUMERIC_DIV, result, &[cast(sum, result), cast(count, result)]),
            INTERVALOID => node::call(pg_sys::F_INTERVAL_DIV, result, &[sum, cast(count, FLOAT8OID)]),
            // The final function of `avg` does not report underflow, as division does. It ignores the third element.
            _ => {
                let count = cast(count, result);
                node::call(pg_sys::F_FLOAT8_AVG, result, &[float_array([count, or_zero(sum), node::copy(count)])])
            }
        }
    }
}

/// Combines the partial results of `call` in `column`, for the groups that pass `filter`.
///
/// # Safety
/// `call` is a valid aggregate of this kind, `column` has its type, and `filter` is null or a condition.
pub unsafe fn total(kind: Kind, call: *mut Aggref, column: *mut Node, filter: *mut Node) -> *mut Node {
    // SAFETY: the nodes are valid, and only new ones are modified.
    unsafe {
        match kind {
            Kind::Count => or_zero(cast(sum(column, filter).cast(), INT8OID)),
            Kind::Extreme => {
                let again = aggregate((*call).aggfnoid.to_u32(), (*call).aggtype, &[column], filter);
                ((*again).aggcollid, (*again).inputcollid) = ((*call).aggcollid, (*call).inputcollid);
                again.cast()
            }
            _ => cast(sum(column, filter).cast(), (*call).aggtype),
        }
    }
}

/// Computes a count or a sum whose argument stands for `size` rows.
///
/// # Safety
/// `call` is a valid aggregate of this kind in the upper query, and `size` is a `bigint`.
pub unsafe fn weighted(kind: Kind, call: *mut Aggref, size: *mut Node) -> Option<*mut Node> {
    // SAFETY: each function gets the types that it declares.
    unsafe {
        let (value, filter) = (argument(call)?, (*call).aggfilter.cast());
        if kind == Kind::Count {
            return Some(total(kind, call, size, super::quals::guarded(filter, is_not_null(value))));
        }
        let (function, ty) = match pg_sys::exprType(value) {
            INT2OID | INT4OID => (pg_sys::F_INT8MUL, INT8OID),
            INT8OID | NUMERICOID => (pg_sys::F_NUMERIC_MUL, NUMERICOID),
            FLOAT4OID | FLOAT8OID => (pg_sys::F_FLOAT8MUL, FLOAT8OID),
            _ => return None,
        };
        Some(total(kind, call, node::call(function, ty, &[cast(value, ty), cast(size, ty)]), filter))
    }
}
