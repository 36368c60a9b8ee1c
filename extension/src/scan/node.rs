//! The executor state that every scan of cold tables has.

use std::cell::RefCell;

use coldfront_core::ident::TableRef;
use pgrx::pg_sys::{self, Datum};

use super::{shared, stream::Stream};
use crate::{
    delta::{Content, Overlay, bulk::View, stale_snapshot},
    engine::{session, version::Version},
    error::{OrRaise, Result},
    pg::{
        expressions,
        handles::Snapshot,
        node,
        tree::{List, Tree},
    },
    txn::joint,
};

/// A cold table that a scan reads.
pub struct ScanTable {
    pub name: TableRef,
    pub foreign_table: pg_sys::Oid,
    /// The delta, if the scan reads the table on the write path `wal`.
    pub delta: Option<pg_sys::Oid>,
    /// If a pushed-down query sees uncommitted changes to the table, the number of the transaction's writes that it sees.
    pub visible_writes: Option<u32>,
}

/// The state of one scan node. It is dropped with the executor's memory context.
pub struct ScanNode {
    estate: Tree<'static, pg_sys::EState>,
    econtext: *mut pg_sys::ExprContext,
    /// The run-time values, to which the plan refers by index.
    values: Vec<*mut pg_sys::ExprState>,
    /// The index of a boolean value that must be true for the scan to return rows.
    condition: Option<usize>,
    pub tables: Vec<ScanTable>,
    /// The bulk writes that the scan sees, for each table.
    pub views: Vec<View>,
    /// The scan continues that of a real table.
    pub is_nested: bool,
    pub stream: Stream,
    /// The inputs that only this scan reads.
    inputs: RefCell<Vec<u64>>,
}

impl Drop for ScanNode {
    fn drop(&mut self) {
        self.stream.close();
        self.release_inputs();
        shared::leave(self.executor());
    }
}

impl ScanNode {
    /// `views` is given if the scan continues one that has already chosen them.
    ///
    /// # Safety
    /// `state` is being initialized, `values` are the expressions of its plan, and the result does not outlive it.
    pub unsafe fn new(
        state: Tree<pg_sys::PlanState>,
        values: List,
        condition: Option<usize>,
        tables: Vec<ScanTable>,
        views: Option<Vec<View>>,
    ) -> Self {
        // SAFETY: the plan state and its executor outlive the result, and the expressions belong to its plan.
        let (state, values, stream) = unsafe {
            let values = node::members(pg_sys::ExecInitExprList(values.as_ptr(), state.as_ptr()));
            (Tree::new(state.as_ptr()), values, Stream::new(state.estate().memory().as_ptr()))
        };
        let (estate, econtext) = (state.estate(), state.context().as_ptr());
        for table in &tables {
            stale_snapshot::refuse_later_snapshot(table.foreign_table, estate.snapshot()).or_raise();
        }
        let view = |table: &ScanTable| View::new(table.delta, estate.snapshot(), false).or_raise();
        let is_nested = views.is_some();
        let views = views.unwrap_or_else(|| tables.iter().map(view).collect());
        shared::join(estate.as_ptr() as usize);
        Self { estate, econtext, values, condition, tables, views, is_nested, stream, inputs: RefCell::default() }
    }

    pub fn own_input(&self, input: u64) {
        self.inputs.borrow_mut().push(input);
    }

    /// Lets the engine free the scan's own inputs. Its stream must be closed, but parallel workers may still be reading it.
    pub fn release_inputs(&mut self) {
        if !self.inputs.get_mut().is_empty() && !self.stream.is_lent() {
            session::try_with(|s| s.close_inputs(&self.inputs.take()));
        }
    }

    pub fn estate(&self) -> Tree<'_, pg_sys::EState> {
        self.estate
    }

    /// Returns the key that identifies the executor in [`shared`].
    pub fn executor(&self) -> usize {
        self.estate.as_ptr() as usize
    }

    pub fn econtext(&self) -> *mut pg_sys::ExprContext {
        self.econtext
    }

    /// Returns the run-time values, which are initialized for [`Self::econtext`].
    pub fn values(&self) -> &[*mut pg_sys::ExprState] {
        &self.values
    }

    /// Returns the statement's snapshot, which stays registered while the node runs.
    pub fn snapshot(&self) -> Snapshot<'_> {
        self.estate.snapshot()
    }

    /// Evaluates a run-time value. Returns `None` for NULL.
    pub fn value(&self, index: usize) -> Option<Datum> {
        // SAFETY: `new` initialized the expression for this node's context.
        let (datum, is_null) = unsafe { expressions::evaluate(self.values[index], self.econtext) };
        (!is_null).then_some(datum)
    }

    /// Whether evaluating a run-time value raises an error, which is discarded.
    pub fn value_raises(&self, index: usize) -> bool {
        // SAFETY: `new` initialized the expression for this node's context.
        unsafe { expressions::raises(self.values[index], self.econtext) }
    }

    pub fn any_value_raises(&self) -> bool {
        (0..self.values.len()).any(|index| self.value_raises(index))
    }

    /// Whether the scan's one-time condition holds.
    pub fn may_have_rows(&self) -> bool {
        self.condition.is_none_or(|index| self.value(index).is_some_and(|holds| holds.value() != 0))
    }

    /// Returns the version of a table that the statement's snapshot sees, given the commits that are known now.
    pub fn visible_version(&self, table: &TableRef) -> Result<Version> {
        joint::version(table, self.snapshot())
    }

    /// Sends the given part of each table's delta to the engine.
    pub fn send_overlays(&self, content: Content) -> Result<Vec<Overlay>> {
        let send = |(table, view): (&ScanTable, _)| match table.delta {
            Some(delta) => Overlay::send(delta, self.snapshot(), view, content),
            None => Ok(Overlay::default()),
        };
        let overlays = self.tables.iter().zip(&self.views).map(send).collect::<Result<Vec<_>>>()?;
        self.inputs.borrow_mut().extend(overlays.iter().flat_map(Overlay::own_inputs));
        Ok(overlays)
    }
}
