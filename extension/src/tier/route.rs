//! The steps that the planner hook takes for tiered tables and for MERGE on the view of a decoupled table.

use pgrx::{pg_guard, pg_sys};

use super::{
    merge, mixed_writes,
    parts::{self, Names},
    reads,
    values::Values,
};
use crate::{
    error::{OrRaise, Result},
    gucs,
    pg::{catalog, node, xact},
};

/// A cost penalty that makes the plan cache prefer custom plans. With `coldfront.allow_mixed_writes` off, each
/// execution must be accepted or rejected according to its own parameter values.
const GENERIC_PLAN_PENALTY: f64 = 1e20;

/// A statement after these steps.
#[derive(Clone, Copy)]
pub struct Routed {
    /// The statement to plan.
    pub query: *mut pg_sys::Query,
    /// The user's statement, if `query` replaces it with several parts.
    original: Option<*mut pg_sys::Query>,
    /// Whether the statement is allowed depends on parameters whose values are not known yet.
    is_undecided: bool,
}

impl Routed {
    /// Prepares a statement. One that involves neither kind of table stays as it is.
    ///
    /// # Safety
    /// The arguments are those of the planner, which may modify `query`.
    pub unsafe fn new(query: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> Self {
        let mut routed = Self { query, original: None, is_undecided: false };
        // SAFETY: `query` is a rewritten Query that the planner owns.
        unsafe {
            if may_be_tiered(query) {
                let replacement = prepare(query, params, &raw mut routed.is_undecided);
                if !replacement.is_null() {
                    routed.query = replacement;
                    routed.original = Some(query);
                }
            }
        }
        routed
    }

    /// Makes the plan look like that of the user's statement, and keeps an undecided plan from being reused.
    ///
    /// # Safety
    /// `planned` is the plan of `self.query`.
    pub unsafe fn finish(self, planned: *mut pg_sys::PlannedStmt) {
        // SAFETY: the plan and the original query live in the planner's memory context.
        unsafe {
            if let Some(query) = self.original {
                // The parts count the affected rows. To the rest of the server, the plan must look like the user's
                // command.
                (*planned).commandType = (*query).commandType;
                (*planned).hasReturning = !(*query).returningList.is_null();
            }
            if self.is_undecided {
                (*(*planned).planTree).total_cost += GENERIC_PLAN_PENALTY;
            }
        }
    }
}

/// A cheap test of whether any step might apply.
unsafe fn may_be_tiered(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        (*query).commandType == pg_sys::CmdType::CMD_MERGE
            || ((*query).resultRelation != 0 && !gucs::allow_mixed_writes())
            || reads::may_read(query)
    }
}

/// Whether an entry is a view that was not expanded.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn is_view(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: `entry` is a valid range table entry.
    unsafe { (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (*entry).relkind as u8 == b'v' }
}

/// Returns a replacement statement, or null to plan `query`, which may have been modified.
#[pg_guard]
unsafe extern "C-unwind" fn prepare(
    query: *mut pg_sys::Query,
    params: pg_sys::ParamListInfo,
    undecided: *mut bool,
) -> *mut pg_sys::Query {
    if !xact::can_use_engine() {
        return std::ptr::null_mut();
    }
    // SAFETY: the planner owns the tree.
    unsafe {
        let values = Values::new(params);
        prepare_with_clause(query, &values).or_raise();
        reads::optimize(query, &values);
        check_tiers(query, &values).or_raise();
        let parts = merge::target(query)
            .map(|relation| merge::parts(query, &relation, &mut Names::new(query, relation.clone())).or_raise());
        *undecided = values.undecided.get();
        parts.map_or(std::ptr::null_mut(), |parts| parts::assemble(query, &parts))
    }
}

/// Checks the data-modifying WITH queries, and replaces a MERGE by its parts.
unsafe fn prepare_with_clause(query: *mut pg_sys::Query, values: &Values) -> Result<()> {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        for cte in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            let Some(inner) = node::cast::<pg_sys::Query, _>((*cte).ctequery, pg_sys::NodeTag::T_Query) else {
                continue;
            };
            if let Some(relation) = merge::target(inner) {
                if !(*inner).cteList.is_null() {
                    return Err(merge::refused(&relation, "with a WITH clause inside a WITH clause"));
                }
                let mut names = Names::new(query, catalog::text((*cte).ctename));
                parts::entry(query, cte, &merge::parts(inner, &relation, &mut names)?);
            }
            check_tiers(inner, values)?;
        }
    }
    Ok(())
}

unsafe fn check_tiers(query: *mut pg_sys::Query, values: &Values) -> Result<()> {
    // SAFETY: `query` is a valid query tree.
    if gucs::allow_mixed_writes() { Ok(()) } else { unsafe { mixed_writes::refuse(query, values) } }
}
