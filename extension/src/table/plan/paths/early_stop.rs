//! Recognizes a query that will probably be stopped after its first rows, by a LIMIT or by the user of a cursor.

use pgrx::pg_sys::{self, PlannerInfo};

use crate::{
    engine::session,
    pg::tree::{Tree, Walk},
};

/// A top-N query has ORDER BY and a LIMIT of at most this many rows.
pub const TOP_N_ROWS_MAX: f64 = 10_000.0;
/// A cursor is planned for a first page of this size. PostgreSQL assumes a tenth of its rows, which grows with the table.
pub const CURSOR_ROWS: f64 = 100.0;

/// Whether a cursor may put off asking the engine until it needs cold rows. After raw SQL, every table is read in the engine's
/// write transaction, but without the write lock that keeps it from changing meanwhile. A cursor therefore needs a foreign
/// scan, which opens its stream at once.
pub fn may_read_lazily() -> bool {
    !session::with(|s| s.txn.has_raw_writes())
}

/// Whether a query sorts rows that it neither groups nor limits, and is declared as a cursor that should start quickly.
pub fn pages_through(query: Tree<pg_sys::Query>, options: i32) -> bool {
    // SAFETY: the setting is a plain variable of this process.
    let is_cursor =
        options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0 && unsafe { pg_sys::cursor_tuple_fraction } < 1.0;
    is_cursor && !query.sort_clause().is_empty() && returns_each_row(query)
}

fn returns_each_row(query: Tree<pg_sys::Query>) -> bool {
    !query.has_aggs()
        && query.group_clause().is_empty()
        && query.distinct_clause().is_empty()
        && query.limit_count().is_none()
}

/// Whether a query level sorts the rows of a cursor that has no LIMIT.
pub fn is_sorted_cursor(root: Tree<PlannerInfo>) -> bool {
    // Without a LIMIT, only a cursor gives the outermost level such a fraction.
    let wants_a_fraction = |level: Tree<PlannerInfo>| {
        let (query, fraction) = (level.query(), level.tuple_fraction());
        0.0 < fraction && fraction < 1.0 && returns_each_row(query) && level.row_marks().is_empty()
    };
    root.levels().all(wants_a_fraction) && !root.query().sort_clause().is_empty() && may_read_lazily()
}

/// Whether a query level needs only as many rows of its tables as it returns, and probably returns few.
pub fn is_expected(root: Tree<PlannerInfo>) -> bool {
    let query = root.query();
    (query.limit_count().is_some() || is_sorted_cursor(root))
        && (!query.has_aggs() && query.group_clause().is_empty() || has_streaming_groups(root))
        && (!query.has_window_funcs() || has_streaming_window(root))
}

/// Whether a query returns the first few rows of a table in the order of its primary key, and groups them only to aggregate
/// what each is joined to. That is how ORMs add counts to a page.
pub fn has_streaming_groups(root: Tree<PlannerInfo>) -> bool {
    let query = root.query();
    // The parser records the key if it lets other columns stand outside of GROUP BY.
    !query.constraint_deps().is_empty()
        && query.limit_count().is_some()
        && root.tuple_fraction() <= TOP_N_ROWS_MAX
        && !query.sort_clause().is_empty()
        && !(query.having_qual().is_some() || query.has_window_funcs())
        && query.grouping_sets().is_empty()
        && query.distinct_clause().is_empty()
        // SAFETY: the planner has computed both lists before it looks for paths.
        && unsafe { pg_sys::pathkeys_contained_in((*root.as_ptr()).sort_pathkeys, (*root.as_ptr()).group_pathkeys) }
}

/// Whether the only window of a query returns each row soon after it has read it, and in the final order, as for `lag()`.
pub fn has_streaming_window(root: Tree<PlannerInfo>) -> bool {
    let query = root.query();
    let Some([window]) = query.window_clause().exactly() else { return false };
    let counts_all_rows = |call: &Tree<pg_sys::WindowFunc>| {
        [pg_sys::F_NTILE, pg_sys::F_PERCENT_RANK_, pg_sys::F_CUME_DIST_].contains(&call.winfnoid().to_u32())
    };
    !window.order_clause().is_empty()
        && window.frame_options() & pg_sys::FRAMEOPTION_END_UNBOUNDED_FOLLOWING as i32 == 0
        && !(query.has_aggs() || query.target_list().own_nodes::<pg_sys::WindowFunc>().iter().any(counts_all_rows))
        && query.group_clause().is_empty()
        && query.distinct_clause().is_empty()
        // PostgreSQL records the LIMIT above a window only here.
        && root.tuple_fraction() <= TOP_N_ROWS_MAX
        // SAFETY: the planner has computed both lists before it looks for paths.
        && unsafe { pg_sys::pathkeys_contained_in((*root.as_ptr()).sort_pathkeys, (*root.as_ptr()).window_pathkeys) }
}
