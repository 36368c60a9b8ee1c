//! Deparses comparisons.

use coldfront_core::epoch::DAY_MICROS;
use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::Contents,
    expression::{Expr, NotShippable, Origin, Shippable, has_wrong_bounds, not_shippable},
    literal::{self, LIST_MAX},
    number,
    operators::{self, Condition},
    statement::{self, Statement},
    template::{Piece, Template},
};
use crate::pg::{collation, functions, tree::Tree, types};

/// Deparses `left operator right`. `function` implements the operator in PostgreSQL.
pub fn comparison(function: pg_sys::Oid, collation: pg_sys::Oid, left: Expr, right: Expr) -> Shippable<Expr> {
    if let Some(symbol) = enum_operator(function) {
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
    let (left, right) = comparable(operator.condition, left, right)?;
    let (left, right) = with_safe_pruning(left, right);
    Ok(Expr::boolean(Template::format(&format!("({{}} {} {{}})", operator.symbol), &[&left.sql, &right.sql])))
}

/// Returns the operator for an enum comparison. Two enum values are equal if their labels are.
fn enum_operator(function: pg_sys::Oid) -> Option<&'static str> {
    match function.to_u32() {
        pg_sys::F_ENUM_EQ => Some("="),
        pg_sys::F_ENUM_NE => Some("<>"),
        _ => None,
    }
}

/// Deparses `IS DISTINCT FROM`. `function` implements the type's equality operator.
pub fn distinct(function: pg_sys::Oid, collation: pg_sys::Oid, left: Expr, right: Expr) -> Shippable<Expr> {
    let Some(operator) = operators::operator(function).filter(|operator| operator.symbol == "=") else {
        return not_shippable("IS DISTINCT FROM on an unsupported type");
    };
    check(operator.condition, collation)?;
    if let Some(keys) = number::exact_keys(&left, &right) {
        return Ok(Expr::boolean(Template::format("({} IS DISTINCT FROM {})", &keys?.each_ref())));
    }
    let (left, right) = comparable(operator.condition, left, right)?;
    Ok(Expr::boolean(Template::format("({} IS DISTINCT FROM {})", &[&left.masked().sql, &right.masked().sql])))
}

/// Converts two operands to the form in which the engine's operator agrees with PostgreSQL's.
fn comparable(condition: Condition, left: Expr, right: Expr) -> Shippable<(Expr, Expr)> {
    match condition {
        Condition::Numeric => <[Expr; 2]>::try_from(number::comparable(vec![left, right]))
            .map(|[left, right]| (left, right))
            .map_err(|_| NotShippable("a comparison".into())),
        Condition::Padded => Ok((left.without_padding(), right.without_padding())),
        _ => Ok((left, right)),
    }
}

fn check(condition: Condition, collation_oid: pg_sys::Oid) -> Shippable<()> {
    match condition {
        Condition::Deterministic | Condition::Padded if !collation::is_deterministic(collation_oid) => {
            not_shippable("a nondeterministic collation")
        }
        Condition::Bytewise if !collation::is_bytewise(collation_oid) => {
            not_shippable("a collation that is not bytewise")
        }
        _ => Ok(()),
    }
}

/// Disables pruning by floating-point columns. Comparisons between columns are affected too, because the engine derives
/// filters from join keys.
fn with_safe_pruning(left: Expr, right: Expr) -> (Expr, Expr) {
    let ty = if left.is_known() { right.ty } else { left.ty };
    if has_wrong_bounds(ty) { (left.masked(), right.masked()) } else { (left, right) }
}

/// Deparses a comparison of a date with a timestamp. A constant timestamp is converted to a date, so that the engine
/// can prune files.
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
        other => {
            return not_shippable(format!("the operator implemented by {}", functions::name(pg_sys::Oid::from(other))));
        }
    };
    let (date, timestamp) = if is_date_first { (left, right) } else { (right, left) };
    if let Origin::Constant(_, Contents::Word(value)) = timestamp.origin {
        let micros = value.value() as i64;
        let (days, rest) = (micros.div_euclid(DAY_MICROS), micros.rem_euclid(DAY_MICROS));
        let symbol = match (symbol, rest) {
            (_, 0) => symbol,
            // The timestamp is after midnight, so its own date compares as less.
            ("<" | "<=", _) => "<=",
            (">" | ">=", _) => ">",
            _ => return not_shippable("an equality test between a date and a timestamp that is not at midnight"),
        };
        if let Ok(days) = i32::try_from(days)
            // SAFETY: a date is passed by value.
            && let Some(day) = unsafe { literal::render(ColumnType::Date, pg_sys::Datum::from(days)) }
        {
            return Ok(Template::format(&format!("({{}} {symbol} {day})"), &[&date.sql]));
        }
    }
    Ok(Template::format(&format!("(CAST({{}} AS TIMESTAMP) {symbol} {{}})"), &[&date.sql, &timestamp.masked().sql]))
}

