//! Comparisons with quotients of numerics. These may have more digits than the engine's decimals, so what it compares are texts
//! that are ordered like the numbers.

use coldfront_core::types::ColumnType;
use pgrx::{
    is_a,
    pg_sys::{self, Datum, NodeTag as Tag},
};

use super::{
    expression::{Decimals, Expr, Origin, Shippable, not_shippable},
    number,
    operators::{self, Condition},
    statement::Statement,
    template::Template,
};
use crate::pg::node;

/// One by this has at most twenty decimals in PostgreSQL.
const SMALLEST_QUOTIENT: u32 = 10_000;
/// PostgreSQL counts digits in groups of four.
const GROUP: u32 = 10_000;
/// Digits of a dividend that the engine compares with any bound.
const LONGEST_COMPARED: u8 = 28;

impl Statement {
    /// `left operator right`, where `function` is PostgreSQL's for the operator; None unless one of them is a quotient.
    ///
    /// # Safety
    /// Expressions of the query at `at`.
    pub unsafe fn compared_quotients(
        &mut self,
        function: pg_sys::Oid,
        left: *mut pg_sys::Node,
        right: *mut pg_sys::Node,
        at: usize,
    ) -> Option<Shippable<Expr>> {
        let operator = operators::operator(function).filter(|operator| operator.condition == Condition::Numeric)?;
        // SAFETY: the caller's promise.
        unsafe {
            if !is_quotient(left) && !is_quotient(right) {
                return None;
            }
            let both = self.ordered(left, at, false).and_then(|left| Ok((left, self.ordered(right, at, false)?)));
            let pattern = format!("({{}} {} {{}})", operator.symbol);
            Some(both.map(|(left, right)| Expr::boolean(Template::format(&pattern, &[&left, &right]))))
        }
    }

    /// The text for a number. In a CASE, both sides divide for the same rows only; elsewhere the engine may do so before a
    /// condition that leaves zeros out.
    ///
    /// # Safety
    /// As for [`Statement::compared_quotients`].
    unsafe fn ordered(&mut self, number: *mut pg_sys::Node, at: usize, is_in_case: bool) -> Shippable<Template> {
        // SAFETY: the caller's promise; tags are checked before the casts.
        unsafe {
            if let Some(constant) = node::cast::<pg_sys::Const, _>(number, Tag::T_Const)
                && (*constant).constisnull
            {
                return Ok(Template::text("NULL"));
            }
            if !is_quotient(number) {
                return number::order_key(&self.expression(number, at)?);
            }
            if let Some(case) = node::cast::<pg_sys::CaseExpr, _>(number, Tag::T_CaseExpr) {
                return self.ordered_case(case, at);
            }
            if !is_in_case {
                return not_shippable("a quotient outside of CASE");
            }
            let mut sides = Vec::new();
            for side in node::members::<pg_sys::Node>((*number.cast::<pg_sys::OpExpr>()).args) {
                let Some(side) = number::as_text(&self.expression(side, at)?) else {
                    // How many decimals a quotient has depends on theirs.
                    return not_shippable("a quotient of numbers whose decimals depend on the row");
                };
                sides.push(side);
            }
            let pattern = "coldfront_order(coldfront_quotient({}, {}))";
            Ok(Template::format(pattern, &sides.iter().collect::<Vec<_>>()))
        }
    }

    unsafe fn ordered_case(&mut self, case: *mut pg_sys::CaseExpr, at: usize) -> Shippable<Template> {
        // SAFETY: a node of the query.
        unsafe {
            if !(*case).arg.is_null() {
                let compared = self.expression((*case).arg.cast(), at)?;
                self.cases.push(compared);
            }
            let sql = self.ordered_branches(case, at);
            if !(*case).arg.is_null() {
                self.cases.pop();
            }
            sql
        }
    }

    unsafe fn ordered_branches(&mut self, case: *mut pg_sys::CaseExpr, at: usize) -> Shippable<Template> {
        // SAFETY: a node of the query.
        unsafe {
            let mut sql = Template::text("CASE");
            for branch in node::members::<pg_sys::CaseWhen>((*case).args) {
                let condition = self.condition((*branch).expr.cast(), at)?;
                let result = self.ordered((*branch).result.cast(), at, true)?;
                sql.append(Template::format(" WHEN {} THEN {}", &[&condition, &result]));
            }
            if !(*case).defresult.is_null() {
                sql.append(Template::format(" ELSE {}", &[&self.ordered((*case).defresult.cast(), at, true)?]));
            }
            sql.push(" END");
            Ok(sql)
        }
    }
}

/// A quotient in a branch of a CASE, which PostgreSQL too computes for the rows of that branch only.
pub fn in_case(dividend: &Expr, divisor: &Expr) -> Shippable<Expr> {
    match (number::as_text(dividend), number::as_text(divisor)) {
        (Some(dividend), Some(divisor)) => {
            Ok(Expr::written(Template::format("coldfront_quotient({}, {})", &[&dividend, &divisor]), false))
        }
        _ => not_shippable("a quotient of numbers whose decimals depend on the row"),
    }
}

