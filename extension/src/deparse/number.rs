//! Deparses `numeric` arithmetic. PostgreSQL's numerics grow as needed, whereas the engine's decimals have a fixed
//! precision of at most 38 digits, which depends on the type of the expression.
//!
//! The engine computes sums and products of short decimals (up to 18 digits) as short decimals. That is six times
//! faster than using wide ones, but can overflow. The statement is then retried with wide decimals ([`When::Wide`]).

use coldfront_core::{
    numeric::{TEXT_PRECISION, TEXT_SCALE},
    quote,
    types::ColumnType,
};

use super::{
    expression::Contents,
    expression::{Decimals, Expr, NUMERIC_TEXT, Origin, Shippable, TOO_LONG, not_shippable, printed},
    template::{Template, When},
};

const SHORT: u8 = 18;
const LONG: u8 = 38;
/// The sum of ten billion numbers with this precision still fits in a wide decimal.
pub const SUMMABLE: u8 = 28;

fn digits(number: &Expr) -> (u8, u8) {
    match number.ty {
        ColumnType::Numeric { precision, scale } => (precision, scale as u8),
        _ => (LONG, 0),
    }
}

/// Returns the scale of a `numeric` type, and zero for other types.
pub fn scale(ty: ColumnType) -> u8 {
    if let ColumnType::Numeric { scale, .. } = ty { scale as u8 } else { 0 }
}

/// Returns a type that can hold all values of both types, if there is one.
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

/// Deparses a `numeric` constant from its text form.
pub fn constant(text: &str) -> Shippable<Expr> {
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
        origin: Origin::Constant(text.to_owned(), Contents::Word(0.into())),
        needs_cast: false,
        decimals: Decimals::Fixed,
    })
}

/// Adds a cast to a wide decimal, which takes effect only in the retry after an overflow.
fn widened_on_retry(number: Expr) -> Expr {
    let (_, scale) = digits(&number);
    let mut sql = Template::when(When::Wide, "CAST(");
    sql.append(number.sql);
    sql.append(Template::when(When::Wide, &format!(" AS DECIMAL({},{scale}))", SHORT + 1)));
    Expr { sql, ty: numeric(SHORT + 1, scale), ..number }
}

/// Deparses `+` and `-`.
pub fn sum(left: Expr, operator: &str, right: Expr) -> Expr {
    let width = |left: &Expr, right: &Expr| {
        let ((lw, ls), (rw, rs)) = (digits(left), digits(right));
        ((lw - ls).max(rw - rs) + ls.max(rs) + 1, lw.max(rw), ls.max(rs))
    };
    let (mut left, right) = (left.with_storage_type(), right.with_storage_type());
    let (needed, longest, _) = width(&left, &right);
    if needed > SHORT && longest <= SHORT {
        left = widened_on_retry(left);
    }
    let (needed, _, scale) = width(&left, &right);
    let decimals = combined(&left, &right, "greatest({}, {})");
    let sql = Template::format(&format!("({{}} {operator} {{}})"), &[&left.sql, &right.sql]);
    Expr { decimals, ..Expr::computed(sql, numeric(needed.min(LONG), scale)) }
}

/// Returns the pattern that adds or subtracts two [`operand`]s.
pub fn exact_sum(operator: &str) -> &'static str {
    if operator == "+" { "coldfront_sum({}, {})" } else { "coldfront_difference({}, {})" }
}

pub fn product(left: Expr, right: Expr) -> Shippable<Expr> {
    let (mut left, right) = (left.with_storage_type(), right.with_storage_type());
    let ((lw, ls), (rw, rs)) = (digits(&left), digits(&right));
    let scale = ls + rs;
    if scale > LONG {
        return not_shippable("a product with a scale above 38");
    }
    if lw + rw > SHORT && lw.max(rw) <= SHORT && scale < SHORT {
        left = widened_on_retry(left);
    }
    let decimals = combined(&left, &right, "({} + {})");
    let sql = Template::format("({} * {})", &[&left.sql, &right.sql]);
    Ok(Expr { decimals, ..Expr::computed(sql, numeric((digits(&left).0 + rw).min(LONG), scale)) })
}

