//! Makes an INSERT into both tiers write its rows in source order, if a volatile function could observe the difference.
//!
//! The two parts scan one source with complementary filters. Normally the first part reads the whole source before the
//! second starts, so a function that computes a row would not see the earlier rows of the other tier. Here a part that
//! rejects a row lets the other part insert it at once.

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{
    merge,
    parts::{self, Part},
    quals,
};
use crate::pg::node::{self, Step};

/// Marks a part's reference to the source if `statement` calls a user-defined volatile function.
///
/// # Safety
/// `statement` is a Query, and entry `source` in the part's range table refers to a WITH query.
pub unsafe fn mark(part: &Part, source: i32, statement: *mut pg_sys::Query) {
    // SAFETY: the parser sets `inFromCl` for every WITH query, and the planner does not use it. OFFSET takes a bigint.
    unsafe {
        let is_observed = node::walk(statement.cast(), &mut |found, _| {
            let calls = pg_sys::check_functions_in_node(found, Some(may_observe), std::ptr::null_mut());
            if calls { Step::Found } else { Step::Into }
        });
        (*quals::entry(part.query, source)).inFromCl = !is_observed;
        if is_observed && let Some(positions) = part.positions {
            // The query that orders RETURNING must not read the source ahead of the part, so it first skips all of the
            // part's rows.
            let skip = parts::read(&part.name, &parts::columns_of(part.query), &[], 2);
            let all = pg_sys::Datum::from(i64::MAX);
            (*skip).limitOffset =
                pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, all, false, true).cast();
            quals::restrict(positions, merge::is_absent(positions, skip));
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn may_observe(function: pg_sys::Oid, _context: *mut std::ffi::c_void) -> bool {
    function.to_u32() >= pg_sys::FirstNormalObjectId
        // SAFETY: the OID comes from an analyzed expression, so the function exists.
        && unsafe { pg_sys::func_volatile(function) } as u8 == pg_sys::PROVOLATILE_VOLATILE
}

/// Replaces the filter of a part's scan.
#[repr(C)]
struct Filter {
    /// This field is first, so that the executor's pointer to it also points to the whole struct.
    state: pg_sys::ExprState,
    original: *mut pg_sys::ExprState,
    scan: *mut pg_sys::CteScanState,
    part: *mut pg_sys::PlanState,
    /// The scan that owns the store of the part's RETURNING rows, or null if nothing reads them.
    reader: *mut pg_sys::CteScanState,
    /// A read pointer of our own in that store. Appending moves the active pointer past the new row if it is at the
    /// end.
    pointer: i32,
    other: *mut Filter,
    /// The part is running on behalf of the other one.
    is_called: bool,
}

/// Connects the marked parts of a statement in pairs.
///
/// # Safety
/// The executor has started, and the statement has not run yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn connect(estate: *mut pg_sys::EState) {
    // SAFETY: the top plan node has a SubPlan for each WITH query. The filters live as long as the executor.
    unsafe {
        let queries = node::members::<pg_sys::SubPlan>((*(*(*estate).es_plannedstmt).planTree).initPlan);
        let filters: Vec<_> = queries.into_iter().filter_map(|query| filter(estate, query)).collect();
        for pair in filters.windows(2).filter(|pair| (*(*pair[0]).scan).leader == (*(*pair[1]).scan).leader) {
            for (filter, other) in [(pair[0], pair[1]), (pair[1], pair[0])] {
                (*filter).other = other;
                (*(*filter).scan).ss.ps.qual = filter.cast();
            }
        }
    }
}

/// Creates the filter for a WITH query that is a marked part.
unsafe fn filter(estate: *mut pg_sys::EState, query: *mut pg_sys::SubPlan) -> Option<*mut Filter> {
    // SAFETY: tags are checked before the casts. A data-modifying SubPlan is a WITH query, whose one parameter holds
    // its first scan.
    unsafe {
        let part = pg_sys::list_nth((*estate).es_subplanstates, (*query).plan_id - 1).cast::<pg_sys::PlanState>();
        node::cast::<pg_sys::ModifyTableState, _>(part, Tag::T_ModifyTableState)?;
        let scan: *mut pg_sys::CteScanState = node::cast((*part).lefttree, Tag::T_CteScanState)?;
        let index = (*(*scan).ss.ps.plan.cast::<pg_sys::Scan>()).scanrelid as i32;
        let source = pg_sys::list_nth((*estate).es_range_table, index - 1).cast::<pg_sys::RangeTblEntry>();
        let original = (*scan).ss.ps.qual;
        if (*source).inFromCl || original.is_null() {
            return None;
        }
        let parameter = (*estate).es_param_exec_vals.add(node::integers((*query).setParam)[0] as usize);
        let reader: *mut pg_sys::CteScanState = (*parameter).value.cast_mut_ptr();
        let pointer = if reader.is_null() { 0 } else { pg_sys::tuplestore_alloc_read_pointer((*reader).cte_table, 0) };
        let state = pg_sys::ExprState { evalfunc: Some(accepts), ..*original };
        let filter =
            Filter { state, original, scan, part, reader, pointer, other: std::ptr::null_mut(), is_called: false };
        Some(PgMemoryContexts::For((*estate).es_query_cxt).leak_and_drop_on_delete(filter))
    }
}

/// Evaluates the original filter. It has no guard, so that errors of the other part keep all their fields.
unsafe extern "C-unwind" fn accepts(
    state: *mut pg_sys::ExprState,
    context: *mut pg_sys::ExprContext,
    is_null: *mut bool,
) -> pg_sys::Datum {
    // SAFETY: `connect` installed the state. The source is not running while a filter is, and `is_called` keeps the
    // parts from re-entering each other. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let filter = state.cast::<Filter>();
        let (original, other) = ((*filter).original, (*filter).other);
        let (Some(evaluate), Some(insert_next)) = ((*original).evalfunc, (*(*other).part).ExecProcNode) else {
            unreachable!("initialized executor nodes have their functions")
        };
        let accepted = evaluate(original, context, is_null);
        if accepted.value() == 0 && !(*filter).is_called {
            let before = pg_sys::CurrentMemoryContext;
            pg_sys::CurrentMemoryContext = (*context).ecxt_per_query_memory;
            (*other).is_called = true;
            let returned = insert_next((*other).part);
            (*other).is_called = false;
            keep_returned(other, returned);
            pg_sys::CurrentMemoryContext = before;
        }
        accepted
    }
}

/// Stores a RETURNING row for the readers of the part, as they would if they had fetched it.
#[pg_guard]
unsafe extern "C-unwind" fn keep_returned(filter: *mut Filter, row: *mut pg_sys::TupleTableSlot) {
    // SAFETY: the store has the part's row type, and each reader selects its own pointer before it reads.
    unsafe {
        if !row.is_null() && !(*filter).reader.is_null() {
            let store = (*(*filter).reader).cte_table;
            pg_sys::tuplestore_select_read_pointer(store, (*filter).pointer);
            pg_sys::tuplestore_puttupleslot(store, row);
        }
    }
}
