//! Queries that the engine answers whole.
//!
//! Before PostgreSQL plans a statement, the outermost queries in it that the engine can answer are written down in the
//! engine's SQL: the statement itself, or else sub-queries, queries in WITH, branches of a UNION, sub-selects. What
//! PostgreSQL then plans in the place of each is in [`custom_path`].
//!
//! [`statement`] knows what names mean; [`translate`], [`compare`], [`functions`], [`aggregate`], [`window`] and
//! [`grouping`] have the whitelist; [`sources`] and [`query`] write sub-queries, [`local_rows`] those that PostgreSQL computes,
//! [`root`] the outermost one. Rows of heap tables travel ([`heap`]), where that is quicker than PostgreSQL's
//! [`fallback_plan`].
//!
//! [`shape`] and [`correlation`] hold the whitelist of query shapes. If the engine fails before the first row, PostgreSQL runs
//! the query itself ([`fallback`]).

pub mod cursor;
pub mod custom_path;
mod fallback;
mod fallback_plan;
mod root;
mod scan;

use std::cell::RefCell;

use coldfront_core::frame::FallbackCause;
use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::relocation,
    deparse::{constants, heap},
    gucs,
    pg::{catalog, node, planner, xact},
    tier::Tiered,
};

thread_local! {
    /// Why queries stayed in PostgreSQL that read a cold table, by that table, since the statement's planning began.
    static STAYED: RefCell<Vec<(u32, String)>> = const { RefCell::new(Vec::new()) };
}

/// The variants of a statement that the planner has to compare.
#[derive(Clone, Copy)]
pub struct Candidates {
    /// The statement with all shippable queries pushed down.
    pushed: *mut pg_sys::Query,
    /// A variant that sends no heap rows to the engine, or null if few are sent anyway.
    without_heaps: *mut pg_sys::Query,
    pass: Pass,
}

impl Candidates {
    /// Replaces the shippable queries in a statement.
    ///
    /// # Safety
    /// The arguments are those of the planner, which may modify `query`.
    pub unsafe fn new(query: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> Self {
        let mut pass = Pass { params, may_send_heaps: true, heap_pages: 0 };
        // SAFETY: the planner owns `query`, and `pass` outlives the call.
        let without_heaps = unsafe { replace(query, &raw mut pass) };
        Self { pushed: query, without_heaps, pass }
    }

    /// Plans the variant that is expected to run faster. An error leaves this function by a long jump.
    ///
    /// # Safety
    /// The arguments are those of the planner, and the long jump skips no Rust destructor.
    pub unsafe fn plan(self, text: *const std::ffi::c_char, options: i32) -> *mut pg_sys::PlannedStmt {
        // SAFETY: the two variants are separate trees, and each is planned at most once.
        unsafe {
            if !self.without_heaps.is_null() {
                let local = planner::call_next(self.without_heaps, text, options, self.pass.params);
                if fallback_plan::is_better(local, self.pass.heap_pages) {
                    return local;
                }
            }
            planner::call_next(self.pushed, text, options, self.pass.params)
        }
    }
}

/// Plans the query of a [`fallback`]. If only its heap rows were the obstacle, the parts without them are still pushed down.
unsafe fn plan_fallback(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    params: pg_sys::ParamListInfo,
    cause: FallbackCause,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the query is a private copy. The boundary turns an ERROR of the planner into an unwinding panic.
    unsafe {
        if cause == FallbackCause::HeapRows {
            visit(query, &mut Pass { params, may_send_heaps: false, heap_pages: 0 }, Position::Top, false);
        }
        pg_sys::ffi::pg_guard_ffi_boundary(|| planner::call_next(query, text, 0, params))
    }
}

/// One pass over a statement that replaces the queries which the engine can answer.
#[derive(Clone, Copy)]
struct Pass {
    params: pg_sys::ParamListInfo,
    may_send_heaps: bool,
    /// Pages of the heap tables whose rows the replaced queries send to the engine.
    heap_pages: u32,
}

/// Whether a foreign table or a query in which there may be one stands in the range table, by a look that costs nothing.
pub unsafe fn may_read_cold(query: *mut pg_sys::Query) -> bool {
    // SAFETY: valid nodes.
    unsafe {
        if (*query).hasSubLinks || !(*query).cteList.is_null() {
            return true;
        }
        let range_table = (*query).rtable;
        !range_table.is_null()
            && (0..(*range_table).length).any(|i| {
                let entry = pg_sys::list_nth(range_table, i).cast::<pg_sys::RangeTblEntry>();
                match (*entry).rtekind {
                    pg_sys::RTEKind::RTE_RELATION => (*entry).relkind as u8 == b'f',
                    pg_sys::RTEKind::RTE_SUBQUERY => may_read_cold((*entry).subquery),
                    _ => false,
                }
            })
    }
}

/// Where a query stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// It is the statement.
    Top,
    /// A condition or a value of a query around it, or the like, that stays as it is.
    SubSelect,
    /// It is a tiered relation, whose tiers are better read one by one where nothing else goes with them.
    Tiers,
    /// In FROM or in WITH, from where the planner may take a simple one apart, to join its tables with others.
    From,
}

