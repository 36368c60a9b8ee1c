//! Decimals. PostgreSQL's grow with what they hold; the engine's have up to 38 digits, fixed by the type of each expression.
//!
//! The engine keeps products and sums of short decimals (18 digits) short, six times as fast as long ones, and fails where
//! one does not fit. What it fails at is computed again with long ones: [`When::Wide`].

use coldfront_core::{quote, types::ColumnType};

use super::{
    expression::{Decimals, Expr, Origin, Shippable, not_shippable},
    template::{Template, When},
};

const SHORT: u8 = 18;
const LONG: u8 = 38;

fn digits(number: &Expr) -> (u8, u8) {
    match number.ty {
        ColumnType::Numeric { precision, scale } => (precision, scale as u8),
        _ => (LONG, 0),
    }
}

/// Decimals of a type, none for what is no numeric.
pub fn scale(ty: ColumnType) -> u8 {
    if let ColumnType::Numeric { scale, .. } = ty { scale as u8 } else { 0 }
}

/// The type that has the values of both; `None` if there is none.
pub fn wider(one: ColumnType, other: ColumnType) -> Option<ColumnType> {
    let (ColumnType::Numeric { precision: a, .. }, ColumnType::Numeric { precision: b, .. }) = (one, other) else {
        return (one == other).then_some(one);
    };
    let decimals = scale(one).max(scale(other));
    let digits = (a - scale(one)).max(b - scale(other)) + decimals;
    (digits <= LONG).then(|| numeric(digits, decimals))
}

fn numeric(precision: u8, scale: u8) -> ColumnType {
    ColumnType::Numeric { precision, scale: scale as i8 }
}

/// A constant as PostgreSQL writes it.
pub fn constant(text: &str, value: pgrx::pg_sys::Datum) -> Shippable<Expr> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let is_plain = !whole.is_empty() && whole.bytes().chain(fraction.bytes()).all(|b| b.is_ascii_digit());
    let significant = whole.trim_start_matches('0').len() + fraction.len();
    if !is_plain || significant > usize::from(LONG) {
        return not_shippable(format!("the number {text}"));
    }
    let (precision, scale) = (significant.max(1) as u8, fraction.len() as u8);
    let sql = format!("CAST({} AS DECIMAL({precision},{scale}))", quote::literal(text));
    Ok(Expr {
        sql: Template::text(&sql),
        ty: numeric(precision, scale),
        origin: Origin::Constant(text.to_owned(), value),
        is_loose: false,
        decimals: Decimals::Fixed,
    })
}

/// Long where the statement is computed again.
fn lengthened(number: Expr) -> Expr {
    let (_, scale) = digits(&number);
    let mut sql = Template::when(When::Wide, "CAST(");
    sql.append(number.sql);
    sql.append(Template::when(When::Wide, &format!(" AS DECIMAL({},{scale}))", SHORT + 1)));
    Expr { sql, ty: numeric(SHORT + 1, scale), ..number }
}

/// `+` and `-`.
pub fn sum(left: Expr, operator: &str, right: Expr) -> Expr {
    let width = |left: &Expr, right: &Expr| {
        let ((lw, ls), (rw, rs)) = (digits(left), digits(right));
        ((lw - ls).max(rw - rs) + ls.max(rs) + 1, lw.max(rw), ls.max(rs))
    };
    let (mut left, right) = (left.firm(), right.firm());
    let (needed, longest, _) = width(&left, &right);
    if needed > SHORT && longest <= SHORT {
        left = lengthened(left);
    }
    let (needed, _, scale) = width(&left, &right);
    let exactly = if operator == "+" { "coldfront_sum({}, {})" } else { "coldfront_difference({}, {})" };
    let decimals = combined(&left, &right, "greatest({}, {})", exactly);
    let sql = Template::format(&format!("({{}} {operator} {{}})"), &[&left.sql, &right.sql]);
    Expr { decimals, ..Expr::computed(sql, numeric(needed.min(LONG), scale)) }
}

