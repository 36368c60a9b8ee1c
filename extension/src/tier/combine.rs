//! Builds the expressions that combine the partial results of an aggregate.

use pgrx::pg_sys::{self, Aggref, FLOAT4OID, FLOAT8OID, INT2OID, INT4OID, INT8OID, INTERVALOID, NUMERICOID, Oid};

use crate::pg::{
    functions, node, syscache,
    tree::{Builder, Tree, or_null},
};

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
    let name = functions::name(function);
    match name.as_str() {
        _ if function.to_u32() >= pg_sys::FirstGenbkiObjectId => None,
        "count" | "regr_count" => Some(Kind::Count),
        "sum" => Some(Kind::Sum),
        "avg" => Some(Kind::Average),
        "min" | "max" | "bool_and" | "bool_or" | "every" | "bit_and" | "bit_or" => Some(Kind::Extreme),
        _ => None,
    }
}

/// Returns the result type of a function or an aggregate. Panics unless it declares the types of the arguments.
fn result_type(function: u32, arguments: &[Tree]) -> Oid {
    let declared = functions::argument_types(function.into());
    let accepts = |(ty, argument): (&Oid, &Tree)| *ty == pg_sys::ANYOID || *ty == argument.type_oid();
    assert!(
        declared.len() == arguments.len() && declared.iter().zip(arguments).all(accepts),
        "function {function} accepts its arguments"
    );
    syscache::read(function.into(), |row: &pg_sys::FormData_pg_proc| row.prorettype).expect("the function exists")
}

/// Builds a call of a function that uses no collation. Panics without an argument, or if one has the wrong type.
pub(super) fn apply<'a>(function: u32, arguments: &[Tree<'a>]) -> Tree<'a> {
    let result = result_type(function, arguments);
    // SAFETY: the arguments and the result have the types that the function declares.
    unsafe { arguments[0].builder().call(function, result, arguments) }
}

/// Like [`apply`] for an aggregate.
pub(super) fn aggregate<'a>(function: u32, arguments: &[Tree<'a>], filter: Option<Tree<'a>>) -> Tree<'a, Aggref> {
    aggregate_with(arguments[0].builder(), function, arguments, filter)
}

fn aggregate_with<'a>(
    build: Builder<'a>,
    function: u32,
    arguments: &[Tree<'a>],
    filter: Option<Tree<'a>>,
) -> Tree<'a, Aggref> {
    let fields = aggregate_fields(build, function.into(), result_type(function, arguments), arguments, filter);
    // SAFETY: the arguments and the result have the types that the aggregate declares.
    unsafe { build.make(fields) }
}

fn aggregate_fields(build: Builder, function: Oid, result: Oid, arguments: &[Tree], filter: Option<Tree>) -> Aggref {
    Aggref {
        aggfnoid: function,
        aggtype: result,
        aggkind: b'n' as std::ffi::c_char,
        aggargtypes: node::oid_list(arguments.iter().map(|value| value.type_oid())),
        args: build.list(arguments.iter().zip(1..).map(|(value, at)| build.unnamed_target(*value, at))).as_ptr(),
        aggstar: arguments.is_empty(),
        aggfilter: or_null(filter).cast(),
        aggno: -1,
        aggtransno: -1,
        location: -1,
        ..Default::default()
    }
}

