//! Conditions.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    constants::Known,
    expression::{Expr, NotShippable, Origin, Shippable, TOO_LONG, not_shippable},
    literal::{self, LIST_MAX},
    number,
    operators::{self, Condition},
    statement::{self, Statement},
    table_scan,
    template::{Piece, Template, When},
};
use crate::pg::{collation, io, node};

const MICROS_A_DAY: i64 = 86_400_000_000;

/// `left operator right`, where `function` is PostgreSQL's for the operator.
pub fn comparison(function: pg_sys::Oid, collation: pg_sys::Oid, left: Expr, right: Expr) -> Shippable<Expr> {
    if let Some(symbol) = of_enums(function) {
        return Ok(Expr::boolean(Template::format(&format!("({{}} {symbol} {{}})"), &[&left.sql, &right.sql])));
    }
    let Some(operator) = operators::operator(function) else {
        return date_and_timestamp(function, left, right).map(Expr::boolean);
    };
    check(operator.condition, collation)?;
    if let Some(keys) = number::exact_keys(&left, &right) {
        let pattern = format!("({{}} {} {{}})", operator.symbol);
        return Ok(Expr::boolean(Template::format(&pattern, &keys?.each_ref())));
    }
    let (left, right) = match operator.condition {
        Condition::Pattern if !is_plain_pattern(&right) => {
            return not_shippable("LIKE with a pattern that is not a plain constant");
        }
        Condition::Numeric => two(number::comparable(vec![left, right]))?,
        _ => (left, right),
    };
    let (left, right) = pruning_rightly(left, right);
    Ok(Expr::boolean(Template::format(&format!("({{}} {} {{}})", operator.symbol), &[&left.sql, &right.sql])))
}

/// Values of an enum are equal if their names are.
fn of_enums(function: pg_sys::Oid) -> Option<&'static str> {
    match function.to_u32() {
        pg_sys::F_ENUM_EQ => Some("="),
        pg_sys::F_ENUM_NE => Some("<>"),
        _ => None,
    }
}

/// `IS DISTINCT FROM`; `function` is that of the type's equality.
pub fn distinct(function: pg_sys::Oid, collation: pg_sys::Oid, left: Expr, right: Expr) -> Shippable<Expr> {
    let Some(operator) = operators::operator(function).filter(|operator| operator.symbol == "=") else {
        return not_shippable("IS DISTINCT FROM of this type");
    };
    check(operator.condition, collation)?;
    if let Some(keys) = number::exact_keys(&left, &right) {
        return Ok(Expr::boolean(Template::format("({} IS DISTINCT FROM {})", &keys?.each_ref())));
    }
    let (left, right) = match operator.condition {
        Condition::Numeric => two(number::comparable(vec![left, right]))?,
        _ => (left, right),
    };
    Ok(Expr::boolean(Template::format("({} IS DISTINCT FROM {})", &[&left.masked().sql, &right.masked().sql])))
}

fn two(numbers: Vec<Expr>) -> Shippable<(Expr, Expr)> {
    <[Expr; 2]>::try_from(numbers).map(|[left, right]| (left, right)).map_err(|_| NotShippable("a comparison".into()))
}

fn check(condition: Condition, of: pg_sys::Oid) -> Shippable<()> {
    match condition {
        Condition::Deterministic | Condition::Padded | Condition::Pattern if !collation::is_deterministic(of) => {
            not_shippable("a collation that takes different texts for equal")
        }
        Condition::Bytewise if !collation::is_bytewise(of) => not_shippable("a collation that does not compare bytes"),
        _ => Ok(()),
    }
}

/// The engine takes no backslash for an escape.
fn is_plain_pattern(pattern: &Expr) -> bool {
    matches!(&pattern.origin, Origin::Constant(text, _) if !text.contains('\\'))
}

/// Keeps the engine from leaving out files by columns whose bounds are wrong for it: those of texts, bytes and floats always, and
/// those of moments that it misjudges ([`literal::is_misjudged`]). It also derives conditions from the keys of a join.
fn pruning_rightly(left: Expr, right: Expr) -> (Expr, Expr) {
    let ty = if left.is_known() { right.ty } else { left.ty };
    if table_scan::has_wrong_bounds(ty) {
        return (left.masked(), right.masked());
    }
    if !table_scan::is_moment(ty) {
        return (left, right);
    }
    let mask = |column: Expr, other: &Expr| match other.origin {
        Origin::Constant(_, value) if !literal::is_misjudged(value) => column,
        Origin::Value(n) => masked_when(When::Misjudged { moment: n, is_array: false }, column),
        _ => column.masked(),
    };
    let masked = mask(left.clone(), &right);
    (masked, mask(right, &left))
}

fn masked_when(when: When, column: Expr) -> Expr {
    if !matches!(column.origin, Origin::Column) {
        return column;
    }
    let mut sql = Template::when(when, "coalesce(");
    sql.append(column.sql.clone());
    // The second operand can stand there in any case, between the two halves of a call that may be missing.
    let second = format!(", {})", column.sql.display());
    sql.append(Template::when(when, &second));
    Expr { sql, ..column }
}

