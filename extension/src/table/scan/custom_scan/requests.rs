//! Turns the node's conditions into requests for cold rows.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    index_rows::{IndexRows, Step},
    plan::Plan,
    table_scan::TableScan,
};
use crate::{
    error::Result,
    fdw::Nested,
    pg::{
        executor::{Expression, Filter},
        handles::Snapshot,
        memory::in_temporary_context,
        portal,
        tree::{self, Tree, Walk},
        xact,
    },
    scan::stream::Work,
    table::{
        indexes::reader::Reader,
        lake::Lake,
        scan::{
            cold_scan::{ColdScan, Order, Request},
            large_values,
        },
    },
};

/// Calls `f` with the description of a scan that has no conditions.
fn with_bare_request<T>((node, plan): (TableScan, &Plan), f: impl FnOnce(Request) -> T) -> T {
    f(Request {
        descriptor: node.table().descriptor(),
        needs: &|attribute| locks_found_row(plan) || plan.attributes.binary_search(&attribute).is_ok(),
        conditions: &[],
        parameters: std::ptr::null_mut(),
        snapshot: node.snapshot(),
        // Foreign keys look for rows that the transaction's snapshot does not see.
        ignores_isolation: node.estate().crosscheck_snapshot().is_some(),
        nested: Nested::default(),
    })
}

