//! Sends the rows of a heap table to the engine, by reading the InitPlan that [`crate::deparse::heap`] has requested.

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, NodeTag as Tag},
};
use serde::{Deserialize, Serialize};

use crate::{
    convert::target::Target,
    deparse::heap::{self, Heap},
    engine::row_batches::RowBatches,
    error::Result,
    pg::node,
};

/// A heap table in the plan of a custom scan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HeapRows {
    relation: u32,
    /// The size of the table when the query was planned.
    pub planned_pages: u32,
    columns: Vec<Target>,
    /// The one-based index of the InitPlan among the statement's subplans.
    plan: i32,
}

impl HeapRows {
    pub fn new(heap: &Heap) -> Self {
        Self { relation: heap.relation.to_u32(), planned_pages: heap.pages, columns: heap.columns(), plan: 0 }
    }

    /// Finds the InitPlan that sets `parameter`.
    ///
    /// # Safety
    /// The planner has replaced [`Heap::sub_link`] by `parameter` at the query level of `root`.
    pub unsafe fn find_plan(&mut self, root: *mut pg_sys::PlannerInfo, parameter: *mut pg_sys::Node) {
        // SAFETY: the cast follows a check of the tag, and the list holds SubPlan nodes.
        unsafe {
            let parameter: *mut pg_sys::Param =
                node::cast(parameter, Tag::T_Param).expect("an InitPlan sets a parameter");
            let sets_it = |plan: &*mut pg_sys::SubPlan| node::integers((**plan).setParam) == [(*parameter).paramid];
            let plan = node::members((*root).init_plans).into_iter().find(sets_it);
            self.plan = (*plan.expect("an InitPlan belongs to the query level of its expression")).plan_id;
        }
    }

    pub fn pages(&self) -> u32 {
        heap::current_pages(self.relation.into())
    }

    /// Sends the rows. Returns the subquery that replaces the table in the engine's SQL.
    ///
    /// # Errors
    /// Returns a data exception (class 22) if the engine cannot represent a value.
    ///
    /// # Safety
    /// `estate` runs the plan for which [`Self::find_plan`] was called.
    pub unsafe fn send(&self, estate: *mut pg_sys::EState, is_rescan: bool) -> Result<String> {
        let mut rows = RowBatches::new(self.columns.clone(), false);
        rows.keep_negative_zeros();
        // SAFETY: subplans are initialized before the main plan, and this one returns the columns in their order.
        let sent = unsafe {
            let plan = pg_sys::list_nth((*estate).es_subplanstates, self.plan - 1).cast::<pg_sys::PlanState>();
            let caller = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            if is_rescan {
                pg_sys::ExecReScan(plan);
            }
            let sent = copy_rows(plan, &mut rows);
            // This ends the parallel workers.
            pg_sys::ExecShutdownNode(plan);
            pg_sys::MemoryContextSwitchTo(caller);
            sent
        };
        if sent.is_err() && rows.is_open() {
            rows.end()?;
        }
        sent?;
        Ok(format!("({})", rows.into_query()?))
    }
}

unsafe fn copy_rows(plan: *mut pg_sys::PlanState, rows: &mut RowBatches) -> Result<()> {
    let mut scratch = PgMemoryContexts::new("coldfront heap row");
    // SAFETY: the node is initialized, and its row stays valid until the next one is read. The batches copy the values,
    // so nothing refers to the scratch memory after a row has been added.
    unsafe {
        loop {
            let row = pg_sys::ExecProcNode(plan);
            if row.is_null() || u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
                return Ok(());
            }
            let caller = std::ptr::replace(&raw mut pg_sys::CurrentMemoryContext, scratch.value());
            let added = rows.add(row);
            pg_sys::CurrentMemoryContext = caller;
            added?;
            if !(*scratch.value()).isReset {
                scratch.reset();
            }
        }
    }
}