/// A numeric divided by a constant, as far as the engine's decimals hold what PostgreSQL makes of it.
pub fn by_constant(dividend: Expr, divisor: &Expr) -> Shippable<Expr> {
    let (dividend, Origin::Constant(text, _)) = (dividend.firm(), &divisor.origin) else {
        return not_shippable("a division by something that depends on the row");
    };
    let (ColumnType::Numeric { precision, scale }, Decimals::Fixed) = (dividend.ty, &dividend.decimals) else {
        return not_shippable("a quotient of numbers whose decimals depend on the row");
    };
    let Some(by) = text.parse::<u32>().ok().filter(|by| (1..=SMALLEST_QUOTIENT).contains(by)) else {
        return not_shippable(format!("a division by {text}"));
    };
    // 2, 4, 5, …: a product, which is much quicker.
    let decimals = (1..=4_u8).find(|decimals| 10_u32.pow((*decimals).into()) % by == 0);
    // PostgreSQL counts digits in groups of four.
    let largest_group = i32::from((precision - scale.unsigned_abs()).div_ceil(4)) - 1;
    if let Some(decimals) =
        decimals.filter(|decimals| i32::from(scale) + i32::from(*decimals) <= 16 - 4 * largest_group)
    {
        let reciprocal = format!("0.{:0>width$}", 10_u32.pow(decimals.into()) / by, width = decimals.into());
        let reciprocal = if by == 1 { "1.0".to_owned() } else { reciprocal };
        let decimals = match precision <= LONGEST_COMPARED {
            true => Decimals::ByRow(decimals_of_quotient(&dividend, precision, scale.unsigned_abs(), by)),
            false => Decimals::Unknown,
        };
        let quotient = number::product(dividend, number::constant(&reciprocal, Datum::null())?)?;
        return Ok(Expr { decimals, ..quotient });
    }
    if 10_u64.saturating_pow(scale.unsigned_abs().into()).saturating_mul(by.into()) > SMALLEST_QUOTIENT.into() {
        return not_shippable(format!("a division by {text}"));
    }
    let pattern = format!("CAST(coldfront_quotient(CAST({{}} AS VARCHAR), '{by}') AS DECIMAL(38,20))");
    let ty = ColumnType::Numeric { precision: 38, scale: 20 };
    Ok(Expr { decimals: Decimals::Unknown, ..Expr::computed(Template::format(&pattern, &[&dividend.sql]), ty) })
}

/// How many decimals PostgreSQL gives the quotient (`select_div_scale` in its `numeric.c`): from 16 on, four more for each group of
/// four digits by which the quotient is smaller.
fn decimals_of_quotient(dividend: &Expr, precision: u8, scale: u8, by: u32) -> Template {
    let (first_group, place) = if by < GROUP { (by, 0) } else { (by / GROUP, 1) };
    let shown = |weight: i32| (16 - 4 * weight).max(scale.into());
    let mut sql = Template::format(&format!("CASE WHEN {{}} = 0 THEN {}", shown(-1 - place)), &[&dividend.sql]);
    let mut weight = i32::from((precision - scale).div_ceil(4)) - place;
    loop {
        // The quotient has this weight from here on.
        let (least, power) = ((first_group + 1).to_string(), 4 * (weight + place));
        if power < 0 && least.len() as i32 + power <= -i32::from(scale) {
            sql.push(&format!(" ELSE {} END", shown(weight)));
            return sql;
        }
        let least = match usize::try_from(power) {
            Ok(zeros) => least + &"0".repeat(zeros),
            Err(_) => {
                let digits = format!("{least:0>width$}", width = power.unsigned_abs() as usize + 1);
                let (whole, fraction) = digits.split_at(digits.len() - power.unsigned_abs() as usize);
                format!("{whole}.{fraction}")
            }
        };
        sql.append(Template::format(&format!(" WHEN abs({{}}) >= {least} THEN {}", shown(weight)), &[&dividend.sql]));
        weight -= 1;
    }
}

/// Whether an expression divides numerics at its top, or in a branch of a CASE that is there; by a constant it is a number like
/// others.
///
/// # Safety
/// A node of the planner's, or null.
unsafe fn is_quotient(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the caller's promise; tags are checked before the casts.
    unsafe {
        if expression.is_null() {
            return false;
        }
        if let Some(operator) = node::cast::<pg_sys::OpExpr, _>(expression, Tag::T_OpExpr) {
            let divides = pg_sys::get_opcode((*operator).opno) == pg_sys::Oid::from(pg_sys::F_NUMERIC_DIV);
            return divides
                && node::members::<pg_sys::Node>((*operator).args).last().is_some_and(|by| !is_a(*by, Tag::T_Const));
        }
        let Some(case) = node::cast::<pg_sys::CaseExpr, _>(expression, Tag::T_CaseExpr) else { return false };
        is_quotient((*case).defresult.cast())
            || node::members::<pg_sys::CaseWhen>((*case).args)
                .iter()
                .any(|branch| is_quotient((**branch).result.cast()))
    }
}
