//! Aggregates whose result is exact and has PostgreSQL's type. Sums of floats depend on the order of rows.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    compare,
    expression::{Decimals, Expr, Origin, Shippable, TOO_LONG, not_shippable},
    functions, number,
    statement::Statement,
    template::Template,
};
use crate::pg::node;

const DECIMALS_OF_MEAN: i8 = 6;
/// Squares of longer numbers leave no room for their sum in 38 digits.
const DIGITS_TO_SQUARE: u8 = 12;

/// A call with its FILTER.
struct Call {
    shape: Shape,
    argument: Option<Expr>,
    is_distinct: bool,
    /// The condition, or nothing.
    filter: Option<Template>,
    /// The window that it is computed over.
    over: Option<Template>,
}

impl Call {
    fn of(&self, function: &str, argument: &Template) -> Template {
        let distinct = if self.is_distinct { "DISTINCT " } else { "" };
        let mut sql = Template::format(&format!("{function}({distinct}{{}})"), &[argument]);
        if let Some(filter) = &self.filter {
            sql.append(Template::format(" FILTER (WHERE {})", &[filter]));
        }
        if let Some(over) = &self.over {
            sql.append(Template::format(" OVER ({})", &[over]));
        }
        sql
    }

    fn check_order(&self, function: pg_sys::Oid, collation: pg_sys::Oid) -> Shippable<()> {
        match &self.argument {
            Some(argument)
                if matches!(self.shape, Shape::Extreme(_)) && !functions::is_orderable(argument.ty, collation) =>
            {
                not_shippable(format!("the order of {}", compare::function_name(function)))
            }
            _ => Ok(()),
        }
    }
}

impl Statement {
    /// An aggregate of the query at `at`.
    ///
    /// # Safety
    /// An expression of that query.
    pub unsafe fn aggregate(&mut self, node: *mut pg_sys::Aggref, at: usize) -> Shippable<Expr> {
        // SAFETY: the caller's promise.
        compute(&unsafe { self.call(node, at) }?)
    }

    /// An aggregate over a window, which stands in the parentheses behind OVER.
    ///
    /// # Safety
    /// An expression of the query at `at`.
    pub unsafe fn aggregate_over(
        &mut self,
        node: *mut pg_sys::WindowFunc,
        over: Template,
        at: usize,
    ) -> Shippable<Expr> {
        // SAFETY: the caller's promise.
        compute(&unsafe { self.call_over(node, over, at) }?)
    }

    /// An average over a window as sum and count.
    ///
    /// # Safety
    /// As for [`Statement::aggregate_over`].
    pub unsafe fn average_over(&mut self, node: *mut pg_sys::WindowFunc, at: usize) -> Shippable<(Expr, Expr)> {
        // SAFETY: the caller's promise.
        unsafe {
            if !matches!(shape((*node).winfnoid.to_u32()), Some(Shape::Average)) {
                return not_shippable("no average");
            }
            let over = self.window_of(node, at)?;
            parts(&self.call_over(node, over, at)?)
        }
    }

    unsafe fn call_over(&mut self, node: *mut pg_sys::WindowFunc, over: Template, at: usize) -> Shippable<Call> {
        // SAFETY: a node of the query.
        unsafe {
            let shape = self.shape((*node).winfnoid)?;
            let argument = match node::members::<pg_sys::Node>((*node).args)[..] {
                [] => None,
                [argument, ..] => Some(self.expression(argument, at)?),
            };
            if !argument.as_ref().is_none_or(Expr::is_close) {
                return not_shippable(TOO_LONG);
            }
            let filter = self.filter((*node).aggfilter, at)?;
            let call = Call { shape, argument, is_distinct: false, filter, over: Some(over) };
            call.check_order((*node).winfnoid, (*node).inputcollid)?;
            Ok(call)
        }
    }

    /// An average as sum and count, which PostgreSQL divides.
    ///
    /// # Safety
    /// As for [`Statement::aggregate`].
    pub unsafe fn average(&mut self, node: *mut pg_sys::Aggref, at: usize) -> Shippable<(Expr, Expr)> {
        // SAFETY: the caller's promise.
        parts(&unsafe { self.call(node, at) }?)
    }

