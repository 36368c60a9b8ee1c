//! Long row-valued IN lists, such as `(a, b) IN ((1, 2), …)`, which the parser expands to an OR of ANDs.
//!
//! The engine's planning time is quadratic in their length. It therefore receives one IN list per column, which matches
//! a superset of the rows, and PostgreSQL rechecks the original condition.

use pgrx::pg_sys;

use crate::pg::node;

/// The longest list that is sent unchanged.
const PAIRS_MAX: usize = 50;

/// Derives per-column lists from a long row-valued list. Returns `None` for any other condition.
///
/// # Safety
/// `condition` is a valid expression tree.
pub unsafe fn lists(condition: *mut pg_sys::Node) -> Option<Vec<*mut pg_sys::Node>> {
    // SAFETY: the expression tree is valid. Each cast follows a check of the node tag.
    unsafe {
        let either: *mut pg_sys::BoolExpr = node::cast::<pg_sys::BoolExpr>(condition)?;
        let arms = (*either).args;
        if (*either).boolop != pg_sys::BoolExprType::OR_EXPR || (*arms).length as usize <= PAIRS_MAX {
            return None;
        }
        let arms: Vec<_> = node::members::<pg_sys::Node>(arms).into_iter().map(|arm| equalities(arm)).collect();
        let lists: Vec<_> = arms[0].iter().filter_map(|first| list(*first, &arms)).collect();
        (!lists.is_empty()).then_some(lists)
    }
}

/// A conjunct of the form `column = constant`, with its two operands.
type Equality = (*mut pg_sys::OpExpr, *mut pg_sys::Node, *mut pg_sys::Const);

unsafe fn equalities(arm: *mut pg_sys::Node) -> Vec<Equality> {
    // SAFETY: the expression tree is valid. Each cast follows a check of the node tag.
    unsafe {
        let equality = |part: *mut pg_sys::Node| {
            let comparison: *mut pg_sys::OpExpr = node::cast::<pg_sys::OpExpr>(part)?;
            let [left, right] = node::members::<pg_sys::Node>((*comparison).args)[..] else { return None };
            let value: *mut pg_sys::Const = node::cast::<pg_sys::Const>(right)?;
            let is_equality = pg_sys::get_oprrest((*comparison).opno) == pg_sys::Oid::from(pg_sys::F_EQSEL);
            (is_equality && !(*value).constisnull).then_some((comparison, left, value))
        };
        node::members::<pg_sys::Node>(pg_sys::make_ands_implicit(arm.cast())).into_iter().filter_map(equality).collect()
    }
}

/// Builds `column = ANY (constants of all arms)`, if every arm compares the column in the same way.
unsafe fn list(first: Equality, arms: &[Vec<Equality>]) -> Option<*mut pg_sys::Node> {
    // SAFETY: the nodes are valid, and all array elements are non-null constants of the same type.
    unsafe {
        let (comparison, column, like) = first;
        let same = |other: &&Equality| {
            (*other.0).opno == (*comparison).opno
                && (*other.0).inputcollid == (*comparison).inputcollid
                && (*other.2).consttype == (*like).consttype
                && pg_sys::equal(other.1.cast(), column.cast())
        };
        let values: Option<Vec<pg_sys::Datum>> =
            arms.iter().map(|arm| arm.iter().find(same).map(|found| (*found.2).constvalue)).collect();
        let mut values = values?;
        let element = (*like).consttype;
        if pg_sys::get_array_type(element) == pg_sys::InvalidOid {
            return None;
        }
        let (mut length, mut by_value, mut align) = (0i16, false, 0 as std::ffi::c_char);
        pg_sys::get_typlenbyvalalign(element, &raw mut length, &raw mut by_value, &raw mut align);
        let array = pg_sys::construct_array(
            values.as_mut_ptr(),
            values.len() as i32,
            element,
            i32::from(length),
            by_value,
            align,
        );
        let constant = pg_sys::makeConst(
            pg_sys::get_array_type(element),
            -1,
            (*like).constcollid,
            -1,
            pg_sys::Datum::from(array),
            false,
            false,
        );
        let any = node::make::<pg_sys::ScalarArrayOpExpr>();
        (*any).opno = (*comparison).opno;
        (*any).opfuncid = (*comparison).opfuncid;
        (*any).useOr = true;
        (*any).inputcollid = (*comparison).inputcollid;
        (*any).args = node::list([column, constant.cast()]);
        Some(any.cast())
    }
}
