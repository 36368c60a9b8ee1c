//! Recognizes the changes of type that keep PostgreSQL's values, and what they mean for those in the lake.

use coldfront_core::{conversion::Conversion, types::ColumnType};
use pgrx::pg_sys::{self, NodeTag as Tag, Oid};

use super::{
    column_types::{PADDED_TEXT, base_type, column_type},
    nested::Storage,
};
use crate::pg::{gate::Unprivileged, node, syscache};

/// A type and its modifier.
pub type Type = (Oid, i32);

/// Whether a column keeps its values in a heap table, and the lake stores them in the same way for both types.
pub fn keeps_stored_values(from: Type, to: Type) -> bool {
    let (Ok(old), Ok(new)) = (column_type(from.0, from.1), column_type(to.0, to.1)) else { return false };
    // The modifier of an array determines how its elements are stored.
    let is_same = old == new && Storage::of(from.0, from.1) == Storage::of(to.0, to.1);
    let (from, to) = (base_type(from.0, from.1), base_type(to.0, to.1));
    // Other types can share their values but not their text, as cidr and inet do.
    let is_verbatim = |ty: ColumnType, base: Oid| {
        ty != ColumnType::Bpchar && (base == pg_sys::XMLOID || matches!(category(base), b'S' | b'V'))
    };
    (is_same || (is_verbatim(old, from.0) && is_verbatim(new, to.0))) && is_relabeling(from, to)
}

/// Returns how the lake's values follow a change of type, provided that PostgreSQL keeps its own. The flag says that the
/// conversion applies to the elements of a list.
pub fn conversion(from: Type, to: Type) -> Option<(Conversion, bool)> {
    use ColumnType::{Bpchar, Int4, Numeric, Timestamp, Timestamptz};
    let (old, new, is_list) = match (Storage::of(from.0, from.1).ok()?, Storage::of(to.0, to.1).ok()?) {
        (Storage::List(old), Storage::List(new)) => (*old, *new, true),
        (old, new) => (old, new, false),
    };
    let (Storage::Scalar(old), Storage::Scalar(new)) = (old, new) else { return None };
    let is_text_of = |ty: ColumnType, of: Oid| ty == ColumnType::AsText { type_oid: of.to_u32() };
    let conversion = match (old, new) {
        (Numeric { .. }, _) if is_text_of(new, pg_sys::NUMERICOID) => Conversion::Decimal,
        (Bpchar, PADDED_TEXT) => {
            Conversion::Pad(u32::try_from(base_type(from.0, from.1).1).ok()?.checked_sub(pg_sys::VARHDRSZ as u32)?)
        }
        // PostgreSQL rewrites the table for any other change of an array's elements.
        _ if is_list => return None,
        (PADDED_TEXT, Bpchar) => Conversion::Trim,
        (Timestamptz, Timestamp) => Conversion::ToTimestamp,
        (Timestamp, Timestamptz) => Conversion::ToTimestamptz,
        (Int4, _) if is_text_of(new, pg_sys::OIDOID) => Conversion::Unsigned,
        (_, Int4) if is_text_of(old, pg_sys::OIDOID) => Conversion::Signed,
        _ if is_text_of(old, pg_sys::CIDROID) && is_text_of(new, pg_sys::INETOID) => Conversion::Host,
        _ => return None,
    };
    Some((conversion, is_list))
}

/// Whether strings that differ in one type may be equal in the other, as in `text` and `citext`.
pub fn may_change_equality(from: Oid, to: Oid) -> bool {
    let [from, to] = [from, to].map(|ty| base_type(ty, -1).0);
    from != to
        && category(to) == b'S'
        && ![from, to].iter().all(|ty| [pg_sys::TEXTOID, pg_sys::VARCHAROID].contains(ty))
}

fn category(ty: Oid) -> u8 {
    syscache::read(ty, |ty: &pg_sys::FormData_pg_type| ty.typcategory as u8).expect("the type exists")
}

/// Like ALTER TABLE, this lets the planner remove a conversion that cannot change any value.
fn is_relabeling(from: Type, to: Type) -> bool {
    use pg_sys::{CoercionContext::COERCION_ASSIGNMENT, CoercionForm::COERCE_IMPLICIT_CAST};
    // SAFETY: the cast of a column needs no parser state, and each pointer cast follows a check of the tag.
    unsafe {
        let (column, state) =
            (pg_sys::makeVar(1, 1, from.0, from.1, pg_sys::InvalidOid, 0).cast(), std::ptr::null_mut());
        let (context, form) = (COERCION_ASSIGNMENT, COERCE_IMPLICIT_CAST);
        let cast = pg_sys::coerce_to_target_type(state, column, from.0, to.0, to.1, context, form, -1);
        // Planning would inline a user's cast function, and run the calls in it with the caller's privileges.
        let mut function = pg_sys::InvalidOid;
        let path = pg_sys::find_coercion_pathway(to.0, from.0, context, &raw mut function);
        if cast.is_null() || path != pg_sys::CoercionPathType::COERCION_PATH_RELABELTYPE {
            return false;
        }
        // Planning also folds the constraints of a domain.
        let owner = syscache::read(to.0, |ty: &pg_sys::FormData_pg_type| ty.typowner).expect("the type exists");
        let mut value = Unprivileged::enter(owner, |token| token.plan(cast.cast()));
        while let Some(label) = node::cast::<pg_sys::RelabelType>(value) {
            value = (*label).arg;
        }
        (*value).type_ == Tag::T_Var
    }
}