    unsafe fn call(&mut self, node: *mut pg_sys::Aggref, at: usize) -> Shippable<Call> {
        // SAFETY: a node of the query; its arguments are TargetEntries.
        unsafe {
            let name = || compare::function_name((*node).aggfnoid);
            if (*node).agglevelsup != 0 {
                return not_shippable("an aggregate of the query around it");
            }
            let shape = self.shape((*node).aggfnoid)?;
            if !(*node).aggorder.is_null() {
                return not_shippable(format!("the order inside of {}", name()));
            }
            let arguments = node::members::<pg_sys::TargetEntry>((*node).args);
            let argument = match arguments.first() {
                Some(entry) => Some(self.expression((**entry).expr.cast(), at)?),
                None => None,
            };
            let is_distinct = !(*node).aggdistinct.is_null();
            if let Some(argument) = argument.as_ref().filter(|_| is_distinct)
                && !(functions::is_groupable(argument.ty, (*node).inputcollid) && functions::is_uniform(argument))
            {
                return not_shippable(format!("{} of distinct values of this type", name()));
            }
            if is_distinct && matches!(shape, Shape::Deviation(_)) {
                return not_shippable(format!("{} of distinct values", name()));
            }
            if !argument.as_ref().is_none_or(Expr::is_close) {
                return not_shippable(TOO_LONG);
            }
            let filter = self.filter((*node).aggfilter, at)?;
            let call = Call { shape, argument, is_distinct, filter, over: None };
            call.check_order((*node).aggfnoid, (*node).inputcollid)?;
            Ok(call)
        }
    }

    fn shape(&self, function: pg_sys::Oid) -> Shippable<Shape> {
        let shape = match function.to_u32() {
            pg_sys::F_MIN_TEXT | pg_sys::F_MIN_BPCHAR => Some(Shape::Extreme("min")),
            pg_sys::F_MAX_TEXT | pg_sys::F_MAX_BPCHAR => Some(Shape::Extreme("max")),
            pg_sys::F_STDDEV_SAMP_INT2
            | pg_sys::F_STDDEV_SAMP_INT4
            | pg_sys::F_STDDEV_SAMP_INT8
            | pg_sys::F_STDDEV_SAMP_NUMERIC
            | pg_sys::F_STDDEV_INT2
            | pg_sys::F_STDDEV_INT4
            | pg_sys::F_STDDEV_INT8
            | pg_sys::F_STDDEV_NUMERIC => Some(Shape::Deviation("stddev_samp")),
            pg_sys::F_STDDEV_POP_INT2
            | pg_sys::F_STDDEV_POP_INT4
            | pg_sys::F_STDDEV_POP_INT8
            | pg_sys::F_STDDEV_POP_NUMERIC => Some(Shape::Deviation("stddev_pop")),
            pg_sys::F_VAR_SAMP_INT2
            | pg_sys::F_VAR_SAMP_INT4
            | pg_sys::F_VAR_SAMP_INT8
            | pg_sys::F_VAR_SAMP_NUMERIC
            | pg_sys::F_VARIANCE_INT2
            | pg_sys::F_VARIANCE_INT4
            | pg_sys::F_VARIANCE_INT8
            | pg_sys::F_VARIANCE_NUMERIC => Some(Shape::Deviation("var_samp")),
            pg_sys::F_VAR_POP_INT2 | pg_sys::F_VAR_POP_INT4 | pg_sys::F_VAR_POP_INT8 | pg_sys::F_VAR_POP_NUMERIC => {
                Some(Shape::Deviation("var_pop"))
            }
            other => shape(other),
        };
        shape.map_or_else(|| not_shippable(format!("the aggregate {}", compare::function_name(function))), Ok)
    }

    unsafe fn filter(&mut self, condition: *mut pg_sys::Expr, at: usize) -> Shippable<Option<Template>> {
        // SAFETY: an expression of the query, or null.
        (!condition.is_null()).then(|| unsafe { self.condition(condition.cast(), at) }).transpose()
    }
}

