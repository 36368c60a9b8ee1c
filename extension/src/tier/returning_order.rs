//! Returns the rows of a split INSERT in source order. Applications match the returned rows to their input by position,
//! which works on an ordinary table.
//!
//! The source rows are numbered, and each part returns rows in the order of its input. The n-th row of a part therefore
//! gets the position of the n-th source row that was routed to it.

use pgrx::pg_sys;

use super::parts::{all, columns_of, select_from, select_list, sub_query};
use crate::pg::node;

/// Makes `SELECT … FROM` into `SELECT row_number() OVER () AS position, … FROM`.
///
/// # Safety
/// `query` is a SELECT without GROUP BY, window functions or ORDER BY.
pub unsafe fn number(query: *mut pg_sys::Query) {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let number: *mut pg_sys::WindowFunc = node::make(pg_sys::NodeTag::T_WindowFunc);
        (*number).winfnoid = pg_sys::Oid::from(pg_sys::F_ROW_NUMBER);
        (*number).wintype = pg_sys::INT8OID;
        (*number).winref = 1;
        (*number).location = -1;
        let window: *mut pg_sys::WindowClause = node::make(pg_sys::NodeTag::T_WindowClause);
        (*window).frameOptions = pg_sys::FRAMEOPTION_DEFAULTS as i32;
        (*window).winref = 1;
        (*query).windowClause = node::list([window]);
        (*query).hasWindowFuncs = true;
        for column in node::members::<pg_sys::TargetEntry>((*query).targetList) {
            (*column).resno += 1;
        }
        let position = pg_sys::makeTargetEntry(number.cast(), 1, node::c_string("position"), false);
        (*query).targetList = pg_sys::lcons(position.cast(), (*query).targetList);
    }
}

/// Builds `SELECT …, position FROM (rows) NATURAL JOIN (positions)`, joining on the row numbers. The WITH clause is
/// `levels` query levels above both subqueries.
///
/// # Safety
/// `positions` reads the WITH clause one level up, and gives one row for each of `rows`.
pub unsafe fn with_positions(
    rows: *mut pg_sys::Query,
    positions: *mut pg_sys::Query,
    levels: u32,
) -> *mut pg_sys::Query {
    // SAFETY: both queries are valid SELECTs, and `positions` has a column and is copied before it is modified.
    unsafe {
        let positions: *mut pg_sys::Query = node::copy(positions);
        pg_sys::IncrementVarSublevelsUp(positions.cast(), levels as i32 - 1, 1);
        number(rows);
        number(positions);
        let (returned, placed) = (columns_of(rows), columns_of(positions));
        let out = select_from(sub_query(rows, &returned));
        (*out).rtable = pg_sys::lappend((*out).rtable, sub_query(positions, &placed).cast());
        (*(*out).jointree).fromlist = node::list([node::table_ref(1), node::table_ref(2)]);
        let numbers = [(1, returned[0]), (2, placed[0])].map(|(i, c)| pg_sys::makeVarFromTargetEntry(i, c));
        let is_same = pg_sys::make_opclause(
            bigint_order().1,
            pg_sys::BOOLOID,
            false,
            numbers[0].cast(),
            numbers[1].cast(),
            pg_sys::InvalidOid,
            pg_sys::InvalidOid,
        );
        pg_sys::set_opfuncid(is_same.cast());
        (*(*out).jointree).quals = is_same.cast();
        let columns = all(&returned).split_off(1);
        let position = pg_sys::makeVarFromTargetEntry(2, placed[1]);
        let last = pg_sys::makeTargetEntry(position.cast(), returned.len() as i16, (*placed[1]).resname, false);
        (*out).targetList = pg_sys::lappend(select_list(&returned, &columns), last.cast());
        out
    }
}

/// Builds `SELECT … FROM (SELECT … FROM (query) ORDER BY position)`. The position is the last column, a `bigint`. The
/// outer SELECT drops it, because a data-modifying statement has no junk filter that would.
///
/// # Safety
/// `query` is a valid SELECT with at least one column before the position.
pub unsafe fn by_last_column(query: *mut pg_sys::Query) -> *mut pg_sys::Query {
    // SAFETY: `query` is a valid SELECT with at least one column before the position.
    unsafe {
        let columns = columns_of(query);
        let sorted = select_from(sub_query(query, &columns));
        (*sorted).targetList = select_list(&columns, &all(&columns));
        let columns = columns_of(sorted);
        let (position, returned) = columns.split_last().expect("a part returns at least one column");
        (**position).ressortgroupref = 1;
        let order: *mut pg_sys::SortGroupClause = node::make(pg_sys::NodeTag::T_SortGroupClause);
        (*order).tleSortGroupRef = 1;
        (*order).hashable = true;
        ((*order).sortop, (*order).eqop) = bigint_order();
        (*sorted).sortClause = node::list([order]);
        let out = select_from(sub_query(sorted, &columns));
        (*out).targetList = select_list(&columns, &all(returned));
        out
    }
}

/// The operators `<` and `=` of bigint.
fn bigint_order() -> (pg_sys::Oid, pg_sys::Oid) {
    let (mut less, mut equal) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
    let none = std::ptr::null_mut();
    // SAFETY: the function accepts null for the outputs that are not needed.
    unsafe {
        pg_sys::get_sort_group_operators(
            pg_sys::INT8OID,
            true,
            true,
            false,
            &raw mut less,
            &raw mut equal,
            none,
            none.cast(),
        );
    }
    (less, equal)
}
