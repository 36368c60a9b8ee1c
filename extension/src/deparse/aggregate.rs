//! Deparses aggregate calls. The code here covers integers and numerics, and the table of functions has the others.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::{Decimals, Expr, Origin, Shippable, not_shippable},
    function_table::{self, Entries},
    functions, linguistic, number,
    statement::Statement,
    template::Template,
};
use crate::pg::{self, tree::Tree};

/// The highest precision at which a sum of squares still fits in 38 digits.
const VARIANCE_PRECISION_MAX: u8 = 12;

/// The clauses of an aggregate or a window function.
#[derive(Default)]
pub struct Clauses {
    is_distinct: bool,
    order: Option<Template>,
    /// This is ASC or DESC for an ordered-set aggregate.
    pub direction: &'static str,
    /// Nothing can depend on the order in which the rows arrive.
    allows_any_order: bool,
    /// The condition of the FILTER clause.
    filter: Option<Template>,
    /// The window definition.
    over: Option<Template>,
}

impl Clauses {
    pub fn is_ordered(&self) -> bool {
        self.order.is_some() || self.allows_any_order
    }

    /// The text between the function's name and its arguments.
    pub fn opening(&self) -> &'static str {
        if self.is_distinct { "(DISTINCT " } else { "(" }
    }

    /// The text after the arguments.
    pub fn closing(&self) -> Template {
        let clause = |pattern, part: &Option<Template>| part.as_ref().map(|part| Template::format(pattern, &[part]));
        let mut sql = clause(" ORDER BY {})", &self.order).unwrap_or_else(|| Template::text(")"));
        sql.append(clause(" FILTER (WHERE {})", &self.filter).unwrap_or_default());
        sql.append(clause(" OVER ({})", &self.over).unwrap_or_default());
        sql
    }
}

/// An aggregate call with its clauses.
struct Call {
    shape: Shape,
    argument: Option<Expr>,
    clauses: Clauses,
    /// The linguistic collation of `min` or `max`.
    collator: Option<Template>,
}

impl Call {
    fn render(&self, function: &str, argument: &Template) -> Template {
        Template::format(&format!("{function}{}{{}}{{}}", self.clauses.opening()), &[argument, &self.clauses.closing()])
    }
}

impl<'a> Statement<'a> {
    /// Deparses an aggregate call.
    pub fn aggregate(&mut self, node: Tree<'a, pg_sys::Aggref>, at: usize) -> Shippable<Expr> {
        if node.agglevelsup() != 0 {
            return not_shippable("an aggregate that belongs to an outer query");
        }
        let entries = Entries::of_function(node.aggfnoid());
        let result = match entries.has_sql() {
            true => self.listed_aggregate(node, &entries, at),
            false => self.call(node, at).and_then(|call| compute(&call)),
        };
        result.or_else(|why| self.ordered_set(node, at).ok_or(why))
    }

    /// Deparses `(array_agg(x ORDER BY …))[1]`. Returns `None` for any other call.
    pub fn first_of_aggregate(&mut self, node: Tree<'a, pg_sys::Aggref>, at: usize) -> Option<Expr> {
        let is_array = node.aggfnoid().to_u32() == pg_sys::F_ARRAY_AGG_ANYNONARRAY;
        (is_array && node.agglevelsup() == 0 && node.aggdistinct().is_empty() && !node.aggorder().is_empty())
            .then_some(())?;
        self.listed_aggregate(node, &Entries::named("first(anyelement)"), at).ok()
    }

