//! Orders enum values, which the engine holds as their labels.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    constants::Known,
    expression::{Shippable, not_shippable},
    statement::Statement,
    template::Template,
};
use crate::{convert, pg::node};

impl Statement {
    /// Returns the labels of an enum as a list in their order, or `None` for any other type. They are looked up when the
    /// statement runs, because adding a label does not invalidate plans.
    pub fn enum_labels(&mut self, ty: ColumnType) -> Shippable<Option<Template>> {
        let ColumnType::AsText { type_oid } = ty else { return Ok(None) };
        if convert::enumeration(type_oid.into()).is_none() {
            return Ok(None);
        }
        // The lookup fails while the transaction that has added a label is open.
        self.fallible("the order of an enum")?;
        // SAFETY: the type is an enum, which has an array type, and the call is built from new nodes.
        let call = unsafe {
            let (none, array) = (pg_sys::InvalidOid, pg_sys::get_array_type(type_oid.into()));
            let arguments = node::list([pg_sys::makeNullConst(type_oid.into(), -1, none)]);
            let (function, form) = (pg_sys::F_ENUM_RANGE_ANYENUM.into(), pg_sys::CoercionForm::COERCE_EXPLICIT_CALL);
            Known::check(pg_sys::makeFuncExpr(function, array, arguments, none, none, form).cast())
        };
        let Some(call) = call else { return not_shippable("the order of an enum") };
        Ok(Some(Template::format("coldfront_array_elements({})", &[&self.known(call)?.with_storage_type().sql])))
    }
}

pub fn is_enum(ty: ColumnType) -> bool {
    matches!(ty, ColumnType::AsText { type_oid } if convert::enumeration(type_oid.into()).is_some())
}

/// Returns the position of a value among the `labels`.
pub fn rank(labels: &Template, value: &Template) -> Template {
    Template::format("list_position({}, {})", &[labels, value])
}
