//! Computes the live buckets of a rollup: its query runs once for each range of times, with the privileges of the view.

use std::ptr::null_mut;

use coldfront_core::{ranges::Ranges, sqlstate};
use pgrx::pg_sys::{self, Datum, Oid, Query};

use super::{
    conditions::{self, Comparison},
    definition::{Definition, Shape},
    registry,
    stale::{self, Live},
};
use crate::{
    engine::version::Version,
    error::{Error, Result},
    pg::{
        catalog, compat,
        handles::Snapshot,
        memory::in_temporary_context,
        node,
        tree::{Builder, List, Tree},
        xact,
    },
    scan::shared,
    txn::joint,
};

/// Each range costs a query.
const RANGES_MAX: usize = 8;

unsafe extern "C-unwind" {
    /// `executor/tstoreReceiver.h`; not part of the generated bindings.
    fn SetTuplestoreDestReceiverParams(
        receiver: *mut pg_sys::DestReceiver,
        store: *mut pg_sys::Tuplestorestate,
        context: pg_sys::MemoryContext,
        detoasts: bool,
        target: pg_sys::TupleDesc,
        mismatch: *const std::ffi::c_char,
    );
}

/// Adds the rows of at least these buckets to a function's result.
///
/// # Safety
/// The comparisons are those of [`super::plan::pass_conditions`], with the values of their operands. The result has a
/// tuple store.
pub unsafe fn compute(
    view: Oid,
    mut live: Live,
    comparisons: Vec<(Tree, Option<Datum>)>,
    result: &pg_sys::ReturnSetInfo,
) -> Result<()> {
    let chain = registry::require(view)?;
    let (definition, mut filters) = (&registry::last(&chain).definition, Vec::new());
    // SAFETY: each clause is a private copy, whose operand is a constant. The statement's snapshot is active.
    unsafe {
        for (clause, value) in comparisons {
            let Some(comparison) = Comparison::of(clause) else { continue };
            let (column, operand) = (comparison.column, comparison.operand().expect_kind::<pg_sys::Const>());
            if column.varattno() == definition.bucket_column {
                live.buckets = live.buckets.within(comparison.keys(definition.bucket.output, || value));
            } else if let Some((_, grouped)) = definition.groups.iter().find(|(shown, _)| *shown == column.varattno()) {
                let (ty, collation, length) = (operand.consttype(), operand.constcollid(), operand.constlen());
                let (datum, by_value) = (value.unwrap_or(Datum::null()), operand.constbyval());
                let constant = pg_sys::makeConst(ty, -1, collation, length, datum, value.is_none(), by_value);
                comparison.set_operand(Tree::new(constant).node());
                *column.as_ptr() = *node::column(1, definition.source, *grouped);
                filters.push(clause);
            }
        }
        let mut wanted = live.buckets.clone();
        wanted.coarsen(RANGES_MAX);
        let times = definition.bucket.times_of(&wanted);
        // The query could fail on the part of a neighboring bucket, for example with a division by zero.
        let only_buckets = definition.bucket.has_margins(&wanted).then_some((definition, &wanted));
        let scans = shared::Member::of(std::ptr::from_ref(result) as usize);
        // At higher levels, the transaction has these versions already.
        let pins = if xact::uses_transaction_snapshot() { Vec::new() } else { live.pins.clone() };
        pins.iter().for_each(|(table, pin)| shared::choose(scans.0, table, Version::of_snapshot(pin.snapshot)));
        let compute_range = |range| {
            let time = node::column(1, definition.source, definition.bucket.column);
            let bounds = conditions::restrict(Tree::new(time).node(), definition.bucket.input, range);
            let filters = filters.iter().map(|clause| clause.copy());
            let in_buckets = only_buckets.map(|(definition, buckets)| bucket_condition(definition, buckets));
            let query = query_of(view, bounds.into_iter().chain(filters).chain(in_buckets))?;
            shared::nest(scans.0, || run(query, result));
            Ok::<_, Error>(())
        };
        stale::computing(view, live, || {
            // The statement that computes a range has ended before its memory is freed.
            times.iter().try_for_each(|range| in_temporary_context(|| compute_range(range)))
        })?;
        // A scan leaves this check to whoever has chosen its version.
        pins.iter()
            .try_for_each(|(table, _)| Snapshot::of_statement(|snapshot| joint::refuse_unreadable(table, snapshot)))
    }
}

/// Returns the condition that a row of the source belongs to one of some buckets.
fn bucket_condition<'a>(definition: &'a Definition, buckets: &Ranges) -> Tree<'a> {
    let (bucket, ty) = (definition.bucket_expression(), definition.bucket.output);
    let build = bucket.builder();
    build.or(buckets.iter().map(|range| build.and(conditions::restrict(bucket, ty, range))))
}

/// Returns the rewritten query of a rollup, with additional conditions.
unsafe fn query_of<'a>(view: Oid, conditions: impl Iterator<Item = Tree<'a>>) -> Result<Tree<'a, Query>> {
    // SAFETY: the copy is private. The relation cache has set the role whose privileges apply to its relations.
    unsafe {
        let whole = catalog::with_relation(view, pg_sys::AccessShareLock, |it| Builder::current().view_query(it));
        let replaced = || format!("coldfront: rollup {} was replaced while it was read", catalog::qualified_name(view));
        let shape = Shape::of(whole).ok_or_else(|| Error::value(sqlstate::NOT_IN_PREREQUISITE_STATE, replaced()))?;
        let query = shape.live.expect_subquery().as_ptr();
        let tree = (*query).jointree;
        let all = conditions.map(Tree::as_ptr).chain(node::members(pg_sys::make_ands_implicit((*tree).quals.cast())));
        (*tree).quals = pg_sys::make_ands_explicit(node::list(all)).cast();
        pg_sys::AcquireRewriteLocks(query, true, false);
        Ok(List::<Query>::new(pg_sys::QueryRewrite(query)).at(0))
    }
}

unsafe fn run(query: Tree<Query>, result: &pg_sys::ReturnSetInfo) {
    let text = c"the query of a rollup".as_ptr();
    // SAFETY: the executor runs with the active snapshot and ends here. The boundary turns an ERROR into a panic.
    unsafe {
        let plan = pg_sys::pg_plan_query(query.as_ptr(), text, 0, null_mut());
        let receiver = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestTuplestore);
        let (memory, mismatch) = ((*result.econtext).ecxt_per_query_memory, c"the columns of a rollup have changed");
        SetTuplestoreDestReceiverParams(receiver, result.setResult, memory, false, result.setDesc, mismatch.as_ptr());
        let snapshot = pg_sys::GetActiveSnapshot();
        let description =
            pg_sys::CreateQueryDesc(plan, text, snapshot, null_mut(), receiver, null_mut(), null_mut(), 0);
        pg_sys::ExecutorStart(description, 0);
        pg_sys::ffi::pg_guard_ffi_boundary(|| compat::run_executor(description));
        pg_sys::ExecutorFinish(description);
        pg_sys::ExecutorEnd(description);
        pg_sys::FreeQueryDesc(description);
    }
}
