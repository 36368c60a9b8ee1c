//! Turns the node's conditions into requests for cold rows.

use std::rc::Rc;

use pgrx::pg_sys::{self, ScanState};

use super::{
    index_rows::{IndexRows, Step},
    plan::Plan,
};
use crate::{
    error::Result,
    fdw::Nested,
    pg::{expressions, memory::in_temporary_context, node, xact},
    table::{
        indexes::reader::Reader,
        lake::Lake,
        scan::cold_scan::{ColdScan, Order, Request},
    },
};

/// Calls `f` with the description of a scan that has no conditions.
unsafe fn with_bare_request<T>((node, plan): (&ScanState, &Plan), f: impl FnOnce(Request) -> T) -> T {
    // SAFETY: the node has an executor, and its table is open.
    let (estate, descriptor) = unsafe { (&*node.ps.state, (*node.ss_currentRelation).rd_att) };
    f(Request {
        descriptor,
        needs: &|attribute| locks_found_row(plan) || plan.attributes.binary_search(&attribute).is_ok(),
        conditions: &[],
        parameters: std::ptr::null_mut(),
        snapshot: estate.es_snapshot,
        // Foreign keys look for rows that the transaction's snapshot does not see.
        ignores_isolation: !estate.es_crosscheck_snapshot.is_null(),
        nested: Nested::default(),
    })
}

/// Calls `f` with the description of a scan. The conditions get the current values of their parameters if `has_values`.
///
/// # Safety
/// The node is initialized and has this plan, and the conditions are among its own.
pub unsafe fn with_request<T>(
    (node, plan): (&ScanState, &Plan),
    (conditions, has_values): (&[*mut pg_sys::Node], bool),
    f: impl FnOnce(Request) -> T,
) -> T {
    // SAFETY: only copies are changed. The planner copies the values, because they are marked as constant.
    in_temporary_context(|| unsafe {
        let (copies, mut values) = (node::copy(node::list(conditions.iter().copied())), Vec::new());
        node::walk(copies.cast(), &mut |found, _| {
            if let Some(parameter) = node::cast::<pg_sys::Param>(found) {
                values.push(node::copy(parameter));
                ((*parameter).paramkind, (*parameter).paramid) = (pg_sys::ParamKind::PARAM_EXTERN, values.len() as i32);
            }
            node::Step::Into
        });
        values.retain(|_| has_values);
        let (parameters, estate) = (pg_sys::makeParamList(values.len() as i32), &*node.ps.state);
        for (slot, parameter) in (*parameters).params.as_mut_slice(values.len()).iter_mut().zip(values) {
            let state = pg_sys::ExecInitExprWithParams(parameter.cast(), estate.es_param_list_info);
            let (value, isnull) = expressions::evaluate(state, node.ps.ps_ExprContext);
            let (pflags, ptype) = (pg_sys::PARAM_FLAG_CONST as u16, (*parameter).paramtype);
            *slot = pg_sys::ParamExternData { value, isnull, pflags, ptype };
        }
        with_bare_request((node, plan), |bare| f(Request { conditions: &node::members(copies), parameters, ..bare }))
    })
}

/// Whether a predicate lock is taken on the row that the scan finds, which needs all its columns.
pub fn locks_found_row(plan: &Plan) -> bool {
    plan.index.is_some() && xact::is_serializable()
}

/// Opens the plan's index, if it can be used.
///
/// # Safety
/// As for [`with_request`]. The snapshot stays registered until the result is closed.
pub unsafe fn open_index(
    (node, plan): (&ScanState, &Plan),
    (lake, snapshot): (&Rc<Lake>, pg_sys::Snapshot),
    conditions: &[*mut pg_sys::Node],
    nested: Nested,
) -> Result<Option<IndexRows>> {
    let Some(seek) = &plan.seek else { return Ok(None) };
    // SAFETY: the request has the table's row type.
    unsafe {
        let open = |bare: Request| {
            Reader::open(lake, (seek.index.into(), seek.variant), &Request { nested, snapshot, ..bare })
        };
        Ok(with_bare_request((node, plan), open)?.map(|reader| IndexRows::new((node, plan), seek, reader, conditions)))
    }
}

/// Returns the sorted IDs of at most `count` cold rows that satisfy the conditions. It overwrites the node's scan slot.
///
/// # Safety
/// As for [`with_request`]. The snapshot is registered.
pub unsafe fn matching_rows(
    (node, plan): (&ScanState, &Plan),
    (lake, snapshot): (&Rc<Lake>, pg_sys::Snapshot),
    conditions: &[*mut pg_sys::Node],
    count: usize,
) -> Result<Vec<u64>> {
    let (slot, context, mut found) = (node.ss_ScanTupleSlot, node.ps.ps_ExprContext, Vec::new());
    // SAFETY: the scan slot has the table's row type, and owns its rows.
    in_temporary_context(|| unsafe {
        let mut is_complete = false;
        if let Some(mut rows) = open_index((node, plan), (lake, snapshot), conditions, Nested::default())? {
            let filter = pg_sys::ExecInitQual(node::list(conditions.iter().copied()), (&raw const node.ps).cast_mut());
            ((*context).ecxt_scantuple, is_complete) = (slot, rows.start(node, None, false)?);
            while is_complete && found.len() < count {
                match rows.next(slot)? {
                    Step::Row(id) => found.extend(pg_sys::ExecQual(filter, context).then_some(id)),
                    Step::End => break,
                    Step::GaveUp(_) => is_complete = false,
                }
            }
            rows.close();
        }
        if !is_complete {
            let (memory, order) = ((*node.ps.state).es_query_cxt, Order { keys: &[], first_batch: count as i64 });
            let open =
                |it: Request| ColdScan::sorted(lake, &Request { needs: &|_| false, snapshot, ..it }, order, memory);
            let mut scan = with_request((node, plan), (conditions, true), open);
            found = std::iter::from_fn(|| scan.next(slot).transpose()).take(count).collect::<Result<_>>()?;
            scan.close();
        }
        pg_sys::ExecClearTuple(slot);
        found.sort_unstable();
        Ok(found)
    })
}