pub fn product(left: Expr, right: Expr) -> Shippable<Expr> {
    let (mut left, right) = (left.firm(), right.firm());
    let ((lw, ls), (rw, rs)) = (digits(&left), digits(&right));
    let scale = ls + rs;
    if scale > LONG {
        return not_shippable("a product with more than 38 decimals");
    }
    if lw + rw > SHORT && lw.max(rw) <= SHORT && scale < SHORT {
        left = lengthened(left);
    }
    let decimals = combined(&left, &right, "({} + {})", "coldfront_product({}, {})");
    let sql = Template::format("({} * {})", &[&left.sql, &right.sql]);
    Ok(Expr { decimals, ..Expr::computed(sql, numeric((digits(&left).0 + rw).min(LONG), scale)) })
}

/// An expression for the decimals of a result from those of both sides, or for the result as text from both as texts.
fn combined(left: &Expr, right: &Expr, how: &str, exactly: &str) -> Decimals {
    match (&left.decimals, &right.decimals) {
        (Decimals::Fixed, Decimals::Fixed) => Decimals::Fixed,
        (Decimals::Written { .. }, _) | (_, Decimals::Written { .. }) => match (as_text(left), as_text(right)) {
            (Some(one), Some(other)) => Decimals::Written {
                text: Template::format(exactly, &[&one, &other]),
                is_close: left.is_close() && right.is_close(),
            },
            _ => Decimals::Unknown,
        },
        _ => match (decimals(left), decimals(right)) {
            (Some(left), Some(right)) => Decimals::ByRow(Template::format(how, &[&left, &right])),
            _ => Decimals::Unknown,
        },
    }
}

/// A number as PostgreSQL shows it.
pub fn as_text(number: &Expr) -> Option<Template> {
    match (&number.decimals, number.ty) {
        (Decimals::Written { text, .. }, _) => Some(text.clone()),
        (Decimals::Fixed, ColumnType::Numeric { .. }) => {
            Some(Template::format("CAST({} AS VARCHAR)", &[&number.clone().firm().sql]))
        }
        (Decimals::ByRow(decimals), ColumnType::Numeric { scale: 1.., .. }) => {
            let text = Template::format("CAST({} AS VARCHAR)", &[&number.clone().firm().sql]);
            let more = Template::format(&format!("({{}} - {})", scale(number.ty)), &[decimals]);
            // A point at the end goes, too.
            let pattern = "CASE WHEN {} >= 0 THEN {} || repeat('0', {}) ELSE rtrim(left({}, {}), '.') END";
            Some(Template::format(pattern, &[&more, &text, &more, &text, &more]))
        }
        _ => None,
    }
}

/// A text that is ordered like the number among others.
pub fn order_key(number: &Expr) -> Shippable<Template> {
    match (&number.decimals, &number.origin, number.ty) {
        (_, Origin::Null, _) => Ok(Template::text("NULL")),
        (Decimals::Written { text, .. }, ..) => Ok(Template::format("coldfront_order({})", &[text])),
        (.., ColumnType::Numeric { .. }) => {
            Ok(Template::format("coldfront_order(CAST({} AS VARCHAR))", &[&number.clone().firm().sql]))
        }
        _ => not_shippable("a quotient beside another type"),
    }
}

/// What two numbers are compared by if the engine's decimals do not tell them apart.
pub fn exact_keys(left: &Expr, right: &Expr) -> Option<Shippable<[Template; 2]>> {
    let is_written = |number: &Expr| matches!(number.decimals, Decimals::Written { .. });
    let is_told_apart = left.is_close() && right.is_close() && !(is_written(left) && is_written(right));
    (!is_told_apart).then(|| Ok([order_key(left)?, order_key(right)?]))
}

/// The decimals of a value as an expression of the engine.
pub fn decimals(number: &Expr) -> Option<Template> {
    match &number.decimals {
        Decimals::Fixed => Some(Template::text(&digits(number).1.to_string())),
        Decimals::ByRow(sql) => Some(sql.clone()),
        Decimals::Written { .. } | Decimals::Unknown => None,
    }
}

/// Digits before and after the point that it takes for all of these numbers.
fn reach<'a>(numbers: impl Iterator<Item = &'a Expr>) -> (u8, u8) {
    numbers.map(digits).fold((0, 0), |(whole, scale), (width, own)| (whole.max(width - own), scale.max(own)))
}