/// Replaces what the engine can answer. Returns the query as PostgreSQL is to plan it by itself too, if it is.
#[pg_guard]
unsafe extern "C-unwind" fn replace(query: *mut pg_sys::Query, pass: *mut Pass) -> *mut pg_sys::Query {
    // SAFETY: the planner owns the tree.
    unsafe {
        // This has to happen before the statement takes the snapshot with which it runs.
        if relocation::may_need_relocation() && reads(query, is_cold) {
            relocation::await_relocation();
        }
        STAYED.with_borrow_mut(Vec::clear);
        if !gucs::whole_queries() || !xact::may_work() || !reads(query, is_cold) || node::is_deep(query.cast()) {
            return std::ptr::null_mut();
        }
        let as_it_was = if reads(query, is_heap) { node::copy(query) } else { std::ptr::null_mut() };
        visit(query, &mut *pass, Position::Top, false);
        if as_it_was.is_null() || (*pass).heap_pages <= heap::PAGES_OF_FEW {
            return std::ptr::null_mut();
        }
        let stayed = STAYED.take();
        visit(as_it_was, &mut Pass { may_send_heaps: false, ..*pass }, Position::Top, false);
        if !stayed.is_empty() {
            STAYED.set(stayed);
        }
        as_it_was
    }
}

fn is_cold(entry: &pg_sys::RangeTblEntry) -> bool {
    entry.relkind as u8 == b'f' && catalog::is_cold_schema(entry.relid)
}

fn is_heap(entry: &pg_sys::RangeTblEntry) -> bool {
    matches!(entry.relkind as u8, b'r' | b'p')
}

/// Whether a relation of this kind stands anywhere in a statement.
unsafe fn reads(query: *mut pg_sys::Query, is_wanted: fn(&pg_sys::RangeTblEntry) -> bool) -> bool {
    // SAFETY: tags are checked before the casts.
    unsafe {
        node::walk(
            query.cast(),
            &mut |found, _| match node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
                Some(inner) => {
                    let is_one = |entry: *mut pg_sys::RangeTblEntry| {
                        (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && is_wanted(&*entry)
                    };
                    match node::members::<pg_sys::RangeTblEntry>((*inner).rtable).into_iter().any(is_one) {
                        true => node::Step::Found,
                        false => node::Step::Into,
                    }
                }
                None => node::Step::Into,
            },
        )
    }
}

/// Whether a query changes or locks rows, which PostgreSQL may have to look at again.
unsafe fn looks_again(query: *mut pg_sys::Query) -> bool {
    // SAFETY: a query of the planner.
    unsafe { (*query).commandType != pg_sys::CmdType::CMD_SELECT || !(*query).rowMarks.is_null() }
}