/// Derives the display scale of a binary operation on decimals. `pattern` combines the scales of the operands.
fn combined(left: &Expr, right: &Expr, pattern: &str) -> Decimals {
    match (&left.decimals, &right.decimals) {
        (Decimals::Fixed, Decimals::Fixed) => Decimals::Fixed,
        _ => match (decimals(left), decimals(right)) {
            (Some(left), Some(right)) => Decimals::ByRow(Template::format(pattern, &[&left, &right])),
            _ => Decimals::Unknown,
        },
    }
}

/// Returns a number with its display scale, as an argument of the engine's exact functions.
pub fn operand(number: &Expr) -> Option<Template> {
    let decimal = || number.clone().with_storage_type().sql;
    match (&number.decimals, number.ty) {
        (Decimals::Packed { exact, .. }, _) => Some(exact.clone()),
        (Decimals::Fixed, ColumnType::Numeric { .. } | NUMERIC_TEXT) => Some(decimal()),
        (Decimals::ByRow(scale), _) => Some(match source_text(number) {
            Some(text) => text,
            None => Template::format("coldfront_with_scale({}, {})", &[&decimal(), scale]),
        }),
        _ => None,
    }
}

/// Applies one of the engine's exact functions, which `pattern` calls.
pub fn exactly(pattern: &str, numbers: &[Expr], is_modest: bool) -> Shippable<Expr> {
    let Some(operands) = numbers.iter().map(operand).collect::<Option<Vec<_>>>() else {
        return not_shippable("exact arithmetic on numeric values of an unknown scale");
    };
    Ok(Expr::packed(Template::format(pattern, &operands.iter().collect::<Vec<_>>()), is_modest))
}

/// Converts an [`operand`] to a packed number.
pub fn packed(operand: &Template) -> Template {
    Template::format("coldfront_number({})", &[operand])
}

/// Formats a decimal with all digits of its scale. The engine's cast omits the zero before the point if the type has no
/// integer digits. From a scale of 18, that can be true of the engine's type without being true of `ty`, which includes
/// the widening of a retry.
fn decimal_text(decimal: &Template, ty: ColumnType) -> Template {
    let needs_zero = matches!(ty, ColumnType::Numeric { precision, .. } if scale(ty) >= precision.min(SHORT));
    Template::format(if needs_zero { "coldfront_nested_text({})" } else { "CAST({} AS VARCHAR)" }, &[decimal])
}

/// Returns an expression that formats a number as PostgreSQL does.
pub fn as_text(number: &Expr) -> Option<Template> {
    match (&number.decimals, number.ty) {
        (Decimals::Packed { exact, .. }, _) => Some(printed(exact)),
        (Decimals::Fixed, ColumnType::Numeric { .. }) => {
            Some(decimal_text(&number.clone().with_storage_type().sql, number.ty))
        }
        (Decimals::ByRow(decimals), ColumnType::Numeric { scale: 1.., .. }) => {
            let text = decimal_text(&number.clone().with_storage_type().sql, number.ty);
            let more = Template::format(&format!("({{}} - {})", scale(number.ty)), &[decimals]);
            // A trailing decimal point is removed too.
            let pattern = "CASE WHEN {} >= 0 THEN {} || repeat('0', {}) ELSE rtrim(left({}, {}), '.') END";
            Some(Template::format(pattern, &[&more, &text, &more, &text, &more]))
        }
        _ => None,
    }
}

/// Returns a blob that sorts in numeric order.
pub fn order_key(number: &Expr) -> Shippable<Template> {
    match (&number.decimals, &number.origin, number.ty) {
        (_, Origin::Null, _) => Ok(Template::text("NULL")),
        (Decimals::Packed { exact, .. }, ..) => Ok(Template::format("coldfront_order({})", &[exact])),
        (.., ColumnType::Numeric { .. }) => {
            Ok(Template::format("coldfront_order({})", &[&number.clone().with_storage_type().sql]))
        }
        _ => not_shippable("a comparison of a quotient with a type other than numeric"),
    }
}