    fn listed_aggregate(&mut self, node: Tree<'a, pg_sys::Aggref>, entries: &Entries, at: usize) -> Shippable<Expr> {
        let name = || pg::functions::name(node.aggfnoid());
        let inputs = node.args().iter().filter(|entry| !entry.resjunk());
        let inputs = node.aggdirectargs().iter().chain(inputs.map(|entry| entry.expr()));
        let arguments = self.arguments(inputs, at)?;
        let (is_distinct, collation) = (!node.aggdistinct().is_empty(), node.inputcollid());
        let mut varying = arguments.iter().filter(|argument| !argument.is_known());
        let is_one_key =
            varying.next().is_some_and(|key| functions::is_groupable(key.ty, collation)) && varying.next().is_none();
        if is_distinct && !is_one_key {
            return not_shippable(format!("{}(DISTINCT) on an unsupported type or collation", name()));
        }
        let mut clauses = Clauses { is_distinct, filter: self.filter(node.aggfilter(), at)?, ..Clauses::default() };
        clauses.allows_any_order = entries.needs_order() && !is_distinct && self.reads_large_union(at);
        // PostgreSQL removes duplicates by sorting.
        let order = if is_distinct && entries.needs_order() { node.aggdistinct() } else { node.aggorder() };
        for clause in order {
            let expression = clause.target_in(node.args()).expr();
            let key = self.expression(expression, at)?;
            if node.aggkind() != b'n' {
                // The SQL of an ordered-set aggregate sorts the values itself.
                clauses.direction = super::query::direction(clause, expression)?;
            } else if is_distinct && linguistic::applies(key.ty, expression.collation()) {
                // With DISTINCT, the engine sorts only by the argument itself.
                return not_shippable(linguistic::REASON);
            } else if !key.is_known() {
                let term = self.sort_term(clause, expression, key, false)?;
                clauses.order =
                    Some(clauses.order.map_or(term.clone(), |terms| Template::format("{}, {}", &[&terms, &term])));
            }
        }
        self.listed(
            entries,
            &function_table::Call { arguments, result: node.aggtype(), collation, clauses: Some(&clauses) },
        )
    }

    /// Deparses a window function, or an aggregate that is used as one. `over` is the window definition.
    pub fn function_over(&mut self, node: Tree<'a, pg_sys::WindowFunc>, over: Template, at: usize) -> Shippable<Expr> {
        let entries = Entries::of_function(node.winfnoid());
        if !entries.has_sql() {
            return compute(&self.call_over(node, over, at)?);
        }
        let arguments = self.arguments(node.args(), at)?;
        let clauses = Clauses { filter: self.filter(node.aggfilter(), at)?, over: Some(over), ..Clauses::default() };
        let (result, collation) = (node.wintype(), node.inputcollid());
        self.listed(&entries, &function_table::Call { arguments, result, collation, clauses: Some(&clauses) })
    }

    /// Deparses an average over a window as a sum and a count.
    pub fn average_over(&mut self, node: Tree<'a, pg_sys::WindowFunc>, at: usize) -> Shippable<(Expr, Expr)> {
        if !matches!(shape(node.winfnoid().to_u32()), Some(Shape::Average)) {
            return not_shippable("a window function other than avg");
        }
        let over = self.window_definition(node, at)?;
        sum_and_count(&self.call_over(node, over, at)?)
    }

    fn call_over(&mut self, node: Tree<'a, pg_sys::WindowFunc>, over: Template, at: usize) -> Shippable<Call> {
        let shape = self.shape(node.winfnoid())?;
        let mut argument = node.args().first().map(|argument| self.expression(argument, at)).transpose()?;
        if may_overflow(&shape, argument.as_ref()) {
            // If one thread overflows while it prepares a window, the engine's other threads wait for it forever.
            argument = argument
                .map(|input| if input.is_packed() { Ok(input) } else { number::summable(input) })
                .transpose()?;
            self.admit_failure(at)?;
        }
        let filter = self.filter(node.aggfilter(), at)?;
        let collator = self.order_of_extreme(&shape, argument.as_ref(), node.inputcollid())?;
        Ok(Call { shape, argument, clauses: Clauses { filter, over: Some(over), ..Clauses::default() }, collator })
    }

    /// Deparses an average as a sum and a count, which PostgreSQL then divides.
    pub fn average(&mut self, node: Tree<'a, pg_sys::Aggref>, at: usize) -> Shippable<(Expr, Expr)> {
        if node.agglevelsup() != 0 {
            return not_shippable("an aggregate that belongs to an outer query");
        }
        sum_and_count(&self.call(node, at)?)
    }

