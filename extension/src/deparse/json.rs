//! Deparses the `jsonb` operators `->` and `->>` to engine functions that have PostgreSQL's semantics.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::{Expr, Origin, Shippable, not_shippable},
    template::Template,
};

/// Returns `None` for any other operator.
pub fn member(function: pg_sys::Oid, json: &Expr, key: &Expr) -> Option<Shippable<Expr>> {
    let (name, ty) = match function.to_u32() {
        pg_sys::F_JSONB_OBJECT_FIELD => ("coldfront_json_field", ColumnType::Jsonb),
        pg_sys::F_JSONB_OBJECT_FIELD_TEXT => ("coldfront_json_field_text", ColumnType::Text),
        pg_sys::F_JSONB_ARRAY_ELEMENT => ("coldfront_json_element", ColumnType::Jsonb),
        pg_sys::F_JSONB_ARRAY_ELEMENT_TEXT => ("coldfront_json_element_text", ColumnType::Text),
        _ => return None,
    };
    let Origin::Constant(..) = key.origin else {
        return Some(not_shippable("a jsonb key or index that is not constant"));
    };
    let sql = Template::format(&format!("{name}({{}}, CAST({{}} AS VARCHAR))"), &[&json.sql, &key.sql]);
    Some(Ok(Expr::computed(sql, ty)))
}