/// Returns exact comparison keys for two numbers if one of them is packed.
pub fn exact_keys(left: &Expr, right: &Expr) -> Option<Shippable<[Template; 2]>> {
    (left.is_packed() || right.is_packed()).then(|| Ok([order_key(left)?, order_key(right)?]))
}

/// Returns an engine expression for the display scale of a value.
pub fn decimals(number: &Expr) -> Option<Template> {
    match &number.decimals {
        Decimals::Fixed => Some(Template::text(&digits(number).1.to_string())),
        Decimals::ByRow(sql) => Some(sql.clone()),
        Decimals::Packed { .. } | Decimals::Unknown => None,
    }
}

/// Returns the numbers of integer and fractional digits that are needed to hold all these numbers.
fn required_digits<'a>(numbers: impl Iterator<Item = &'a Expr>) -> (u8, u8) {
    numbers.map(digits).fold((0, 0), |(whole, scale), (width, own)| (whole.max(width - own), scale.max(own)))
}

/// Casts numbers to their largest scale if their common type would exceed 38 digits, because the engine would otherwise
/// round them. In all other cases they are unchanged.
pub fn aligned(numbers: Vec<Expr>) -> Vec<Expr> {
    let (whole, scale) = required_digits(numbers.iter());
    if whole + scale <= LONG {
        return numbers;
    }
    let cast = |number: Expr| {
        let sql = Template::format(&format!("CAST({{}} AS DECIMAL({LONG},{scale}))"), &[&number.sql]);
        Expr { sql, ty: numeric(LONG, scale), ..number }
    };
    numbers.into_iter().map(cast).collect()
}

/// Like [`aligned`], for numbers that are only compared. If the cast overflows, the retry compares sort keys.
pub fn comparable(numbers: Vec<Expr>) -> Vec<Expr> {
    let (whole, scale) = required_digits(numbers.iter());
    if whole + scale <= LONG {
        return numbers;
    }
    let by_key = |number: Expr| {
        let mut sql = Template::when(When::Short, "CAST(");
        sql.append(Template::when(When::Wide, "coldfront_order("));
        sql.append(number.sql);
        sql.append(Template::when(When::Short, &format!(" AS DECIMAL({LONG},{scale}))")));
        sql.append(Template::when(When::Wide, ")"));
        Expr { sql, ty: numeric(LONG, scale), ..number }
    };
    numbers.into_iter().map(by_key).collect()
}

/// Whether the engine compares two values exactly without a cast.
pub fn have_common_type(left: &Expr, right: &Expr) -> bool {
    let are_numbers = [left, right].into_iter().all(|value| matches!(value.ty, ColumnType::Numeric { .. }));
    let (whole, scale) = required_digits([left, right].into_iter());
    !are_numbers || whole + scale <= LONG
}

/// Returns the common type of [`aligned`] numbers, and whether they all have the same display scale.
pub fn common(numbers: &[Expr]) -> (ColumnType, bool) {
    let (whole, scale) = required_digits(numbers.iter());
    let is_uniform =
        |n: &Expr| matches!(n.origin, Origin::Null) || (matches!(n.decimals, Decimals::Fixed) && digits(n).1 == scale);
    (numeric((whole + scale).min(LONG), scale), numbers.iter().all(is_uniform))
}

/// Returns the result type of the `sum` aggregate.
pub fn total(number: &Expr) -> ColumnType {
    numeric(LONG, digits(number).1)
}