    fn call(&mut self, node: Tree<'a, pg_sys::Aggref>, at: usize) -> Shippable<Call> {
        let name = || pg::functions::name(node.aggfnoid());
        let shape = self.shape(node.aggfnoid())?;
        if !node.aggorder().is_empty() {
            return not_shippable(format!("ORDER BY in the aggregate {}", name()));
        }
        let is_distinct = !node.aggdistinct().is_empty();
        let argument = match node.args().first() {
            Some(entry) if matches!(shape, Shape::Count) && !is_distinct => Some(self.unconverted(entry.expr(), at)?),
            Some(entry) => Some(self.expression(entry.expr(), at)?),
            None => None,
        };
        if let Some(argument) = argument.as_ref().filter(|_| is_distinct)
            && !(functions::is_groupable(argument.ty, node.inputcollid()) && functions::is_uniform(argument))
        {
            return not_shippable(format!("{}(DISTINCT) on an unsupported type or collation", name()));
        }
        if is_distinct && matches!(shape, Shape::Deviation(_)) {
            return not_shippable(format!("DISTINCT in the aggregate {}", name()));
        }
        if may_overflow(&shape, argument.as_ref()) {
            self.admit_failure(at)?;
        }
        let filter = self.filter(node.aggfilter(), at)?;
        let collator = self.order_of_extreme(&shape, argument.as_ref(), node.inputcollid())?;
        Ok(Call { shape, argument, clauses: Clauses { is_distinct, filter, ..Clauses::default() }, collator })
    }

