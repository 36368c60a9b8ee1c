//! Sends the rows of a heap table to the engine, by reading the InitPlan that [`crate::deparse::heap`] has requested.
//!
//! For a large table, [`parallel_path`] puts a [`sender`] below a Gather, so that each process sends the rows that it reads.

mod cached;
mod comparison;
mod copy;
pub mod costs;
pub mod page_copy;
pub mod parallel_path;
pub mod sender;

use pgrx::pg_sys::{self};
use serde::{Deserialize, Serialize};

use self::cached::Remainder;
use crate::{
    convert::target::Target,
    deparse::heap::{self, Heap},
    engine::row_batches::RowBatches,
    error::Result,
    pg::tree::Tree,
    scan::node::ScanNode,
};

/// A heap table in the plan of a custom scan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HeapRows {
    relation: u32,
    /// The size of the table when the query was planned.
    pub planned_pages: u32,
    columns: Vec<Target>,
    /// The statement may get any row of the table.
    may_use_cache: bool,
    /// The one-based index of the InitPlan among the statement's subplans.
    plan: i32,
}

impl HeapRows {
    pub fn new(heap: &Heap) -> Self {
        let (relation, may_use_cache) = (heap.relation.to_u32(), heap.has_only_repeated_conditions());
        Self { relation, planned_pages: heap.pages, columns: heap.columns(), may_use_cache, plan: 0 }
    }

    /// Finds the InitPlan that sets `parameter`, with which the planner has replaced [`Heap::sub_link`].
    pub fn find_plan(&mut self, root: Tree<pg_sys::PlannerInfo>, parameter: Tree) {
        let parameter = parameter.downcast::<pg_sys::Param>().expect("an InitPlan sets a parameter");
        let plan = root.init_plans().iter().find(|plan| plan.set_param().exactly() == Some([parameter.paramid()]));
        self.plan = plan.expect("an InitPlan belongs to the query level of its expression").plan_id();
    }

    pub fn pages(&self) -> u32 {
        heap::current_pages(self.relation.into())
    }

    fn state<'a>(&self, estate: Tree<'a, pg_sys::EState>) -> Tree<'a, pg_sys::PlanState> {
        estate
            .subplan_states()
            .at(self.plan as usize - 1)
            .expect("a subplan is initialized before the plans that use it")
    }

    /// Whether the plan has parallel workers that send the rows.
    pub fn is_parallel(&self, estate: Tree<pg_sys::EState>) -> bool {
        sender::is_below(self.state(estate))
    }

    /// Sends the rows. Returns the subquery that replaces the table in the engine's SQL, or `None` if the engine cannot
    /// represent a value. In that case, the rows cannot be sent again. It adds the pages that the engine has cached to `cached`.
    ///
    /// # Safety
    /// The executor of `node` runs the plan for which [`Self::find_plan`] was called.
    pub unsafe fn send(&self, node: &ScanNode, is_rescan: bool, cached: &mut u64) -> Result<Option<String>> {
        let estate = node.estate();
        let mut rows = RowBatches::for_query(self.columns.clone());
        node.own_input(rows.input);
        // SAFETY: the subplan is initialized, and it returns the columns in their order.
        unsafe {
            let plan = self.state(estate);
            let caller = pg_sys::MemoryContextSwitchTo((*estate.as_ptr()).es_query_cxt);
            if is_rescan {
                pg_sys::ExecReScan(plan.as_ptr());
            }
            let remainder = if self.may_use_cache { Remainder::attach(plan, &mut rows) } else { Ok(None) };
            let is_complete = remainder.and_then(|remainder| match remainder {
                Some(remainder) => {
                    *cached += remainder.cached_blocks();
                    copy::is_complete(|| remainder.send(&mut rows))
                }
                None if sender::is_below(plan) => rows.share().map(|key| sender::run_all(plan, key, &self.columns)),
                None => copy::all_rows(plan, &mut rows),
            });
            pg_sys::MemoryContextSwitchTo(caller);
            if is_complete? {
                return Ok(Some(format!("({})", rows.into_query()?)));
            }
            // A Gather that has not reached its end still has workers.
            pg_sys::ExecShutdownNode(plan.as_ptr());
        }
        rows.end()?;
        Ok(None)
    }
}