/// Replaces the query, or else those in it. `is_fence` is for those in one that may look at rows again, which needs copies of them: the
/// scan is not joined with other relations then, but scanned as a sub-query.
unsafe fn visit(query: *mut pg_sys::Query, pass: &mut Pass, place: Position, is_fence: bool) {
    // SAFETY: the planner's tree; tags are checked before the casts.
    unsafe {
        let is_fence = is_fence || looks_again(query);
        if place != Position::Tiers && (*query).commandType == pg_sys::CmdType::CMD_SELECT && reads(query, is_cold) {
            match root::build(query, pass.params, !is_fence, pass.may_send_heaps) {
                Ok(whole) if is_worthwhile(query, &whole, place) => {
                    pass.heap_pages = pass.heap_pages.saturating_add(whole.heap_pages);
                    return custom_path::put(query, whole, is_fence && place != Position::Top);
                }
                Ok(_) => {}
                Err(why) => note(query, &why.0),
            }
        }
        // The planner takes nothing apart that is a branch of a UNION, or all that is inserted.
        let stays_whole = !(*query).setOperations.is_null() || (*query).commandType == pg_sys::CmdType::CMD_INSERT;
        let place = if stays_whole { Position::SubSelect } else { Position::From };
        for entry in node::members::<pg_sys::RangeTblEntry>((*query).rtable) {
            if (*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY && !(*entry).subquery.is_null() {
                let is_tiered = (*entry).relkind as u8 == b'v'
                    && !(*(*entry).subquery).setOperations.is_null()
                    && Tiered::of_view((*entry).relid).is_some();
                visit((*entry).subquery, pass, if is_tiered { Position::Tiers } else { place }, is_fence);
            }
        }
        for with in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            if let Some(inner) = node::cast((*with).ctequery, pg_sys::NodeTag::T_Query) {
                visit(inner, pass, Position::From, is_fence);
            }
        }
        if (*query).hasSubLinks {
            let flags = pg_sys::QTW_IGNORE_RT_SUBQUERIES | pg_sys::QTW_IGNORE_CTE_SUBQUERIES;
            let mut context = (&raw mut *pass, is_fence);
            pg_sys::query_tree_walker_impl(query, Some(sub_selects), (&raw mut context).cast(), flags as i32);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn sub_selects(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: tags are checked before the casts; the context is that of `visit`.
    unsafe {
        if found.is_null() {
            return false;
        }
        if let Some(query) = node::cast(found, pg_sys::NodeTag::T_Query) {
            let (pass, is_fence) = *context.cast::<(*mut Pass, bool)>();
            visit(query, &mut *pass, Position::SubSelect, is_fence);
            return false;
        }
        pg_sys::expression_tree_walker_impl(found, Some(sub_selects), context)
    }
}

/// A scan of one table is planned as ever, unless its conditions compute something, which a scan leaves to PostgreSQL. So is a
/// simple join in FROM, whose tables the planner may join with others first.
unsafe fn is_worthwhile(query: *mut pg_sys::Query, whole: &root::PushedQuery, place: Position) -> bool {
    // SAFETY: a query of the planner.
    unsafe {
        let is_simple = !(*query).hasAggs
            && (*query).groupClause.is_null()
            && (*query).groupingSets.is_null()
            && (*query).distinctClause.is_null()
            && (*query).setOperations.is_null()
            && (*query).limitCount.is_null()
            && !(*query).hasWindowFuncs;
        if whole.tables.is_empty() {
            return false;
        }
        if whole.has_halves && whole.sources == 1 {
            return false;
        }
        match is_simple {
            true if place == Position::From => false,
            true => whole.sources > 1 || (whole.sources == 1 && !compares_columns((*query).jointree.cast())),
            false => whole.sources > 0 && !(whole.reads_tier && whole.sources == 1 && is_of_columns(query)),
        }
    }
}

/// Whether a query of one table has nothing but comparisons and aggregates of columns. A scan of a cold half does as much, and
/// leaves out the comparison with the cutoff where it can.
unsafe fn is_of_columns(query: *mut pg_sys::Query) -> bool {
    // SAFETY: a query of the planner.
    unsafe {
        (*query).havingQual.is_null()
            && (*query).groupingSets.is_null()
            && compares_columns((*query).targetList.cast())
            && compares_columns((*query).jointree.cast())
    }
}

/// Whether nothing in a part of a query computes with columns, but for comparisons and aggregates.
unsafe fn compares_columns(part: *mut pg_sys::Node) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: tags are checked before the casts.
    unsafe {
        let is_more = |found: *mut pg_sys::Node| match (*found).type_ {
            Tag::T_OpExpr => {
                let function = pg_sys::get_opcode((*found.cast::<pg_sys::OpExpr>()).opno);
                crate::deparse::operators::operator(function).is_none()
            }
            Tag::T_FuncExpr | Tag::T_CaseExpr | Tag::T_CoalesceExpr | Tag::T_DistinctExpr | Tag::T_WindowFunc => true,
            _ => false,
        };
        let mut look = |found: *mut pg_sys::Node, _: u32| match is_more(found) {
            _ if constants::is_known(found) => node::Step::Past,
            true => node::Step::Found,
            false => node::Step::Into,
        };
        !node::walk(part, &mut look)
    }
}

/// Remembers for EXPLAIN why a query stayed, with each cold table in it. The first reason that a table has is that of the
/// outermost query.
unsafe fn note(query: *mut pg_sys::Query, why: &str) {
    // SAFETY: a query of the planner; tags are checked before the casts.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            if let Some(inner) = node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
                for entry in node::members::<pg_sys::RangeTblEntry>((*inner).rtable) {
                    if (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (*entry).relkind as u8 == b'f' {
                        STAYED.with_borrow_mut(|stayed| stayed.push(((*entry).relid.to_u32(), why.to_owned())));
                    }
                }
            }
            node::Step::Into
        });
    }
}

/// Why the query that reads a cold table was not sent whole, in the statement that is being planned.
pub fn reason_not_pushed_down(relation: pg_sys::Oid) -> Option<String> {
    STAYED
        .with_borrow(|stayed| stayed.iter().find(|(known, _)| *known == relation.to_u32()).map(|(_, why)| why.clone()))
}