/// Sum and count that make an average.
fn parts(call: &Call) -> Shippable<(Expr, Expr)> {
    match (&call.shape, &call.argument) {
        (Shape::Average, Some(of)) if functions::is_uniform(of) => {
            Ok((sum(call, of), Expr::computed(call.of("count", &of.sql), ColumnType::Int8)))
        }
        _ => not_shippable("an average of numbers with different decimals"),
    }
}

/// The result of a call.
fn compute(call: &Call) -> Shippable<Expr> {
    let every = Template::text("*");
    let argument = call.argument.as_ref().map_or(&every, |argument| &argument.sql);
    match (&call.shape, &call.argument) {
        (Shape::Count, _) => Ok(Expr::computed(call.of("count", argument), ColumnType::Int8)),
        (Shape::SumToInt8, Some(of)) => Ok(Expr::computed(call.of("sum", &checked(of)), ColumnType::Int8).loose()),
        (Shape::SumToNumeric, Some(of)) => Ok(sum(call, of)),
        (Shape::Extreme(function), Some(of)) if functions::is_uniform(of) => {
            Ok(Expr { is_loose: of.is_loose, ..Expr::computed(call.of(function, argument), of.ty) })
        }
        (Shape::Extreme(_), _) => not_shippable("the smallest or largest of numbers with different decimals"),
        (Shape::Average, Some(of)) => mean(call, of),
        (Shape::Deviation(function), Some(of)) => deviation(call, of, function),
        _ => not_shippable("an aggregate without an argument"),
    }
}

/// An integer that is summed. The engine makes `sum(x) + n * count(x)` of `sum(x + n)`, and so misses what overflows.
fn checked(integer: &Expr) -> Template {
    match (&integer.origin, integer.ty) {
        (Origin::Column | Origin::Shifted, _) => integer.sql.clone(),
        (_, ColumnType::Int8) => Template::format("CAST({} AS HUGEINT)", &[&integer.sql]),
        _ => Template::format("CAST({} AS BIGINT)", &[&integer.sql]),
    }
}

/// An average that the engine goes on with, as PostgreSQL rounds it. Twenty decimals tell it from all numbers with as many
/// decimals as its own, so long as those are few.
fn mean(call: &Call, of: &Expr) -> Shippable<Expr> {
    let sum = sum(call, of);
    if !matches!(sum.ty, ColumnType::Numeric { scale: 0..=DECIMALS_OF_MEAN, .. }) {
        return not_shippable("an average of numbers with more than 6 decimals");
    }
    let is_uniform = functions::is_uniform(&sum);
    let pattern = "coldfront_quotient(CAST({} AS VARCHAR), CAST(nullif({}, 0) AS VARCHAR))";
    let mean = Expr::written(Template::format(pattern, &[&sum.firm().sql, &call.of("count", &of.sql)]), true);
    Ok(if is_uniform { mean } else { Expr { decimals: Decimals::Unknown, ..mean } })
}

/// A standard deviation or variance, of which the engine has the sums.
fn deviation(call: &Call, of: &Expr, function: &str) -> Shippable<Expr> {
    let squares = match of.ty {
        ColumnType::Int2 | ColumnType::Int4 => {
            sum_as_text(call, &Template::format("({} * {})", &[&long(of), &long(of)]))
        }
        ColumnType::Int8 => squares_of_long(call, of),
        ColumnType::Numeric { precision: 0..=DIGITS_TO_SQUARE, .. } if functions::is_uniform(of) => {
            sum_as_text(call, &number::product(of.clone(), of.clone())?.sql)
        }
        _ => return not_shippable(format!("{function} of numbers with more than {DIGITS_TO_SQUARE} digits")),
    };
    let sum = match of.ty {
        ColumnType::Numeric { .. } => sum_as_text(call, &of.clone().firm().sql),
        _ => sum_as_text(call, &long(of)),
    };
    // One row has no deviation from others.
    let alone = if function.ends_with("_samp") { 1 } else { 0 };
    let count = Template::format(&format!("CAST(nullif({{}}, {alone}) AS VARCHAR)"), &[&call.of("count", &of.sql)]);
    let pattern = format!("coldfront_deviation('{function}', {{}}, {{}}, {{}})");
    Ok(Expr::written(Template::format(&pattern, &[&count, &sum, &squares]), false))
}

