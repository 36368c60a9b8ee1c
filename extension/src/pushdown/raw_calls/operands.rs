//! Examines and builds the operands of conditions.

use pgrx::pg_sys::{self, Oid};

use crate::{
    convert::engine_value::is_type,
    pg::{
        tree::{Tree, Walk},
        types,
    },
};

/// A value from another plan node would make the query run again whenever it changes.
pub fn depends_on_plan(clause: Tree) -> bool {
    let is_internal = |parameter: Tree<pg_sys::Param>| parameter.paramkind() != pg_sys::ParamKind::PARAM_EXTERN;
    clause.has_subplans() || clause.has_node(|found| found.downcast().is_some_and(is_internal))
}

pub fn cast(value: Tree, target: Oid) -> Tree {
    value.cast_to(target).expect("engine values have casts from and to jsonb")
}

/// Returns the type that clients see in place of `duckdb.row`, `duckdb.value` or an array of them.
pub fn jsonb_type(ty: Oid) -> Option<Oid> {
    match ty {
        _ if ty.to_u32() < pg_sys::FirstNormalObjectId => None,
        _ if is_type(ty) => Some(pg_sys::JSONBOID),
        _ => is_type(types::element(ty)).then_some(pg_sys::JSONBARRAYOID),
    }
}

pub fn constant_text(found: Tree) -> Option<String> {
    found.downcast::<pg_sys::Const>().filter(|constant| constant.consttype() == pg_sys::TEXTOID)?.text()
}