/// `count(*)`
pub fn count_rows(build: Builder<'_>) -> Tree<'_> {
    aggregate_with(build, pg_sys::F_COUNT_, &[], None).node()
}

/// Sums a value of any type that has an average, or `money`. Panics for any other type.
fn sum<'a>(value: Tree<'a>, filter: Option<Tree<'a>>) -> Tree<'a, Aggref> {
    let function = match value.type_oid() {
        INT2OID => pg_sys::F_SUM_INT2,
        INT4OID => pg_sys::F_SUM_INT4,
        INT8OID => pg_sys::F_SUM_INT8,
        FLOAT4OID => pg_sys::F_SUM_FLOAT4,
        FLOAT8OID => pg_sys::F_SUM_FLOAT8,
        INTERVALOID => pg_sys::F_SUM_INTERVAL,
        pg_sys::MONEYOID => pg_sys::F_SUM_MONEY,
        _ => pg_sys::F_SUM_NUMERIC,
    };
    aggregate(function, &[value], filter)
}

/// Applies one of the casts between number types that this module needs.
pub(super) fn cast(value: Tree, to: Oid) -> Tree {
    let function = match (value.type_oid(), to) {
        (INT2OID, INT8OID) => pg_sys::F_INT8_INT2,
        (INT4OID, INT8OID) => pg_sys::F_INT8_INT4,
        (NUMERICOID, INT8OID) => pg_sys::F_INT8_NUMERIC,
        (INT8OID, NUMERICOID) => pg_sys::F_NUMERIC_INT8,
        (INT8OID, FLOAT8OID) => pg_sys::F_FLOAT8_INT8,
        (FLOAT4OID, FLOAT8OID) => pg_sys::F_FLOAT8_FLOAT4,
        (FLOAT8OID, FLOAT4OID) => pg_sys::F_FLOAT4_FLOAT8,
        _ => return value,
    };
    apply(function, &[value])
}

/// Builds `coalesce(value, 0)`. Panics unless the type is `bigint` or `double precision`.
pub(super) fn or_zero(value: Tree) -> Tree {
    let (build, ty) = (value.builder(), value.type_oid());
    assert!(ty == INT8OID || ty == FLOAT8OID, "the value is a number of eight bytes");
    // SAFETY: both types are passed by value, and their zero has no bit set.
    unsafe {
        let zero = Tree::new(pg_sys::makeConst(ty, -1, pg_sys::InvalidOid, 8, 0_i64.into(), false, true));
        let args = build.list([value, zero.node()]).as_ptr();
        build.make(pg_sys::CoalesceExpr { coalescetype: ty, args, location: -1, ..Default::default() }).node()
    }
}

pub(super) fn is_not_null(value: Tree) -> Tree {
    let (arg, nulltesttype) = (value.as_ptr().cast(), pg_sys::NullTestType::IS_NOT_NULL);
    // SAFETY: the test accepts an operand of any type.
    unsafe { value.builder().make(pg_sys::NullTest { arg, nulltesttype, location: -1, ..Default::default() }) }.node()
}

/// Builds an array. Panics unless the elements are of type `double precision`.
pub(super) fn float_array<'a>(build: Builder<'a>, elements: impl IntoIterator<Item = Tree<'a>>) -> Tree<'a> {
    let elements = build.list(elements);
    assert!(elements.iter().all(|element| element.type_oid() == FLOAT8OID), "the elements are of type float8");
    let array = pg_sys::ArrayExpr {
        array_typeid: pg_sys::FLOAT8ARRAYOID,
        element_typeid: FLOAT8OID,
        elements: elements.as_ptr(),
        location: -1,
        ..Default::default()
    };
    // SAFETY: the elements have the type that the node names.
    unsafe { build.make(array) }.node()
}

/// Returns the argument of an aggregate that has exactly one.
fn argument(call: Tree<Aggref>) -> Option<Tree> {
    let [entry] = call.args().exactly()?;
    Some(entry.expr())
}

/// Returns the sum and the count of an average.
pub fn parts_of_average(call: Tree<Aggref>) -> (Tree<Aggref>, Tree<Aggref>) {
    let value = || argument(call).expect("an average has one argument").copy();
    let filter = || call.aggfilter().map(Tree::copy);
    // The average of `real` values is computed in double precision.
    let summand = if call.aggtype() == FLOAT8OID { cast(value(), FLOAT8OID) } else { value() };
    (sum(summand, filter()), aggregate(pg_sys::F_COUNT_ANY, &[counted(value()).unwrap_or_else(value)], filter()))
}

/// Returns a part of a value that is NULL for the same rows, or `None` if there are no such rows. PostgreSQL would otherwise
/// compute the value once for its sum and once for its count, and arithmetic on numerics is slow.
fn counted(value: Tree<'_>) -> Option<Tree<'_>> {
    if value.downcast::<pg_sys::Const>().is_some_and(|constant| !constant.constisnull()) {
        return None;
    }
    let Some(operands) = deciding_operands(value) else { return Some(value) };
    let mut parts = operands.into_iter().filter_map(counted);
    match (parts.next(), parts.next()) {
        (only, None) => only,
        _ => Some(value),
    }
}

/// Returns the operands of a computation of a numeric whose result is NULL exactly if one of them is.
fn deciding_operands(value: Tree<'_>) -> Option<Vec<Tree<'_>>> {
    let (function, operands) = match value.downcast::<pg_sys::OpExpr>() {
        Some(call) => (call.function(), call.args().to_vec()),
        None => value.downcast::<pg_sys::FuncExpr>().map(|call| (call.funcid(), call.args().to_vec()))?,
    };
    let is_total = match function.to_u32() {
        pg_sys::F_NUMERIC_ADD | pg_sys::F_NUMERIC_SUB | pg_sys::F_NUMERIC_MUL | pg_sys::F_NUMERIC_DIV => true,
        pg_sys::F_NUMERIC_INT2 | pg_sys::F_NUMERIC_INT4 | pg_sys::F_NUMERIC_INT8 => true,
        // Most other fields of an infinite interval are NULL.
        pg_sys::F_EXTRACT_TEXT_INTERVAL => {
            let field = operands[0].downcast::<pg_sys::Const>().and_then(|field| field.text());
            field.is_some_and(|field| field.eq_ignore_ascii_case("epoch"))
        }
        _ => false,
    };
    is_total.then_some(operands)
}

/// Divides the [`parts_of_average`] as `avg` does. Without rows the sum is NULL, so there is no division by zero.
pub fn average<'a>(result: Oid, sum: Tree<'a>, count: Tree<'a>) -> Tree<'a> {
    match result {
        NUMERICOID => apply(pg_sys::F_NUMERIC_DIV, &[cast(sum, result), cast(count, result)]),
        INTERVALOID => apply(pg_sys::F_INTERVAL_DIV, &[sum, cast(count, FLOAT8OID)]),
        // The final function of `avg` does not report underflow, as division does. It ignores the third element.
        _ => {
            let count = cast(count, result);
            apply(pg_sys::F_FLOAT8_AVG, &[float_array(count.builder(), [count, or_zero(sum), count.copy()])])
        }
    }
}

/// Combines the partial results of `call` in `column`, for the groups that pass `filter`.
pub fn total<'a>(kind: Kind, call: Tree<'a, Aggref>, column: Tree<'a>, filter: Option<Tree<'a>>) -> Tree<'a> {
    match kind {
        Kind::Count => or_zero(cast(sum(column, filter).node(), INT8OID)),
        Kind::Extreme => {
            assert!(
                self::kind(call.aggfnoid()) == Some(kind) && column.type_oid() == call.aggtype(),
                "the column holds an extreme"
            );
            let mut again = aggregate_fields(call.builder(), call.aggfnoid(), call.aggtype(), &[column], filter);
            (again.aggcollid, again.inputcollid) = (call.aggcollid(), call.inputcollid());
            // SAFETY: an aggregate of this kind accepts the type of its own result.
            unsafe { call.builder().make(again) }.node()
        }
        _ => cast(sum(column, filter).node(), call.aggtype()),
    }
}

/// Computes a count or a sum whose argument stands for `size` rows.
pub fn weighted<'a>(kind: Kind, call: Tree<'a, Aggref>, size: Tree<'a>) -> Option<Tree<'a>> {
    let (value, filter) = (argument(call)?, call.aggfilter());
    if kind == Kind::Count {
        return Some(total(kind, call, size, Some(super::quals::guarded(filter, is_not_null(value)))));
    }
    let (function, ty) = match value.type_oid() {
        INT2OID | INT4OID => (pg_sys::F_INT8MUL, INT8OID),
        INT8OID | NUMERICOID => (pg_sys::F_NUMERIC_MUL, NUMERICOID),
        FLOAT4OID | FLOAT8OID => (pg_sys::F_FLOAT8MUL, FLOAT8OID),
        _ => return None,
    };
    Some(total(kind, call, apply(function, &[cast(value, ty), cast(size, ty)]), filter))
}
