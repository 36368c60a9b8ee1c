//! Deparses `numeric` division. A quotient has a scale for each row and may have more digits than the engine's decimals,
//! so it is a packed number unless the divisor allows a shortcut.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::{Decimals, Expr, Origin, Shippable, not_shippable},
    number,
    statement::Statement,
    template::Template,
};
use crate::pg::tree::Tree;

/// The largest constant divisor. PostgreSQL gives its reciprocal a scale of at most 20.
const DIVISOR_MAX: u32 = 10_000;

impl<'a> Statement<'a> {
    /// Deparses `floor(number / n)` for a positive integer, the usual way to form time buckets. Returns `None` if the
    /// argument of `floor` is anything else.
    pub fn floor_of_quotient(&mut self, argument: Tree<'a>, at: usize) -> Option<Shippable<Expr>> {
        let division = argument.downcast::<pg_sys::OpExpr>()?;
        (division.function() == pg_sys::F_NUMERIC_DIV.into() && self.options.allows_fallible).then_some(())?;
        let operands = division.args().to_vec();
        let divisor = self.known(self.as_known(operands[1])?).ok()?;
        let Origin::Constant(divisor, _) = divisor.origin else { return None };
        let divisor = divisor.strip_suffix(".0").unwrap_or(&divisor).parse::<u32>().ok().filter(|by| *by > 0)?;
        Some(self.expression(operands[0], at).and_then(|dividend| {
            let (ColumnType::Numeric { precision, scale: scale @ ..=10 }, Decimals::Fixed | Decimals::ByRow(_)) =
                (dividend.ty, &dividend.decimals)
            else {
                return not_shippable("floor of a quotient with so many digits");
            };
            let unit = 10_u64.pow(scale as u32);
            let Some(by) = unit.checked_mul(divisor.into()).filter(|by| *by < 1 << 63) else {
                return not_shippable(format!("a division by {divisor}"));
            };
            self.fallible("floor of a quotient")?;
            let unscaled = match &dividend.origin {
                Origin::Micros { micros, .. } => micros.clone(),
                _ => Template::format(&format!("CAST({{}} * {unit} AS BIGINT)"), &[&dividend.with_storage_type().sql]),
            };
            // The function accepts at most 16 digits.
            let ty =
                ColumnType::Numeric { precision: precision.min(16).saturating_sub(by.ilog10() as u8) + 1, scale: 0 };
            let sql = Template::format(&format!("coldfront_floor_quotient({{}}, {by})"), &[&unscaled]);
            Ok(Expr::computed(sql, ty).needing_cast().with_storage_type())
        }))
    }
}

/// Deparses any division, which fails for a divisor of zero.
pub fn exact(dividend: &Expr, divisor: &Expr) -> Shippable<Expr> {
    // A division by an integer does not enlarge a number.
    let is_modest = matches!(&divisor.origin, Origin::Constant(text, _) if text.parse::<u64>().is_ok())
        && matches!(dividend.decimals, Decimals::Fixed);
    number::exactly("coldfront_quotient({}, {})", &[dividend.clone(), divisor.clone()], is_modest)
}

/// Deparses a division by a constant such as 2, 4 or 100 as a product with its reciprocal, which needs no rounding.
pub fn by_reciprocal(dividend: Expr, divisor: &Expr) -> Shippable<Expr> {
    let (dividend, Origin::Constant(text, _)) = (dividend.with_storage_type(), &divisor.origin) else {
        return not_shippable("numeric division by a non-constant value");
    };
    let (ColumnType::Numeric { precision, scale }, Decimals::Fixed) = (dividend.ty, &dividend.decimals) else {
        return not_shippable("division of numeric values whose scale varies by row");
    };
    let Some(by) = text.parse::<u32>().ok().filter(|by| (1..=DIVISOR_MAX).contains(by)) else {
        return not_shippable(format!("a division by {text}"));
    };
    let decimals = (1..=4_u8).find(|decimals| 10_u32.pow((*decimals).into()) % by == 0);
    // PostgreSQL counts digits in groups of four.
    let largest_group = i32::from((precision - scale.unsigned_abs()).div_ceil(4)) - 1;
    let fits = |decimals: &u8| i32::from(scale) + i32::from(*decimals) <= 16 - 4 * largest_group;
    let Some(decimals) = decimals.filter(fits) else { return not_shippable(format!("a division by {text}")) };
    let reciprocal = format!("0.{:0>width$}", 10_u32.pow(decimals.into()) / by, width = decimals.into());
    let reciprocal = if by == 1 { "1.0".to_owned() } else { reciprocal };
    let decimals =
        Decimals::ByRow(Template::format(&format!("coldfront_quotient_scale({{}}, {by})"), &[&dividend.sql]));
    Ok(Expr { decimals, ..number::product(dividend, number::constant(&reciprocal)?)? })
}
