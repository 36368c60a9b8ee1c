//! Orders enum values, which the engine holds as their labels.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    constants::Known,
    expression::{Shippable, not_shippable},
    statement::Statement,
    template::Template,
};
use crate::{convert, pg::types};

impl Statement<'_> {
    /// Returns the labels of an enum as a list in their order, or `None` for any other type. They are looked up when the
    /// statement runs, because adding a label does not invalidate plans.
    pub fn enum_labels(&mut self, ty: ColumnType) -> Shippable<Option<Template>> {
        let ColumnType::AsText { type_oid } = ty else { return Ok(None) };
        if convert::enumeration(type_oid.into()).is_none() {
            return Ok(None);
        }
        // The lookup fails while the transaction that has added a label is open.
        self.fallible("the order of an enum")?;
        let build = self.root.builder();
        let (null, array) = (build.null(type_oid.into(), -1, pg_sys::InvalidOid), types::array_of(type_oid.into()));
        // SAFETY: the function takes a value of an enum, and returns an array of that type.
        let call = unsafe { build.call(pg_sys::F_ENUM_RANGE_ANYENUM, array, &[null]) };
        let Some(call) = Known::check(call) else { return not_shippable("the order of an enum") };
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
