//! Recognizes the uses of a `jsonb` column that look only at some members of an object. If a query has no other use for a column
//! of a heap table, only those members are sent to the engine.

use pgrx::pg_sys;

use crate::pg::tree::{Kind, Tree};

/// A reference to a column, and the members that the expression around it needs.
pub type Access<'a> = (Tree<'a, pg_sys::Var>, Vec<String>);

pub fn access(expression: Tree<'_>) -> Option<Access<'_>> {
    let (function, column, operand) = match expression.kind() {
        Kind::OpExpr(call) => (call.function().to_u32(), call.args().first()?, call.args().get(1)?),
        Kind::FuncExpr(call) => (call.funcid().to_u32(), call.args().first()?, call.args().get(1)?),
        Kind::SubscriptingRef(it) => (pg_sys::F_JSONB_OBJECT_FIELD, it.refexpr(), it.refupperindexpr().first()??),
        _ => return None,
    };
    let column = column.downcast::<pg_sys::Var>().filter(|var| var.vartype() == pg_sys::JSONBOID)?;
    let operand = operand.downcast::<pg_sys::Const>()?;
    let keys = match function {
        pg_sys::F_JSONB_OBJECT_FIELD | pg_sys::F_JSONB_OBJECT_FIELD_TEXT | pg_sys::F_JSONB_EXISTS => {
            vec![operand.text()?]
        }
        pg_sys::F_JSONB_EXTRACT_PATH | pg_sys::F_JSONB_EXTRACT_PATH_TEXT => vec![operand.elements()?.first()?.text()?],
        pg_sys::F_JSONB_EXISTS_ANY | pg_sys::F_JSONB_EXISTS_ALL => {
            operand.elements()?.into_iter().filter_map(|key| key.text()).collect()
        }
        pg_sys::F_JSONB_CONTAINS => {
            serde_json::from_str::<serde_json::Map<_, _>>(&operand.output()?).ok()?.into_iter().map(|it| it.0).collect()
        }
        _ => return None,
    };
    Some((column, keys))
}