impl<'a> Statement<'a> {
    /// Deparses `x = ANY (array)` and `x <> ALL (array)`.
    pub fn any_of(&mut self, expression: Tree<'a, pg_sys::ScalarArrayOpExpr>, at: usize) -> Shippable<Expr> {
        let arguments = expression.args().to_vec();
        let function = functions::of_operator(expression.opno());
        let operator = operators::operator(function).map(|found| (found.symbol, found.condition));
        let operator = operator.or_else(|| Some((enum_operator(function)?, Condition::Always)));
        let (word, condition) = match operator.map(|(symbol, condition)| (symbol, expression.use_or(), condition)) {
            Some(("=", true, condition)) => ("IN", condition),
            Some(("<>", false, condition)) => ("NOT IN", condition),
            _ => return not_shippable("ANY or ALL with an unsupported operator"),
        };
        check(condition, expression.inputcollid())?;
        let left = self.expression(arguments[0], at)?;
        let left = if condition == Condition::Padded { left.without_padding() } else { left };
        let Some(known) = self.as_known_in_policy(arguments[1], at) else {
            if let Some(link) = arguments[1].downcast::<pg_sys::SubLink>().filter(|_| condition != Condition::Numeric)
                && let Some(ty) = statement::value_type(types::element(link.node().type_oid()))
                && let Some(value) = self.policy_result(link, at)
            {
                return Ok(values_in(left, word, value, ty));
            }
            let array = self.expression(without_string_coercion(arguments[1]), at)?;
            let pattern = if word == "IN" { "{}" } else { "(NOT {})" };
            return Ok(Expr::boolean(Template::format(pattern, &[&self.array_has(&array, &left)?])));
        };
        let known = self.fold(known)?;
        let array = known.node();
        let element = types::element(array.type_oid());
        if condition == Condition::Numeric {
            return numbers_in(left, word, array);
        }
        let Some(ty) = statement::value_type(element) else {
            return not_shippable(format!("an array of {}", types::name(element)));
        };
        Ok(values_in(left, word, self.run_time_value(known)?, ty))
    }
}

/// Deparses IN or NOT IN for the run-time value with this number, an array whose elements have the type `ty`.
fn values_in(left: Expr, word: &str, value: usize, ty: ColumnType) -> Expr {
    let left = if has_wrong_bounds(ty) { left.masked() } else { left };
    let list = Template::from(Piece::Values(value, ty));
    Expr::boolean(Template::format(&format!("({{}} {word} {{}})"), &[&left.sql, &list]))
}

/// Looks through the conversion of `varchar[]` to `text[]`.
fn without_string_coercion(array: Tree) -> Tree {
    array
        .downcast::<pg_sys::ArrayCoerceExpr>()
        .filter(|coercion| coercion.resulttype() == pg_sys::TEXTARRAYOID)
        .map(|coercion| coercion.arg())
        .filter(|original| original.type_oid() == pg_sys::VARCHARARRAYOID)
        .unwrap_or(array)
}

/// Deparses IN or NOT IN for a `numeric` array, which must be a constant.
fn numbers_in(left: Expr, word: &str, array: Tree) -> Shippable<Expr> {
    let Some(constant) = array.downcast::<pg_sys::Const>() else {
        return not_shippable("an array of numerics that is not constant");
    };
    let elements = constant.elements().unwrap_or_default();
    if elements.len() > LIST_MAX {
        return not_shippable(format!("a list of more than {LIST_MAX} numerics"));
    }
    let mut all = vec![left];
    for element in elements {
        let Some(text) = element.output() else {
            return not_shippable("an array of numerics that contains NULL");
        };
        all.push(number::constant(&text)?);
    }
    if all.len() == 1 {
        return not_shippable("an empty array of numerics");
    }
    let all: Vec<Template> = match all[0].is_packed() {
        true => all.iter().map(number::order_key).collect::<Shippable<_>>()?,
        false => number::comparable(all).into_iter().map(|number| number.sql).collect(),
    };
    let mut list = Template::default();
    for (i, element) in all[1..].iter().enumerate() {
        list.push(if i == 0 { "" } else { ", " });
        list.append(element.clone());
    }
    Ok(Expr::boolean(Template::format(&format!("({{}} {word} ({{}}))"), &[&all[0], &list.counted_as_input()])))
}