/// A date beside a timestamp. With a constant it becomes a comparison of dates, by which the engine leaves out files.
fn date_and_timestamp(function: pg_sys::Oid, left: Expr, right: Expr) -> Shippable<Template> {
    let (symbol, is_date_first) = match function.to_u32() {
        pg_sys::F_DATE_LT_TIMESTAMP => ("<", true),
        pg_sys::F_DATE_LE_TIMESTAMP => ("<=", true),
        pg_sys::F_DATE_EQ_TIMESTAMP => ("=", true),
        pg_sys::F_DATE_NE_TIMESTAMP => ("<>", true),
        pg_sys::F_DATE_GT_TIMESTAMP => (">", true),
        pg_sys::F_DATE_GE_TIMESTAMP => (">=", true),
        pg_sys::F_TIMESTAMP_LT_DATE => (">", false),
        pg_sys::F_TIMESTAMP_LE_DATE => (">=", false),
        pg_sys::F_TIMESTAMP_EQ_DATE => ("=", false),
        pg_sys::F_TIMESTAMP_NE_DATE => ("<>", false),
        pg_sys::F_TIMESTAMP_GT_DATE => ("<", false),
        pg_sys::F_TIMESTAMP_GE_DATE => ("<=", false),
        other => return not_shippable(format!("the operator behind {}", function_name(pg_sys::Oid::from(other)))),
    };
    let (date, moment) = if is_date_first { (left, right) } else { (right, left) };
    if let Origin::Constant(_, value) = moment.origin {
        let micros = value.value() as i64;
        let (days, rest) = (micros.div_euclid(MICROS_A_DAY), micros.rem_euclid(MICROS_A_DAY));
        let symbol = match (symbol, rest) {
            (_, 0) => symbol,
            // Later than midnight: the day itself is before.
            ("<" | "<=", _) => "<=",
            (">" | ">=", _) => ">",
            _ => return not_shippable("a date that is compared with a time of day"),
        };
        if let Ok(days) = i32::try_from(days)
            // SAFETY: a date is passed by value.
            && let Some(day) = unsafe { literal::render(ColumnType::Date, pg_sys::Datum::from(days)) }
        {
            return Ok(Template::format(&format!("({{}} {symbol} {day})"), &[&date.sql]));
        }
    }
    Ok(Template::format(&format!("(CAST({{}} AS TIMESTAMP) {symbol} {{}})"), &[&date.sql, &moment.masked().sql]))
}

/// Name of a function for messages.
pub fn function_name(function: pg_sys::Oid) -> String {
    // SAFETY: the result is palloc'd, or null.
    unsafe { crate::pg::catalog::text(pg_sys::get_func_name(function)) }
}

impl Statement {
    /// `x = ANY (array)` and `x <> ALL (array)`.
    ///
    /// # Safety
    /// An expression of the query at `at`.
    pub unsafe fn any_of(&mut self, expression: *mut pg_sys::ScalarArrayOpExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the caller's promise; there are two arguments.
        unsafe {
            let arguments = node::members::<pg_sys::Node>((*expression).args);
            let function = pg_sys::get_opcode((*expression).opno);
            let operator = operators::operator(function).map(|found| (found.symbol, found.condition));
            let operator = operator.or_else(|| Some((of_enums(function)?, Condition::Always)));
            let (word, condition) = match operator.map(|(symbol, condition)| (symbol, (*expression).useOr, condition)) {
                Some(("=", true, condition)) => ("IN", condition),
                Some(("<>", false, condition)) => ("NOT IN", condition),
                _ => return not_shippable("a comparison with an array"),
            };
            check(condition, (*expression).inputcollid)?;
            let left = self.expression(arguments[0], at)?;
            if !left.is_close() {
                return not_shippable(TOO_LONG);
            }
            let Some(known) = Known::check(arguments[1]) else {
                return not_shippable("an array that is made of columns");
            };
            let known = self.fold(known)?;
            let array = known.node();
            let element = pg_sys::get_element_type(pg_sys::exprType(array));
            if condition == Condition::Numeric {
                return numbers_in(left, word, array);
            }
            let Some(ty) = statement::value_type(element) else {
                return not_shippable(format!("an array of {}", statement::type_name(element)));
            };
            let moment = self.run_time_value(known)?;
            let left = match ty {
                _ if table_scan::has_wrong_bounds(ty) => left.masked(),
                _ if table_scan::is_moment(ty) => masked_when(When::Misjudged { moment, is_array: true }, left),
                _ => left,
            };
            let list = Template(vec![Piece::Values(moment, ty)]);
            Ok(Expr::boolean(Template::format(&format!("({{}} {word} {{}})"), &[&left.sql, &list])))
        }
    }
}

/// The same with an array of numerics, which has to be constant.
unsafe fn numbers_in(left: Expr, word: &str, array: *mut pg_sys::Node) -> Shippable<Expr> {
    // SAFETY: the tag is checked before the cast; elements are numerics.
    unsafe {
        let constant: *mut pg_sys::Const = match node::cast(array, pg_sys::NodeTag::T_Const) {
            Some(constant) => constant,
            None => return not_shippable("an array of numerics that is not constant"),
        };
        let elements = if (*constant).constisnull { Vec::new() } else { io::array_elements((*constant).constvalue) };
        if elements.len() > LIST_MAX {
            return not_shippable(format!("a list of more than {LIST_MAX} numerics"));
        }
        let mut all = vec![left];
        for element in elements {
            let Some(value) = element else { return not_shippable("an array of numerics with NULL") };
            all.push(number::constant(&io::output(value, pg_sys::NUMERICOID), value)?);
        }
        if all.len() == 1 {
            return not_shippable("an empty array of numerics");
        }
        let all = number::comparable(all);
        let mut sql = Template::format(&format!("({{}} {word} ("), &[&all[0].sql]);
        for (i, element) in all[1..].iter().enumerate() {
            sql.push(if i == 0 { "" } else { ", " });
            sql.append(element.sql.clone());
        }
        sql.push("))");
        Ok(Expr::boolean(sql))
    }
}