fn sum_as_text(call: &Call, of: &Template) -> Template {
    Template::format("CAST({} AS VARCHAR)", &[&call.of("sum", of)])
}

fn long(integer: &Expr) -> Template {
    Template::format("CAST({} AS HUGEINT)", &[&integer.sql])
}

/// The sum of squares may have more digits than the engine's integers, so it is made of those of both halves of the numbers.
fn squares_of_long(call: &Call, of: &Expr) -> Template {
    let [first, last] = ["//", "%"].map(|half| Template::format(&format!("({{}} {half} 1000000000)"), &[&long(of)]));
    let sum = |one, other| sum_as_text(call, &Template::format("({} * {})", &[one, other]));
    Template::format(
        "coldfront_sum(coldfront_sum(coldfront_product({}, '1000000000000000000'), coldfront_product({}, '2000000000')), {})",
        &[&sum(&first, &first), &sum(&first, &last), &sum(&last, &last)],
    )
}

/// A sum that PostgreSQL has as numeric.
fn sum(call: &Call, of: &Expr) -> Expr {
    let decimals = match &of.decimals {
        Decimals::ByRow(_) if call.over.is_some() => Decimals::Unknown,
        // Of texts there is no sum.
        Decimals::Written { .. } => Decimals::Unknown,
        Decimals::ByRow(scale) => {
            let counted = match &call.filter {
                Some(filter) => Template::format("{} AND {} IS NOT NULL", &[filter, &of.sql]),
                None => Template::format("{} IS NOT NULL", &[&of.sql]),
            };
            Decimals::ByRow(Template::format("max({}) FILTER (WHERE {})", &[scale, &counted]))
        }
        other => other.clone(),
    };
    let ty = match of.ty {
        ColumnType::Numeric { .. } => number::total(of),
        _ => ColumnType::Numeric { precision: 38, scale: 0 },
    };
    let argument = if matches!(of.ty, ColumnType::Numeric { .. }) { of.clone().firm().sql } else { checked(of) };
    Expr {
        decimals,
        is_loose: !matches!(of.ty, ColumnType::Numeric { .. }),
        ..Expr::computed(call.of("sum", &argument), ty)
    }
}

/// What an aggregate becomes.
pub enum Shape {
    Count,
    /// Sum of 16- or 32-bit integers: bigint.
    SumToInt8,
    /// Sum of bigint or decimals: numeric.
    SumToNumeric,
    Average,
    /// `min` or `max`.
    Extreme(&'static str),
    /// `stddev_samp` and its kin, in whole queries.
    Deviation(&'static str),
}

pub fn shape(aggregate: u32) -> Option<Shape> {
    Some(match aggregate {
        pg_sys::F_COUNT_ | pg_sys::F_COUNT_ANY => Shape::Count,
        pg_sys::F_SUM_INT2 | pg_sys::F_SUM_INT4 => Shape::SumToInt8,
        pg_sys::F_SUM_INT8 | pg_sys::F_SUM_NUMERIC => Shape::SumToNumeric,
        pg_sys::F_AVG_INT2 | pg_sys::F_AVG_INT4 | pg_sys::F_AVG_INT8 | pg_sys::F_AVG_NUMERIC => Shape::Average,
        pg_sys::F_MIN_INT2
        | pg_sys::F_MIN_INT4
        | pg_sys::F_MIN_INT8
        | pg_sys::F_MIN_NUMERIC
        | pg_sys::F_MIN_DATE
        | pg_sys::F_MIN_TIMESTAMP
        | pg_sys::F_MIN_TIMESTAMPTZ => Shape::Extreme("min"),
        pg_sys::F_MAX_INT2
        | pg_sys::F_MAX_INT4
        | pg_sys::F_MAX_INT8
        | pg_sys::F_MAX_NUMERIC
        | pg_sys::F_MAX_DATE
        | pg_sys::F_MAX_TIMESTAMP
        | pg_sys::F_MAX_TIMESTAMPTZ => Shape::Extreme("max"),
        _ => return None,
    })
}