/// Calls `f` with the description of a scan. The conditions get the current values of their parameters if `has_values`.
///
/// # Safety
/// As for [`in_temporary_context`].
pub unsafe fn with_request<T>(
    (node, plan): (TableScan, &Plan),
    (conditions, has_values): (&[Tree<'static>], bool),
    f: impl FnOnce(Request) -> T,
) -> T {
    // SAFETY: only copies are changed. The planner copies the values, because they are marked as constant.
    let describe = || unsafe {
        let (copies, mut values) = (Vec::from_iter(conditions.iter().map(|condition| condition.copy())), Vec::new());
        for parameter in copies.iter().flat_map(|copy| copy.own_nodes::<pg_sys::Param>()) {
            values.push(parameter.copy());
            let parameter = &mut *parameter.as_ptr();
            (parameter.paramkind, parameter.paramid) = (pg_sys::ParamKind::PARAM_EXTERN, values.len() as i32);
        }
        values.retain(|_| has_values);
        let parameters = pg_sys::makeParamList(values.len() as i32);
        for (slot, parameter) in (*parameters).params.as_mut_slice(values.len()).iter_mut().zip(values) {
            let value = Expression::detached(parameter.node(), node.plan_state()).value();
            let (value, isnull) = (value.unwrap_or(pg_sys::Datum::null()), value.is_none());
            let (pflags, ptype) = (pg_sys::PARAM_FLAG_CONST as u16, parameter.paramtype());
            *slot = pg_sys::ParamExternData { value, isnull, pflags, ptype };
        }
        with_bare_request((node, plan), |bare| f(Request { conditions: &copies, parameters, ..bare }))
    };
    // SAFETY: the condition on `f` is the same.
    unsafe { in_temporary_context(describe) }
}

/// A query for the node's cold rows.
pub struct Query<'a> {
    pub lake: &'a Lake,
    pub snapshot: Snapshot<'a>,
    pub nested: Nested,
    pub order: Order<'a>,
    /// Otherwise the rows have only their IDs.
    pub needs_values: bool,
}

impl Query<'_> {
    /// Starts the query with the current values of the parameters.
    pub fn open(mut self, (node, plan): (TableScan, &Plan), conditions: &[Tree<'static>]) -> ColdScan {
        match self.passing_rows((node, plan), conditions) {
            Some(ids) if ids.is_empty() => {
                return self.start((node, plan), &[node.plan_state().builder().boolean(false)]);
            }
            Some(ids) => self.nested.rows = ids,
            None => {}
        }
        self.start((node, plan), conditions)
    }

    /// Finds the matching rows without their [large values](large_values), if that saves sending those for the others.
    fn passing_rows(&self, (node, plan): (TableScan, &Plan), conditions: &[Tree<'static>]) -> Option<Vec<u64>> {
        // A scan that is stopped early would not have tested all rows, and a second sample would have other rows.
        let reads_all = self.needs_values
            && self.order.first_batch == 0
            && !plan.may_stop_early
            && self.nested.rows.is_empty()
            && self.nested.sample.is_none()
            && self.nested.excluded.is_empty();
        reads_all.then(|| large_values::untested_bytes(self.lake, &plan.attributes, conditions, node.relid()))??;
        let nested = Nested { needs_only_values: false, ..self.nested.clone() };
        let search = Query { nested, needs_values: false, ..*self };
        search.start((node, plan), conditions).few_filtered_rows(large_values::ROWS_MAX)
    }

    fn start(self, (node, plan): (TableScan, &Plan), conditions: &[Tree<'static>]) -> ColdScan {
        let Self { lake, snapshot, nested, order, needs_values } = self;
        let open = |request: Request| {
            let needs = &|attribute| needs_values && (request.needs)(attribute);
            let request = Request { needs, nested, snapshot, ..request };
            // SAFETY: the request has the table's row type and new parameters, and the executor outlives the scan.
            unsafe { ColdScan::sorted(lake, &request, order, node.memory().as_ptr()) }
        };
        // SAFETY: the scan is allocated below the node's memory context.
        unsafe { with_request((node, plan), (conditions, true), open) }
    }
}

/// Whether a predicate lock is taken on the row that the scan finds, which needs all its columns.
pub fn locks_found_row(plan: &Plan) -> bool {
    plan.index.is_some() && xact::is_serializable()
}

/// Whether the rows that the node returns can do without a TID and a tuple header.
pub fn needs_only_values((node, plan): (TableScan, &Plan)) -> bool {
    let planned = node.plan_state().plan();
    let is_header_field = |found: Tree| {
        let number = found.downcast::<pg_sys::Var>().map_or(0, |var| i32::from(var.varattno()));
        number < 0 && number != pg_sys::TableOidAttributeNumber
    };
    // WHERE CURRENT OF does not look there.
    let is_in_subplan = || {
        let is_own = |found: Tree<pg_sys::PlanState>| {
            if found.as_ptr() == node.plan_state().as_ptr() { tree::Step::Found } else { tree::Step::Into }
        };
        node.estate().subplan_states().iter().flatten().any(|top| top.walk_plan(is_own))
    };
    !(plan.is_fetched_again
        || locks_found_row(plan)
        || planned.targetlist().has_node(is_header_field)
        || planned.qual().has_node(is_header_field)
        || (portal::runs_cursor(node.estate().as_ptr()) && !is_in_subplan()))
}

/// Opens the plan's index, if it can be used.
pub fn open_index(
    (node, plan): (TableScan, &Plan),
    (lake, snapshot): (&Rc<Lake>, Snapshot<'static>),
    conditions: &[Tree<'static>],
    nested: Nested,
) -> Result<Option<IndexRows>> {
    let Some(seek) = &plan.seek else { return Ok(None) };
    // SAFETY: the request has the table's row type, and the node's snapshots stay registered until it ends.
    let open = |bare: Request| unsafe {
        Reader::open(lake, (seek.index.into(), seek.variant), &Request { nested, snapshot, ..bare })
    };
    Ok(with_bare_request((node, plan), open)?.map(|reader| IndexRows::new((node, plan), seek, reader, conditions)))
}

/// Returns the sorted IDs of at most `count` cold rows that satisfy the conditions. It overwrites the node's scan slot.
pub fn matching_rows(
    (node, plan): (TableScan, &Plan),
    (lake, snapshot): (&Rc<Lake>, Snapshot<'static>),
    conditions: &[Tree<'static>],
    (count, work): (usize, &Option<Work>),
) -> Result<Vec<u64>> {
    let nested = || Nested { work: work.clone(), ..Nested::default() };
    let (slot, mut found) = (node.slot(), Vec::new());
    let search = || {
        let mut is_complete = false;
        if let Some(mut rows) = open_index((node, plan), (lake, snapshot), conditions, nested())? {
            // SAFETY: the conditions belong to the node, and the filter is used only within the temporary context.
            let filter = unsafe { Filter::new(conditions.iter().copied(), node.plan_state(), node.context()) };
            is_complete = rows.start(node, None, false)?;
            while is_complete && found.len() < count {
                match rows.next(slot)? {
                    Step::Row(id) => found.extend(filter.accepts(slot).then_some(id)),
                    Step::End => break,
                    Step::GaveUp(_) => is_complete = false,
                }
            }
            rows.close();
        }
        if !is_complete {
            let order = Order { keys: &[], first_batch: count as i64 };
            let query = Query { lake, snapshot, nested: nested(), order, needs_values: false };
            let mut scan = query.open((node, plan), conditions);
            found = std::iter::from_fn(|| scan.next(slot).transpose()).take(count).collect::<Result<_>>()?;
            scan.close();
        }
        slot.clear();
        found.sort_unstable();
        Ok(found)
    };
    // SAFETY: the search closes its scans, clears the slot, and returns only IDs.
    unsafe { in_temporary_context(search) }
}
