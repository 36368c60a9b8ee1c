//! Deparses function calls, and the arithmetic of integers and numerics, whose SQL depends on the operands.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    datetime,
    expression::Contents,
    expression::{Decimals, Expr, NUMERIC_TEXT, Origin, Shippable, TOO_LONG, not_shippable, rounded_as},
    function_table::{Call, Entries},
    number, quotient,
    statement::Statement,
    template::Template,
};
use crate::{
    convert,
    pg::{self, tree::Tree},
};

/// The patterns of the unary operations on a packed number.
const NEGATIVE: &str = "coldfront_difference(0, {})";
const ABSOLUTE: &str = "coldfront_size({})";

/// The kind of an arithmetic operator, with its symbol in the engine.
enum Arithmetic {
    Int4(&'static str),
    Int8(&'static str),
    /// `+` and `-` of numerics.
    Sum(&'static str),
    Product,
    Quotient,
    /// A date plus or minus a number of days.
    Days(&'static str),
    /// The number of days between two dates.
    DateDifference,
    Negative,
    /// Integer division or modulo.
    IntegerDivision(&'static str, ColumnType),
}

fn arithmetic(function: pg_sys::Oid) -> Option<Arithmetic> {
    use Arithmetic::*;
    Some(match function.to_u32() {
        pg_sys::F_INT4PL | pg_sys::F_INT24PL | pg_sys::F_INT42PL => Int4("+"),
        pg_sys::F_INT4MI | pg_sys::F_INT24MI | pg_sys::F_INT42MI => Int4("-"),
        pg_sys::F_INT4MUL | pg_sys::F_INT24MUL | pg_sys::F_INT42MUL => Int4("*"),
        pg_sys::F_INT8PL | pg_sys::F_INT48PL | pg_sys::F_INT84PL | pg_sys::F_INT28PL | pg_sys::F_INT82PL => Int8("+"),
        pg_sys::F_INT8MI | pg_sys::F_INT48MI | pg_sys::F_INT84MI | pg_sys::F_INT28MI | pg_sys::F_INT82MI => Int8("-"),
        pg_sys::F_INT8MUL | pg_sys::F_INT48MUL | pg_sys::F_INT84MUL | pg_sys::F_INT28MUL | pg_sys::F_INT82MUL => {
            Int8("*")
        }
        pg_sys::F_NUMERIC_ADD => Sum("+"),
        pg_sys::F_NUMERIC_SUB => Sum("-"),
        pg_sys::F_NUMERIC_MUL => Product,
        pg_sys::F_NUMERIC_DIV => Quotient,
        pg_sys::F_DATE_PLI => Days("+"),
        pg_sys::F_DATE_MII => Days("-"),
        pg_sys::F_DATE_MI => DateDifference,
        pg_sys::F_INT4DIV | pg_sys::F_INT42DIV | pg_sys::F_INT24DIV => IntegerDivision("//", ColumnType::Int4),
        pg_sys::F_INT2MOD => IntegerDivision("%", ColumnType::Int2),
        pg_sys::F_INT4MOD => IntegerDivision("%", ColumnType::Int4),
        pg_sys::F_INT8DIV | pg_sys::F_INT84DIV | pg_sys::F_INT82DIV | pg_sys::F_INT48DIV => {
            IntegerDivision("//", ColumnType::Int8)
        }
        pg_sys::F_INT8MOD => IntegerDivision("%", ColumnType::Int8),
        pg_sys::F_INT4UM | pg_sys::F_INT8UM | pg_sys::F_NUMERIC_UMINUS => Negative,
        _ => return None,
    })
}

/// Whether an operator is either fallible, or fails only if its result needs more digits than the engine's decimals have.
pub fn fails_only_by_precision(function: pg_sys::Oid) -> bool {
    use Arithmetic::*;
    matches!(arithmetic(function), Some(Sum(_) | Product | Quotient | IntegerDivision(..)))
        || function == pg_sys::F_NUMERIC_UMINUS.into()
}

impl<'a> Statement<'a> {
    /// Deparses an arithmetic operator. Returns `None` for any other operator.
    pub fn arithmetic(&mut self, function: pg_sys::Oid, arguments: &[Tree<'a>], at: usize) -> Option<Shippable<Expr>> {
        let kind = arithmetic(function)?;
        let operands: Shippable<Vec<Expr>> = arguments.iter().map(|argument| self.expression(*argument, at)).collect();
        let is_alternative = self.case_depth > 0;
        Some(operands.and_then(|operands| {
            let exactly = |pattern| number::exactly(pattern, &operands, operands.iter().all(Expr::is_modest));
            match (&kind, &operands[..]) {
                (Arithmetic::Quotient, [left, right]) if is_alternative && !right.is_known() => {
                    quotient::exact(left, right)
                }
                (Arithmetic::Quotient, [left, right]) => quotient::by_reciprocal(left.clone(), right)
                    .or_else(|why| self.fallible(&why.0).and_then(|()| quotient::exact(left, right))),
                (Arithmetic::IntegerDivision(operator, ty), [left, right]) => {
                    self.integer_division(left, operator, right, *ty)
                }
                _ if !operands.iter().any(Expr::is_packed) => compute(kind, operands),
                (Arithmetic::Sum(operator), _) => exactly(number::exact_sum(operator)),
                (Arithmetic::Product, _) => exactly("coldfront_product({}, {})"),
                (Arithmetic::Negative, _) => exactly(NEGATIVE),
                _ => not_shippable(TOO_LONG),
            }
        }))
    }

    fn integer_division(&mut self, left: &Expr, operator: &str, right: &Expr, ty: ColumnType) -> Shippable<Expr> {
        let (left, divisor) = (left.clone().with_storage_type().sql, right.clone().with_storage_type().sql);
        let divisor = match right.origin {
            Origin::Constant(_, Contents::Word(by)) if !matches!(by.value() as i32, 0 | -1) => divisor,
            // The engine would return NULL for a division by zero.
            _ => {
                self.fallible("integer division by 0, -1 or a non-constant value")?;
                Template::format("coldfront_divisor({})", &[&divisor])
            }
        };
        let value =
            Expr::computed(Template::format(&format!("({{}} {operator} {{}})"), &[&left, &divisor]), ty).needing_cast();
        Ok(if right.is_known() && is_positive(right) { value } else { value.with_storage_type() })
    }

    /// Deparses a date, time or string function that needs code. Returns `None` for any other function.
    pub fn coded_function(
        &mut self,
        function: pg_sys::Oid,
        arguments: &[Expr],
        collation: pg_sys::Oid,
    ) -> Option<Shippable<Expr>> {
        self.interval_function(function, arguments)
            .or_else(|| datetime::function(function, arguments))
            .or_else(|| self.extract(function, arguments))
            .or_else(|| self.string_function(function, arguments, collation))
    }

    /// Deparses a function call or a cast.
    pub fn function(&mut self, call: Tree<'a, pg_sys::FuncExpr>, at: usize) -> Shippable<Expr> {
        let (function, result, collation) = (call.funcid(), call.funcresulttype(), call.inputcollid());
        match function.to_u32() {
            pg_sys::F_CONCAT | pg_sys::F_CONCAT_WS => return self.concatenation(call, at),
            pg_sys::F_FLOOR_NUMERIC => {
                if let Some(Ok(floor)) = self.floor_of_quotient(call.args().at(0), at) {
                    return Ok(floor);
                }
            }
            pg_sys::FirstNormalObjectId.. => {
                if let Some(body) = self.inlined(call) {
                    // A call that is translated again must not pay for that with another allowance.
                    if !self.allowed_calls.contains(&call) {
                        self.allowed_calls.push(call);
                        self.allow(body, at);
                    }
                    return self.unconverted(body, at);
                }
            }
            _ => {}
        }
        let arguments = self.arguments(call.args(), at)?;
        let arguments = match function.to_u32() {
            pg_sys::F_TEXT_BPCHAR => arguments.into_iter().map(Expr::without_padding).collect(),
            _ => arguments,
        };
        let entries = Entries::of_function(function);
        let call = Call { arguments, result, collation, clauses: None };
        match (entries.has_code(), entries.has_sql()) {
            (_, false) => self.call_in_code(function, call.arguments, collation),
            (false, true) => self.listed(&entries, &call),
            (true, true) => {
                self.call_in_code(function, call.arguments.clone(), collation).or_else(|_| self.listed(&entries, &call))
            }
        }
    }

    fn call_in_code(&mut self, function: pg_sys::Oid, arguments: Vec<Expr>, collation: pg_sys::Oid) -> Shippable<Expr> {
        if let Some(result) = self.long_number_function(function, &arguments) {
            return result;
        }
        let arguments =
            arguments.into_iter().map(|argument| self.converted(argument)).collect::<Shippable<Vec<_>>>()?;
        if arguments.iter().any(Expr::is_packed) {
            return not_shippable(TOO_LONG);
        }
        if let Some(result) = self.coded_function(function, &arguments, collation) {
            return result;
        }
        let sqls: Vec<&Template> = arguments.iter().map(|argument| &argument.sql).collect();
        let computed = |pattern: &str, ty| Ok(Expr::computed(Template::format(pattern, &sqls), ty));
        match function.to_u32() {
            pg_sys::F_FLOAT8_NUMERIC => number::to_double(&arguments[0]),
            pg_sys::F_INT4_INT8 => computed("CAST({} AS INTEGER)", ColumnType::Int4),
            // PostgreSQL and the engine both round ties away from zero.
            pg_sys::F_INT4_NUMERIC => computed("CAST({} AS INTEGER)", ColumnType::Int4),
            pg_sys::F_INT8_NUMERIC => computed("CAST({} AS BIGINT)", ColumnType::Int8),
            pg_sys::F_NUMERIC_INT2 | pg_sys::F_NUMERIC_INT4 | pg_sys::F_NUMERIC_INT8 => {
                Ok(number::from_integer(&arguments[0]))
            }
            pg_sys::F_NUMERIC_NUMERIC_INT4 => {
                typmod_type(&arguments).and_then(|ty| computed(&format!("CAST({{}} AS {})", ty.storage_type()), ty))
            }
            pg_sys::F_ROUND_NUMERIC_INT4 => number::rounded(&arguments[0], &arguments[1]),
            pg_sys::F_ROUND_NUMERIC => {
                let none = Origin::Constant("0".into(), Contents::Word(0.into()));
                number::rounded(&arguments[0], &Expr { origin: none, ..arguments[0].clone() })
            }
            pg_sys::F_TRUNC_NUMERIC => number::to_whole("trunc", &arguments[0]),
            pg_sys::F_FLOOR_NUMERIC => number::to_whole("floor", &arguments[0]),
            pg_sys::F_CEIL_NUMERIC | pg_sys::F_CEILING_NUMERIC => number::to_whole("ceil", &arguments[0]),
            pg_sys::F_ABS_INT4 | pg_sys::F_ABS_INT8 | pg_sys::F_ABS_NUMERIC => {
                let [argument] = &arguments[..] else { return not_shippable("abs") };
                let sql = Template::format("abs({})", &sqls);
                Ok(Expr { sql, origin: Origin::Computed, ..argument.clone() })
            }
            _ => not_shippable(format!("the function {}", pg::functions::name(function))),
        }
    }

    /// Deparses a function of a number that the engine's decimals may not hold, because it is packed or text. Returns `None`
    /// for any other function or argument.
    fn long_number_function(&mut self, function: pg_sys::Oid, arguments: &[Expr]) -> Option<Shippable<Expr>> {
        let value = arguments.first().filter(|value| value.is_packed() || value.ty == NUMERIC_TEXT)?;
        match function.to_u32() {
            pg_sys::F_ABS_NUMERIC if value.is_packed() => {
                return Some(number::exactly(ABSOLUTE, arguments, value.is_modest()));
            }
            pg_sys::F_FLOAT8_NUMERIC => {
                let sql = Template::format("coldfront_parse_double({})", &[&number::output(value)?]);
                return Some(self.fallible(TOO_LONG).map(|()| Expr::computed(sql, ColumnType::Float8)));
            }
            _ => {}
        }
        let (direction, ty) = rounding(function, arguments)?;
        let rounded = Expr::computed(rounded_as(direction, &number::operand(value)?, ty), ty);
        Some(if value.is_packed() && value.is_modest() {
            Ok(rounded)
        } else {
            self.fallible(TOO_LONG).map(|()| rounded)
        })
    }
}

/// Returns the direction and the result type of a function or a cast that rounds a `numeric` of any size.
fn rounding(function: pg_sys::Oid, arguments: &[Expr]) -> Option<(&'static str, ColumnType)> {
    let decimal = || {
        let scale = match arguments.get(1).map(|argument| &argument.origin) {
            Some(Origin::Constant(_, Contents::Word(scale))) => i8::try_from(scale.value() as i32).ok()?,
            Some(_) => return None,
            None => 0,
        };
        // The table of functions has an exact entry for any other scale.
        (0..=19).contains(&scale).then(|| ColumnType::Numeric { precision: 19 + scale as u8, scale })
    };
    Some(match function.to_u32() {
        pg_sys::F_ROUND_NUMERIC | pg_sys::F_ROUND_NUMERIC_INT4 => ("round", decimal()?),
        pg_sys::F_TRUNC_NUMERIC | pg_sys::F_TRUNC_NUMERIC_INT4 => ("trunc", decimal()?),
        pg_sys::F_FLOOR_NUMERIC => ("floor", decimal()?),
        pg_sys::F_CEIL_NUMERIC | pg_sys::F_CEILING_NUMERIC => ("ceil", decimal()?),
        pg_sys::F_NUMERIC_NUMERIC_INT4 => ("round", typmod_type(arguments).ok()?),
        pg_sys::F_INT4_NUMERIC => ("round", ColumnType::Int4),
        pg_sys::F_INT8_NUMERIC => ("round", ColumnType::Int8),
        _ => return None,
    })
}

/// Returns the result type of a cast from `numeric` to `numeric(precision, scale)`.
fn typmod_type(arguments: &[Expr]) -> Shippable<ColumnType> {
    let typmod = match arguments[1].origin {
        Origin::Constant(_, Contents::Word(value)) => value.value() as i32,
        _ => -1,
    };
    ColumnType::from_postgres(pg_sys::NUMERICOID.to_u32(), typmod).or_else(|why| not_shippable(why.to_string()))
}

fn compute(kind: Arithmetic, operands: Vec<Expr>) -> Shippable<Expr> {
    if let Arithmetic::Negative = kind {
        let Some(operand) = operands.into_iter().next() else { return not_shippable("an unsupported unary operator") };
        let sql = Template::format("(-{})", &[&operand.sql]);
        return Ok(Expr { sql, origin: Origin::Computed, ..operand });
    }
    let Ok([left, right]) = <[Expr; 2]>::try_from(operands) else {
        return not_shippable("an unsupported unary operator");
    };
    let binary = |operator: &str, left: &Expr, right: &Expr| {
        // The engine rewrites a comparison of `x * -1` with the smallest integer to false.
        if operator == "*" && (left.is_known() || right.is_known()) && !is_positive(left) && !is_positive(right) {
            return Template::format("coalesce({} * {}, NULL)", &[&left.sql, &right.sql]);
        }
        Template::format(&format!("({{}} {operator} {{}})"), &[&left.sql, &right.sql])
    };
    Ok(match kind {
        Arithmetic::Int4(operator) => {
            let origin = if is_shift(operator, &left, &right) { Origin::Shifted } else { Origin::Computed };
            Expr {
                origin,
                ..Expr::computed(
                    binary(operator, &left.with_storage_type(), &right.with_storage_type()),
                    ColumnType::Int4,
                )
            }
        }
        Arithmetic::Int8(operator) => Expr::computed(binary(operator, &bigint(left), &bigint(right)), ColumnType::Int8),
        Arithmetic::Sum(operator) => number::sum(left, operator, right),
        Arithmetic::Product => number::product(left, right)?,
        Arithmetic::Days(operator) => {
            Expr::computed(binary(operator, &left, &right.with_storage_type()), ColumnType::Date)
        }
        Arithmetic::DateDifference => Expr::computed(binary("-", &left, &right), ColumnType::Int4).needing_cast(),
        Arithmetic::Quotient | Arithmetic::IntegerDivision(..) | Arithmetic::Negative => {
            not_shippable("an unsupported operator")?
        }
    })
}

fn is_positive(number: &Expr) -> bool {
    matches!(&number.origin, Origin::Constant(text, _) if !text.starts_with('-'))
}

fn is_shift(operator: &str, column: &Expr, constant: &Expr) -> bool {
    let is_small = |value: pg_sys::Datum| (value.value() as i32).unsigned_abs() < 1 << 30;
    let adds =
        matches!(operator, "+" | "-") && matches!((&column.origin, column.ty), (Origin::Column, ColumnType::Int2));
    adds && matches!(constant.origin, Origin::Constant(_, Contents::Word(value)) if is_small(value))
}

/// Casts an integer to `bigint`.
fn bigint(integer: Expr) -> Expr {
    Expr { ty: ColumnType::Int8, needs_cast: integer.needs_cast || integer.ty != ColumnType::Int8, ..integer }
        .with_storage_type()
}

/// Whether the engine and PostgreSQL agree on equality for a type, so that the engine can group by it.
pub fn is_groupable(ty: ColumnType, collation: pg_sys::Oid) -> bool {
    use ColumnType::*;
    match ty {
        Bool
        | Int2
        | Int4
        | Int8
        | Numeric { .. }
        | Float4
        | Float8
        | Uuid
        | Bytea
        | Date
        | Timestamp
        | Timestamptz => true,
        Text | Bpchar => crate::pg::collation::is_deterministic(collation),
        // Each of their values has one text.
        AsText { type_oid } => {
            [pg_sys::INETOID, pg_sys::CIDROID, pg_sys::MACADDROID].contains(&type_oid.into())
                || convert::enumeration(type_oid.into()).is_some()
        }
        _ => false,
    }
}

/// Whether the engine and PostgreSQL sort a type in the same order.
pub fn is_orderable(ty: ColumnType, collation: pg_sys::Oid) -> bool {
    use ColumnType::*;
    match ty {
        Bool
        | Int2
        | Int4
        | Int8
        | Numeric { .. }
        | Float4
        | Float8
        | Date
        | Time
        | Timestamp
        | Timestamptz
        | Bytea => true,
        Text | Bpchar => crate::pg::collation::is_bytewise(collation),
        _ => false,
    }
}

/// Whether a value can be returned with the scale that it has in the engine.
pub fn is_uniform(value: &Expr) -> bool {
    matches!(value.decimals, Decimals::Fixed)
}
