//! Tells whether a constraint or a predicate may be evaluated apart from the statement that PostgreSQL evaluates it for.

use pgrx::pg_sys;

use crate::pg::{
    functions,
    node::Step,
    syscache,
    tree::{self, Tree, Walk},
    types,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The expression cannot fail.
    Comparison,
    /// It uses only the columns of its row and built-in operations.
    Computation,
    /// The expression must see each new row once, as it arrives, and no other row.
    Other,
}

pub fn kind<'a>(expression: impl Walk<'a>) -> Kind {
    let mut worst = Kind::Comparison;
    expression.walk(|found, _| {
        worst = worst.max(own_kind(found));
        Step::Into
    });
    if worst == Kind::Computation && expression.has_volatile_functions() { Kind::Other } else { worst }
}

/// Classifies a node without its operands.
fn own_kind(found: Tree) -> Kind {
    use tree::Kind::*;
    let is_builtin = |object: pg_sys::Oid| object.to_u32() < pg_sys::FirstNormalObjectId;
    let of_operator = |operator, collation| match functions::operator_name(operator).as_str() {
        _ if !is_builtin(operator) => Kind::Other,
        "=" | "<>" | "<" | "<=" | ">" | ">=" if always_compares(operator, collation) => Kind::Comparison,
        _ => Kind::Computation,
    };
    match found.kind() {
        Var(column) if column.varattno() > 0 => Kind::Comparison,
        List(_) | Const(_) | BoolExpr(_) | NullTest(_) | BooleanTest(_) | RelabelType(_) => Kind::Comparison,
        OpExpr(call) | DistinctExpr(call) | NullIfExpr(call) => of_operator(call.opno(), call.inputcollid()),
        ScalarArrayOpExpr(call) => of_operator(call.opno(), call.inputcollid()),
        FuncExpr(call) if is_builtin(call.funcid()) => Kind::Computation,
        CoerceViaIO(cast) if is_builtin(cast.resulttype()) => Kind::Computation,
        CaseExpr(_) | CaseTestExpr(_) | CoalesceExpr(_) | MinMaxExpr(_) | ArrayExpr(_) | SQLValueFunction(_) => {
            Kind::Computation
        }
        _ if found.is::<pg_sys::CaseWhen>() => Kind::Computation,
        _ => Kind::Other,
    }
}

/// Whether a built-in comparison accepts all values. Strings need a collation, and the size of a shape can overflow. Arrays,
/// records and ranges look up the comparison of their parts only when they meet a row.
fn always_compares(operator: pg_sys::Oid, collation: pg_sys::Oid) -> bool {
    let is_plain = |ty: pg_sys::Oid| match syscache::read(ty, |row: &pg_sys::FormData_pg_type| row.typcategory as u8) {
        Some(pg_sys::TYPCATEGORY_PSEUDOTYPE) => ty == pg_sys::ANYENUMOID,
        Some(pg_sys::TYPCATEGORY_GEOMETRIC) | None => false,
        Some(_) => collation != pg_sys::InvalidOid || types::collation(ty) == pg_sys::InvalidOid,
    };
    let (left, right) = functions::input_types(operator);
    is_plain(left) && is_plain(right)
}