/// Casts a number to a type whose sums cannot overflow. The cast fails instead if the value has too many digits.
pub fn summable(number: Expr) -> Shippable<Expr> {
    let (_, scale @ ..SUMMABLE) = digits(&number) else { return not_shippable(TOO_LONG) };
    let number = number.with_storage_type();
    let sql = Template::format(&format!("CAST({{}} AS DECIMAL({SUMMABLE},{scale}))"), &[&number.sql]);
    Ok(Expr { sql, ty: numeric(SUMMABLE, scale), origin: Origin::Computed, ..number })
}

/// Deparses `round(number, decimals)`. PostgreSQL and the engine both round ties away from zero.
pub fn rounded(number: &Expr, decimals: &Expr) -> Shippable<Expr> {
    let number = number.clone().with_storage_type();
    let (precision, scale) = digits(&number);
    let Origin::Constant(_, Contents::Word(value)) = decimals.origin else {
        return not_shippable("round with a scale that is not constant");
    };
    match u8::try_from(value.value() as i32) {
        // Rounding can add an integer digit: 9.9 becomes 10.
        Ok(to) if to <= LONG && u32::from(precision - scale) + 1 + u32::from(to) <= u32::from(LONG) => {
            let ty = numeric(precision - scale + 1 + to, to);
            let sql = Template::format(&format!("CAST(round({{}}, {to}) AS {})", ty.storage_type()), &[&number.sql]);
            Ok(Expr::computed(sql, ty))
        }
        _ => not_shippable("round with a negative scale or a result of more than 38 digits"),
    }
}

/// Casts an integer to `numeric`.
pub fn from_integer(integer: &Expr) -> Expr {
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

/// Deparses `floor`, `ceil` and `trunc`.
pub fn to_whole(function: &str, number: &Expr) -> Shippable<Expr> {
    let (precision, scale) = digits(number);
    match number.decimals {
        Decimals::Fixed | Decimals::ByRow(_) if precision < LONG => {
            let ty = numeric((precision - scale + 1).min(LONG), 0);
            let sql = format!("CAST({function}({{}}) AS {})", ty.storage_type());
            Ok(Expr::computed(Template::format(&sql, &[&number.sql]), ty))
        }
        _ => not_shippable(format!("{function} of a numeric value with 38 digits")),
    }
}

/// Converts the text of a `numeric` to a decimal. This fails in the engine if the value has too many digits.
pub fn from_text(text: &Template) -> Expr {
    let decimal =
        Expr::computed(Template::format("coldfront_decimal({})", &[text]), numeric(TEXT_PRECISION, TEXT_SCALE));
    Expr { decimals: Decimals::ByRow(Template::format("coldfront_scale({})", &[text])), ..decimal }
}

/// Returns the argument of [`from_text`], if a number is its unchanged result. The scale of such a number is NULL exactly if
/// the number is.
pub fn source_text(number: &Expr) -> Option<Template> {
    let Decimals::ByRow(scale) = &number.decimals else { return None };
    // This ends with the closing parenthesis of the call.
    let rest = number.sql.strip_prefix("coldfront_decimal(")?;
    (scale.strip_prefix("coldfront_scale(")? == rest).then(|| Template::format("({}", &[&rest]))
}

/// Returns PostgreSQL's output of a `numeric`, also of one that the engine holds as text.
pub fn output(number: &Expr) -> Option<Template> {
    if number.ty == NUMERIC_TEXT { Some(number.clone().with_storage_type().sql) } else { as_text(number) }
}

/// Casts a number to `double precision`. The engine's own cast rounds only once if the digits fit in a float.
pub fn to_double(number: &Expr) -> Shippable<Expr> {
    let pattern = match (digits(number), &number.decimals) {
        (_, Decimals::Unknown) => return not_shippable(TOO_LONG),
        ((..=15, _) | (..=SHORT, 0), _) => "CAST({} AS DOUBLE)",
        _ => "CAST(CAST({} AS VARCHAR) AS DOUBLE)",
    };
    Ok(Expr::computed(Template::format(pattern, &[&number.clone().with_storage_type().sql]), ColumnType::Float8))
}