    fn order_of_extreme(
        &mut self,
        shape: &Shape,
        argument: Option<&Expr>,
        collation: pg_sys::Oid,
    ) -> Shippable<Option<Template>> {
        match (shape, argument) {
            // The result for `char(n)` would lack its length, so partial pushdown serves it better.
            (Shape::Extreme(_), Some(value))
                if value.ty == ColumnType::Text && linguistic::applies(value.ty, collation) =>
            {
                self.collator(collation).map(Some)
            }
            (Shape::Extreme(name), Some(value)) if !functions::is_orderable(value.ty, collation) => {
                not_shippable(format!("the aggregate {name} on an unsupported type or collation"))
            }
            _ => Ok(None),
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
        // The reason names the argument types, because the aggregate may be shippable for other types.
        shape.map_or_else(|| not_shippable(format!("the aggregate {}", pg::functions::signature(function))), Ok)
    }

    pub(super) fn filter(&mut self, condition: Option<Tree<'a>>, at: usize) -> Shippable<Option<Template>> {
        condition.map(|condition| self.condition(condition, at)).transpose()
    }
}

/// Whether an expression is a call of `avg` on integers or numerics, with or without a window.
pub fn is_average(call: Tree) -> bool {
    let window = || call.downcast::<pg_sys::WindowFunc>().map(|call| call.winfnoid());
    let function = call.downcast::<pg_sys::Aggref>().map(|call| call.aggfnoid()).or_else(window);
    function.is_some_and(|function| matches!(shape(function.to_u32()), Some(Shape::Average)))
}

/// Whether an aggregate computes a sum that may need more digits than the engine's decimals have.
fn may_overflow(shape: &Shape, argument: Option<&Expr>) -> bool {
    let is_long = |ty| matches!(ty, ColumnType::Numeric { precision, .. } if precision > number::SUMMABLE);
    matches!(shape, Shape::SumToNumeric | Shape::Average) && argument.is_some_and(|input| is_long(input.ty))
}

/// Returns the sum and the count from which an average is computed.
fn sum_and_count(call: &Call) -> Shippable<(Expr, Expr)> {
    match (&call.shape, &call.argument) {
        (Shape::Average, Some(input)) if functions::is_uniform(input) => {
            Ok((sum(call, input), Expr::computed(call.render("count", &input.sql), ColumnType::Int8)))
        }
        _ => not_shippable("avg of numeric values whose scale varies by row"),
    }
}

/// Returns the engine expression for an aggregate call.
fn compute(call: &Call) -> Shippable<Expr> {
    let star = Template::text("*");
    let argument = call.argument.as_ref().map_or(&star, Expr::unrounded);
    if let (Shape::Extreme(function), Some(input), Some(collator)) = (&call.shape, &call.argument, &call.collator) {
        let arguments = Template::format("{}, {}", &[argument, collator]);
        return Ok(Expr::computed(call.render(&format!("coldfront_{function}"), &arguments), input.ty));
    }
    match (&call.shape, &call.argument) {
        // The text of a computed interval is expensive to build.
        (Shape::Count, Some(Expr { origin: Origin::Micros { micros, .. }, .. })) if !call.clauses.is_distinct => {
            Ok(Expr::computed(call.render("count", micros), ColumnType::Int8))
        }
        (Shape::Count, _) => Ok(Expr::computed(call.render("count", argument), ColumnType::Int8)),
        (Shape::SumToInt8, Some(input)) => {
            Ok(Expr::computed(call.render("sum", &checked(input)), ColumnType::Int8).needing_cast())
        }
        (Shape::SumToNumeric, Some(input)) => Ok(sum(call, input)),
        (Shape::Extreme(function), Some(input)) if functions::is_uniform(input) => {
            Ok(Expr { needs_cast: input.needs_cast, ..Expr::computed(call.render(function, argument), input.ty) })
        }
        (Shape::Extreme(function), Some(input @ Expr { decimals: Decimals::ByRow(scale), .. })) => {
            let scale = call.render(&format!("arg_{function}"), &Template::format("{}, {}", &[scale, argument]));
            Ok(Expr { decimals: Decimals::ByRow(scale), ..Expr::computed(call.render(function, argument), input.ty) })
        }
        (Shape::Extreme(function), Some(input)) if input.is_packed() => {
            let arguments = Template::format("{}, {}", &[argument, &number::order_key(input)?]);
            Ok(Expr::packed(call.render(&format!("arg_{function}"), &arguments), input.is_modest()))
        }
        (Shape::Extreme(_), _) => not_shippable("min or max of numeric values whose scale varies by row"),
        (Shape::Average, Some(input)) => mean(call, input),
        (Shape::Deviation(function), Some(input)) => deviation(call, input, function),
        _ => not_shippable("an aggregate without an argument"),
    }
}

/// Wraps the integer argument of a sum in a cast. Without it, the engine rewrites `sum(x + n)` to
/// `sum(x) + n * count(x)` and misses an overflow of `x + n`.
fn checked(integer: &Expr) -> Template {
    match (&integer.origin, integer.ty) {
        (Origin::Column | Origin::Shifted, _) => integer.sql.clone(),
        (_, ColumnType::Int8) => Template::format("CAST({} AS HUGEINT)", &[&integer.sql]),
        _ => Template::format("CAST({} AS BIGINT)", &[&integer.sql]),
    }
}

/// Returns an average, rounded as in PostgreSQL, for further use in the engine. Its digits depend on the display scale of
/// the sum.
fn mean(call: &Call, input: &Expr) -> Shippable<Expr> {
    let sum = match &input.decimals {
        // Over a window, only a sum of packed numbers has a known scale.
        Decimals::ByRow(_) if call.clauses.over.is_some() => {
            sum(call, &number::exactly("coldfront_number({})", std::slice::from_ref(input), false)?)
        }
        _ => sum(call, input),
    };
    let Some(sum) = number::operand(&sum) else { return not_shippable("avg of numeric values of an unknown scale") };
    // Without rows the sum is NULL, so there is no division by zero.
    let mean = Template::format("coldfront_quotient({}, {})", &[&sum, &call.render("count", input.unrounded())]);
    Ok(Expr::packed(mean, !input.is_packed()))
}

/// Computes a standard deviation or variance from the count, the sum and the sum of squares.
fn deviation(call: &Call, input: &Expr, function: &str) -> Shippable<Expr> {
    let squares = match input.ty {
        ColumnType::Int2 | ColumnType::Int4 => {
            call.render("sum", &Template::format("({} * {})", &[&hugeint(input), &hugeint(input)]))
        }
        ColumnType::Int8 => bigint_sum_of_squares(call, input),
        ColumnType::Numeric { precision: 0..=VARIANCE_PRECISION_MAX, .. } if functions::is_uniform(input) => {
            call.render("sum", &number::product(input.clone(), input.clone())?.sql)
        }
        _ => return not_shippable(format!("{function} of numbers with more than {VARIANCE_PRECISION_MAX} digits")),
    };
    let sum = match input.ty {
        ColumnType::Numeric { .. } => call.render("sum", &input.clone().with_storage_type().sql),
        _ => call.render("sum", &hugeint(input)),
    };
    // The sample statistics of a single row are NULL.
    let variance = match function.ends_with("_samp") {
        true => "coldfront_var_samp(nullif({}, 1), {}, {})",
        false => "coldfront_var_pop({}, {}, {})",
    };
    let variance = Template::format(variance, &[&call.render("count", &input.sql), &sum, &squares]);
    let pattern = if function.starts_with("var") { "{}" } else { "coldfront_deviation({})" };
    Ok(Expr::packed(Template::format(pattern, &[&variance]), false))
}

fn hugeint(integer: &Expr) -> Template {
    Template::format("CAST({} AS HUGEINT)", &[&integer.sql])
}

/// Returns the sum of squares of a `bigint`. It could overflow the engine's widest integer, so it is assembled from the
/// products of the high and low halves of each value.
fn bigint_sum_of_squares(call: &Call, input: &Expr) -> Template {
    let [first, last] =
        ["//", "%"].map(|half| Template::format(&format!("({{}} {half} 1000000000)"), &[&hugeint(input)]));
    let sum = |one, other| call.render("sum", &Template::format("({} * {})", &[one, other]));
    Template::format(
        "coldfront_sum(coldfront_sum(coldfront_product({}, 1000000000000000000), coldfront_product({}, 2000000000)), {})",
        &[&sum(&first, &first), &sum(&first, &last), &sum(&last, &last)],
    )
}

/// Returns a sum whose result type in PostgreSQL is `numeric`.
fn sum(call: &Call, input: &Expr) -> Expr {
    let decimals = match &input.decimals {
        Decimals::Packed { exact, .. } => {
            return Expr::packed(call.render("coldfront_total", exact), input.is_modest());
        }
        Decimals::ByRow(_) if call.clauses.over.is_some() => Decimals::Unknown,
        // An additional FILTER would slow down the whole aggregation.
        Decimals::ByRow(scale) if number::source_text(input).is_some() => Decimals::ByRow(call.render("max", scale)),
        Decimals::ByRow(scale) => {
            let counted = match &call.clauses.filter {
                Some(filter) => Template::format("{} AND {} IS NOT NULL", &[filter, &input.sql]),
                None => Template::format("{} IS NOT NULL", &[&input.sql]),
            };
            Decimals::ByRow(Template::format("max({}) FILTER (WHERE {})", &[scale, &counted]))
        }
        other => other.clone(),
    };
    let ty = match input.ty {
        ColumnType::Numeric { .. } => number::total(input),
        _ => ColumnType::Numeric { precision: 38, scale: 0 },
    };
    let argument = if matches!(input.ty, ColumnType::Numeric { .. }) {
        input.clone().with_storage_type().sql
    } else {
        checked(input)
    };
    Expr {
        decimals,
        needs_cast: !matches!(input.ty, ColumnType::Numeric { .. }),
        ..Expr::computed(call.render("sum", &argument), ty)
    }
}

/// How an aggregate is computed in the engine.
pub enum Shape {
    Count,
    /// A sum of `smallint` or `integer`, which returns `bigint`.
    SumToInt8,
    /// A sum of `bigint` or `numeric`, which returns `numeric`.
    SumToNumeric,
    Average,
    /// `min` or `max`.
    Extreme(&'static str),
    /// A standard deviation or variance.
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