/// Brings numbers that are compared, or are alternatives, to types that have a common one, which the engine would round to
/// otherwise. Numbers of other types stay as they are.
pub fn aligned(numbers: Vec<Expr>) -> Vec<Expr> {
    let (whole, scale) = reach(numbers.iter());
    if whole + scale <= LONG {
        return numbers;
    }
    let cast = |number: Expr| {
        let sql = Template::format(&format!("CAST({{}} AS DECIMAL({LONG},{scale}))"), &[&number.sql]);
        Expr { sql, ty: numeric(LONG, scale), ..number }
    };
    numbers.into_iter().map(cast).collect()
}

/// The same for numbers that are only compared: where one does not fit the common type, by texts.
pub fn comparable(numbers: Vec<Expr>) -> Vec<Expr> {
    let (whole, scale) = reach(numbers.iter());
    if whole + scale <= LONG {
        return numbers;
    }
    let by_text = |number: Expr| {
        let mut sql = Template::when(When::Short, "CAST(");
        sql.append(Template::when(When::Wide, "coldfront_order(CAST("));
        sql.append(number.sql);
        sql.append(Template::when(When::Short, &format!(" AS DECIMAL({LONG},{scale}))")));
        sql.append(Template::when(When::Wide, " AS VARCHAR))"));
        Expr { sql, ty: numeric(LONG, scale), ..number }
    };
    numbers.into_iter().map(by_text).collect()
}

/// Whether the engine compares two values exactly as they are.
pub fn have_common_type(left: &Expr, right: &Expr) -> bool {
    let are_numbers = [left, right].into_iter().all(|value| matches!(value.ty, ColumnType::Numeric { .. }));
    let (whole, scale) = reach([left, right].into_iter());
    left.is_close() && right.is_close() && (!are_numbers || whole + scale <= LONG)
}

/// Type of what is one of these numbers, which were [`aligned`], and whether all show the same decimals.
pub fn common(numbers: &[Expr]) -> (ColumnType, bool) {
    let (whole, scale) = reach(numbers.iter());
    let is_uniform =
        |n: &Expr| matches!(n.origin, Origin::Null) || (matches!(n.decimals, Decimals::Fixed) && digits(n).1 == scale);
    (numeric((whole + scale).min(LONG), scale), numbers.iter().all(is_uniform))
}

/// Type of a sum over rows.
pub fn total(number: &Expr) -> ColumnType {
    numeric(LONG, digits(number).1)
}

/// `round(number, decimals)`; both sides round halves away from zero.
pub fn rounded(number: &Expr, decimals: &Expr) -> Shippable<Expr> {
    let number = number.clone().firm();
    let (precision, scale) = digits(&number);
    let Origin::Constant(_, value) = decimals.origin else {
        return not_shippable("round to a number of digits of the row's");
    };
    match u8::try_from(value.value() as i32) {
        // One more digit before the point: 9.9 becomes 10.
        Ok(to) if to <= LONG && u32::from(precision - scale) + 1 + u32::from(to) <= u32::from(LONG) => {
            let ty = numeric(precision - scale + 1 + to, to);
            let sql = Template::format(&format!("CAST(round({{}}, {to}) AS {})", ty.storage_type()), &[&number.sql]);
            Ok(Expr::computed(sql, ty))
        }
        _ => not_shippable("round to so many digits"),
    }
}

/// An integer as a numeric.
pub fn of_integer(integer: &Expr) -> Expr {
    let precision = match integer.ty {
        ColumnType::Int2 => 5,
        ColumnType::Int4 => 10,
        _ => 19,
    };
    Expr::computed(
        Template::format(&format!("CAST({{}} AS DECIMAL({precision},0))"), &[&integer.sql]),
        numeric(precision, 0),
    )
}

/// `floor` and `ceil`.
pub fn whole(function: &str, number: &Expr) -> Shippable<Expr> {
    let (precision, scale) = digits(number);
    match number.decimals {
        Decimals::Fixed if precision < LONG => {
            let ty = numeric((precision - scale + 1).min(LONG), 0);
            let sql = format!("CAST({function}({{}}) AS {})", ty.storage_type());
            Ok(Expr::computed(Template::format(&sql, &[&number.sql]), ty))
        }
        _ => not_shippable(format!("{function} of such a number")),
    }
}
