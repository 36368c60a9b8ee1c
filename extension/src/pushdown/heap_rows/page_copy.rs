//! Copies the rows of a sequential scan to an input of the engine a page at a time, and tells the planner what that saves.

use pgrx::{pg_guard, pg_sys};

use super::comparison::{Comparison, Test};
use crate::{
    catalog::real_tables,
    deparse::table_rows,
    engine::row_batches::RowBatches,
    error::Result,
    pg::{
        executor::{Expression, Filter},
        handles::OpenRel,
        memory::RowMemory,
        page_rows::{PageColumns, PageRow},
        tree::Tree,
    },
    scan::{
        comparisons,
        pages::{self, PlainScan},
    },
};

/// The part of the cost of a sequential scan that remains if all its conditions are [comparisons](Comparison), and otherwise.
const COMPARING_SHARE: f64 = 0.3;
const INTERPRETING_SHARE: f64 = 0.75;

pub struct PageCopy<'a> {
    pub scan: PlainScan<'a>,
    /// The attribute of each output.
    pub outputs: Vec<i16>,
    comparisons: Vec<Comparison<'a>>,
    /// The node has other conditions too. It then tests all of them again.
    has_other_conditions: bool,
}

impl<'a> PageCopy<'a> {
    /// Returns `None` unless the node returns columns, and any conditions of its index are comparisons.
    pub fn of(scan: PlainScan<'a>) -> Option<Self> {
        let plan = scan.node.plan_state().plan();
        let relid = plan.scanned_entry()?;
        let column =
            |output: Tree<pg_sys::TargetEntry>| comparisons::own_column(output.expr(), relid).filter(|it| *it > 0);
        let outputs = plan.targetlist().iter().map(column).collect::<Option<_>>()?;
        // PostgreSQL evaluates a value only for a row that has passed the earlier conditions, which matters if that fails.
        let mut has_gap = false;
        let comparison = |condition| {
            let found = Comparison::of(condition, relid).filter(|it| !has_gap || it.is_constant());
            has_gap |= found.is_none();
            found
        };
        let own = Vec::from_iter(plan.qual().iter().filter_map(comparison));
        let has_other_conditions = own.len() < plan.qual().len();
        let indexed = scan.index_conditions().map(|condition| Comparison::of(condition, relid));
        let comparisons = indexed.chain(own.into_iter().map(Some)).collect::<Option<_>>()?;
        Some(Self { scan, outputs, has_other_conditions, comparisons })
    }

    /// Returns a copy of all rows, whatever the conditions of the node.
    pub fn unfiltered(&self) -> Self {
        Self { outputs: self.outputs.clone(), comparisons: Vec::new(), has_other_conditions: false, ..*self }
    }

    /// Evaluates the comparisons of the outputs, and returns each with the position of its output.
    pub fn tests_of_outputs(&self) -> impl Iterator<Item = (usize, Test)> {
        let position = |comparison: &Comparison| self.outputs.iter().position(|it| *it == comparison.attribute);
        self.comparisons.iter().filter_map(move |it| Some((position(it)?, self.test(it))))
    }

    fn test(&self, comparison: &Comparison<'a>) -> Test {
        // SAFETY: the values of a comparison have neither columns nor subplans, and stay in the current memory context.
        unsafe { comparison.test(|value| Expression::detached(value, self.scan.node.plan_state()).value()) }
    }

    /// Returns the number of rows that the node would have returned, and of those that it would have discarded.
    ///
    /// # Safety
    /// The node is not running, and has the columns of `input` in their order. `next` advances a scan of heap's on its table.
    pub unsafe fn run(
        &self,
        next: &dyn Fn() -> Option<pg_sys::TableScanDesc>,
        input: &mut RowBatches,
    ) -> Result<(u64, u64)> {
        let (node, mut memory) = (self.scan.node, RowMemory::new());
        let attributes = self.comparisons.iter().map(|it| it.attribute).chain(self.outputs.clone());
        let mut columns = PageColumns::new(node.slot().descriptor(), attributes.max().unwrap_or(0));
        let mut tests = Vec::from_iter(self.comparisons.iter().map(|it| (it, None)));
        let mut outputs = Vec::from_iter(self.outputs.iter().copied().zip(0..));
        outputs.sort_unstable();
        let (mut rows, mut returned, mut scanned) = (Vec::<PageRow>::new(), 0, 0);
        // SAFETY: each page is done before the next is read. The tests and the input copy what they keep.
        unsafe {
            let filter = self.has_other_conditions.then(|| Filter::of_node(node.plan_state()));
            while let Some(scan) = next() {
                columns.take_page(scan, &mut rows);
                scanned += rows.len() as u64;
                memory.run(|| {
                    for (comparison, test) in &mut tests {
                        if !rows.is_empty() {
                            let test = test.get_or_insert_with(|| self.test(comparison));
                            let values = columns.column(comparison.attribute, &mut rows);
                            test.retain(values, &mut rows);
                        }
                    }
                    if let Some(filter) = filter {
                        rows.retain(|row| {
                            row.store(scan, node.slot());
                            filter.accepts(node.slot())
                        });
                    }
                    let together = if rows.iter().any(|row| row.has_toast()) { 1 } else { usize::MAX };
                    for part in rows.chunks_mut(together) {
                        for (attribute, position) in &outputs {
                            input.add_column(*position, columns.column(*attribute, part))?;
                        }
                        input.complete_rows(part.len())?;
                    }
                    Result::Ok(())
                })?;
                returned += rows.len() as u64;
            }
        }
        Ok((returned, scanned - returned))
    }
}

/// Returns the part of the cost of a relation's sequential scan that remains, if it is read a page at a time.
pub fn share_of_cost(root: Tree<pg_sys::PlannerInfo>, rel: Tree<pg_sys::RelOptInfo>) -> Option<f64> {
    // A join is not read that way.
    (root.all_baserels().len() == 1 && rel.lateral_relids().is_empty()).then_some(())?;
    let only_compares = rel.baserestrictinfo().iter().all(|it| Comparison::of(it.clause(), rel.relid()).is_some());
    Some(if only_compares { COMPARING_SHARE } else { INTERPRETING_SHARE })
}

/// Offers a sequential scan of a table whose rows are sent, at its real cost. PostgreSQL may have discarded its own in favor of
/// an index that finds most rows.
#[pg_guard]
pub extern "C-unwind" fn add_path(
    root: Tree<pg_sys::PlannerInfo>,
    rel: Tree<pg_sys::RelOptInfo>,
    entry: Tree<pg_sys::RangeTblEntry>,
) {
    let table = OpenRel::table(entry.relid(), pg_sys::NoLock);
    let is_hot_tier = real_tables::is_real(table.get()) && table_rows::has_only_hot_rows(entry);
    let is_readable = entry.tablesample().is_none() && (is_hot_tier || pages::is_plain_heap(table.get()));
    let Some(share) = share_of_cost(root, rel).filter(|_| is_readable && !rel.is_dummy()) else { return };
    // SAFETY: the planner is collecting the paths of this relation, and the new one is not used again.
    unsafe {
        let path = pg_sys::create_seqscan_path(root.as_ptr(), rel.as_ptr(), std::ptr::null_mut(), 0);
        (*path).total_cost = (*path).startup_cost + share * ((*path).total_cost - (*path).startup_cost);
        pg_sys::add_path(rel.as_ptr(), path);
    }
}
