//! Reads the cold rows of a real table by running a query on its foreign table in a nested executor. Snapshots, tombstones
//! and the pushdown of conditions are therefore those of every other scan.

use pgrx::pg_sys;

use super::{
    sort_keys::SortKey,
    sorted_batches::{self, Batches, Conditions},
};
use crate::{
    catalog::table_changes,
    deparse::table_rows,
    engine::{row_set::RowSet, rowid},
    error::Result,
    fdw::{self, Nested},
    pg::{
        catalog, compat, config, executor,
        gate::Unprivileged,
        handles::{Descriptor, Slot, Snapshot},
        memory::Memory,
        node, planner,
        tree::{Builder, Tree, Walk},
        types, xact,
    },
    scan::{explain::Explain, stream::ScanStats},
    table::{access::old_rows, lake::Lake},
};

/// What a scan reads, and why.
pub struct Request<'a> {
    /// The row type of the slots that the scan fills. During ALTER TABLE it can differ from the table's.
    pub descriptor: Descriptor<'a>,
    /// Whether an attribute is needed. The others are NULL.
    pub needs: &'a dyn Fn(i16) -> bool,
    /// Conditions on the table's attributes. The scan may ignore any of them.
    pub conditions: &'a [Tree<'a>],
    pub parameters: pg_sys::ParamListInfo,
    pub snapshot: Snapshot<'a>,
    /// The snapshot may be newer than the transaction's.
    pub ignores_isolation: bool,
    pub nested: Nested,
}

/// Runs `f` with the snapshot of a request.
pub fn in_scope<T>(snapshot: Snapshot<'_>, ignores_isolation: bool, f: impl FnOnce() -> T) -> T {
    let run = || xact::with_active(snapshot, f);
    if ignores_isolation { xact::ignoring_isolation(run) } else { run() }
}

/// The order of a scan that asks for its rows in [batches](sorted_batches).
#[derive(Clone, Copy, Default)]
pub struct Order<'a> {
    pub keys: &'a [SortKey],
    /// Zero stands for all rows, in any order.
    pub first_batch: i64,
}

enum Sorting<'a> {
    InBatches(Order<'a>),
    /// By the time column of a tiered table, and then in the order in which the rows are stored.
    ByTime,
}

impl Order<'_> {
    pub const LARGEST_BATCH: i64 = sorted_batches::LARGEST_BATCH;
}

/// What a sorted scan needs to start its next query.
struct Continuation {
    batches: Batches,
    parameters: pg_sys::ParamListInfo,
    nested: Nested,
}

/// After an error, PostgreSQL releases what an open scan holds.
pub struct ColdScan {
    table: pg_sys::Oid,
    memory: Memory<'static>,
    description: *mut pg_sys::QueryDesc,
    /// The zero-based attribute that each output after the row ID fills.
    attributes: Vec<usize>,
    values: Vec<pg_sys::Datum>,
    nulls: Vec<bool>,
    ignores_isolation: bool,
    has_started: bool,
    /// The query has every condition of the request.
    is_exact: bool,
    /// The request needs every attribute.
    is_complete: bool,
    /// As in [`Nested`].
    needs_only_values: bool,
    /// Otherwise the first output is NULL, and the engine sends neither the file nor the position of each row.
    has_ids: bool,
    continuation: Option<Continuation>,
}

impl ColdScan {
    /// # Safety
    /// The request's parameters are null or valid, and its snapshot is an MVCC snapshot. The scan only fills slots of the
    /// request's row type, and `parent` outlives it.
    pub unsafe fn open(lake: &Lake, request: &Request, parent: pg_sys::MemoryContext) -> Self {
        // SAFETY: the arguments are passed on unchanged.
        unsafe { Self::sorted(lake, request, Order::default(), parent) }
    }

    /// # Safety
    /// As for [`Self::open`]. The request needs the attributes of the keys.
    pub unsafe fn sorted(lake: &Lake, request: &Request, order: Order, parent: pg_sys::MemoryContext) -> Self {
        // SAFETY: the arguments are passed on unchanged.
        unsafe { Self::start(lake, request, Sorting::InBatches(order), parent, 0) }
    }

    /// Returns the rows of a tiered table from the oldest to the newest. PostgreSQL sorts them, in temporary files if need be.
    ///
    /// # Safety
    /// As for [`Self::open`]. The request needs the time column.
    pub unsafe fn by_time(lake: &Lake, request: &Request, parent: pg_sys::MemoryContext) -> Self {
        // SAFETY: the arguments are passed on unchanged.
        unsafe { Self::start(lake, request, Sorting::ByTime, parent, 0) }
    }

    /// Adds the engine's statement to the output of EXPLAIN.
    ///
    /// # Safety
    /// As for [`Self::open`].
    pub unsafe fn explain(lake: &Lake, request: &Request, order: Order, output: &Explain) {
        let (sorting, flags) = (Sorting::InBatches(order), pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32);
        // SAFETY: the scan is closed before this function returns.
        let scan = unsafe { Self::start(lake, request, sorting, pg_sys::CurrentMemoryContext, flags) };
        if let Some(foreign) = scan.foreign_scan() {
            fdw::explain_engine_work(foreign, output);
        }
        scan.close();
    }

    unsafe fn start(
        lake: &Lake,
        request: &Request,
        sorting: Sorting,
        parent: pg_sys::MemoryContext,
        flags: i32,
    ) -> Self {
        // SAFETY: the query is new and lives in the scan's context. The boundary turns an ERROR into an unwinding panic.
        Unprivileged::enter(catalog::owner(lake.table), |_| unsafe {
            let memory = Memory::new(parent).child(c"coldfront cold scan");
            let count = request.descriptor.count();
            let mut scan = Self {
                table: lake.table,
                memory,
                description: std::ptr::null_mut(),
                attributes: Vec::new(),
                values: vec![pg_sys::Datum::null(); count],
                nulls: vec![true; count],
                ignores_isolation: request.ignores_isolation,
                has_started: false,
                is_exact: false,
                is_complete: (1..=count as i16).all(request.needs),
                needs_only_values: request.nested.needs_only_values,
                has_ids: !request.nested.needs_only_values
                    || request.nested.may_stop_early
                    || !matches!(sorting, Sorting::InBatches(Order { first_batch: 0, .. })),
                continuation: None,
            };
            let query = memory.run(|| {
                let (query, conditions) = scan.query(Builder::current(), lake, request);
                match sorting {
                    Sorting::InBatches(Order { first_batch: 0, .. }) => query.as_ptr(),
                    Sorting::InBatches(Order { keys, first_batch }) => {
                        scan.sort(query, request, keys);
                        // Without keys, the caller counts on the conditions. A writer remembers each row that it gets.
                        let may_widen = !keys.is_empty() && !request.nested.is_for_write;
                        let batches = Batches::new((query, conditions), request.parameters, first_batch, may_widen);
                        let (parameters, nested) = (pg_sys::copyParamList(request.parameters), request.nested.clone());
                        scan.continuation.insert(Continuation { batches, parameters, nested }).batches.query()
                    }
                    Sorting::ByTime => {
                        let time = lake.upper_bound.and_then(|cutoff| scan.output_of(cutoff.key));
                        (*query.as_ptr()).sortClause =
                            node::list(time.into_iter().chain([0]).map(|at| ascending(query, at)));
                        query.as_ptr()
                    }
                }
            });
            let nested = request.nested.clone();
            scan.description =
                scan.in_scope(request.snapshot, || start_executor(query, request.parameters, nested, flags));
            scan
        })
    }

    unsafe fn query<'a>(
        &mut self,
        build: Builder<'a>,
        lake: &Lake,
        request: &Request<'a>,
    ) -> (Tree<'a, pg_sys::Query>, Conditions<'a>) {
        let (query, changes) = (table_rows::empty_query(build, lake.foreign_table), table_changes::of(lake.table));
        let column = |number: i16| {
            assert!(number > 0, "conditions on system columns and whole rows stay in PostgreSQL");
            let attribute = request.descriptor.column(number);
            let name = table_changes::name_in_lake(&changes, number, catalog::name(&attribute.attname));
            table_rows::column(build, lake.foreign_table, &name.filter(|_| !attribute.attisdropped)?)
        };
        let row_id = pg_sys::SelfItemPointerAttributeNumber as i16;
        let id = match self.has_ids {
            true => build.var(1, row_id, (pg_sys::TIDOID, -1, pg_sys::InvalidOid)).node(),
            false => build.null(pg_sys::TIDOID, -1, pg_sys::InvalidOid),
        };
        table_rows::select(query, id, "");
        for number in (1..=request.descriptor.count() as i16).filter(|number| (request.needs)(*number)) {
            let at = number as usize - 1;
            if let Some(var) = column(number) {
                table_rows::select(query, widened(var, request.descriptor.attribute(at).atttypid), "");
                self.attributes.push(at);
            } else {
                let (descriptor, is_null) = (request.descriptor.as_ptr(), &raw mut self.nulls[at]);
                // SAFETY: the descriptor has the attribute.
                self.values[at] = unsafe { pg_sys::getmissingattr(descriptor, number.into(), is_null) };
            }
        }
        let translate = |condition: &Tree<'a>| {
            let copy = with_columns(*condition, column)?;
            // SAFETY: the scan was opened with valid parameters.
            let planner = || unsafe { Tree::new(node::planner_state(request.parameters)) };
            // The engine takes no keyset with values that could fail. The query runs only now, so they are constant.
            Some(if copy.is::<pg_sys::RowCompareExpr>() { copy.estimated(planner()) } else { copy })
        };
        let optional: Vec<_> = request.conditions.iter().filter_map(translate).collect();
        self.is_exact = optional.len() == request.conditions.len();
        let mut required = Vec::from_iter(lake.upper_bound.and_then(|cutoff| {
            // A statement may be replacing the time column of a table that is tiered by rows.
            let key = column(cutoff.key);
            assert!(key.is_some() || lake.keeps_hot_rows, "a partition key cannot be dropped");
            // SAFETY: the time column has the type of the cutoff.
            Some(unsafe { cutoff.condition(key?.node(), true) }.node())
        }));
        required.extend(lake.is_hidden.then(|| build.boolean(false)));
        query.set_where_clause(Some(build.and(optional.iter().chain(&required).copied())));
        (query, Conditions { required, optional })
    }

    fn output_of(&self, attribute: i16) -> Option<usize> {
        Some(1 + self.attributes.iter().position(|at| *at == attribute as usize - 1)?)
    }

    /// Makes the query compute an expression of the table's attributes, and returns its position.
    fn add_output(&self, query: Tree<pg_sys::Query>, request: &Request, expression: Tree) -> usize {
        let position = query.target_list().len();
        table_rows::select(query, self.with_outputs(query, request, expression), "");
        position
    }

    /// Returns a copy of an expression in which each attribute is replaced with the value that the scan returns for it.
    fn with_outputs<'a>(&self, query: Tree<'a, pg_sys::Query>, request: &Request, expression: Tree<'a>) -> Tree<'a> {
        let Some(number) = expression.downcast::<pg_sys::Var>().map(|var| var.varattno()) else {
            // SAFETY: each value has the type of its attribute.
            return unsafe { expression.map_children(|child| self.with_outputs(query, request, child)) };
        };
        if let Some(output) = self.output_of(number) {
            return query.target_list().at(output).expr().copy();
        }
        query.builder().missing_value(request.descriptor, number)
    }

    /// Adds ORDER BY to the query.
    unsafe fn sort(&self, query: Tree<pg_sys::Query>, request: &Request, keys: &[SortKey]) {
        // SAFETY: the query has an output for each of `attributes`.
        unsafe {
            // A column that the lake lacks has the same value in all rows.
            (*query.as_ptr()).sortClause = node::list(keys.iter().filter_map(|key| {
                let at = match key.expression() {
                    Some(expression) => self.add_output(query, request, expression),
                    None => self.output_of(key.attribute)?,
                };
                let output = query.target_list().at(at).as_ptr();
                (*output).ressortgroupref = at as pg_sys::Index;
                Some(compat::sort_clause(at as pg_sys::Index, key.operator.into(), key.nulls_first))
            }));
        }
    }

    fn in_scope<T>(&self, snapshot: Snapshot<'_>, f: impl FnOnce() -> T) -> T {
        self.memory.run(|| in_scope(snapshot, self.ignores_isolation, f))
    }

    /// Returns the top node of the executor, which lives until [`Self::close`].
    fn plan(&self) -> Tree<'static, pg_sys::PlanState> {
        // SAFETY: the executor has started, and the handle does not leave this module's methods.
        unsafe { Tree::new((*self.description).planstate) }
    }

    fn foreign_scan(&self) -> Option<Tree<'static, pg_sys::ForeignScanState>> {
        std::iter::successors(Some(self.plan()), |node| node.lefttree()).find_map(Tree::downcast)
    }

    /// Returns the counters that the scan would add to [`Nested::work`] if it were closed now.
    pub fn stats(&self) -> ScanStats {
        // SAFETY: the executor runs only while the scan is borrowed mutably.
        self.foreign_scan().and_then(|node| unsafe { fdw::current_stats(node.plan_state()) }).unwrap_or_default()
    }

    fn fetch(&mut self) -> Option<(u64, Slot<'static>)> {
        let plan = self.plan();
        // SAFETY: the boundary turns an ERROR into an unwinding panic.
        let next = || unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| executor::next_row(plan)) };
        let fetch = || plan.estate().memory().run(next);
        // The first fetch chooses the state of the lake.
        let row = match std::mem::replace(&mut self.has_started, true) {
            true => fetch()?,
            false => self.in_scope(plan.estate().snapshot(), fetch)?,
        };
        row.deform_all();
        if !self.has_ids {
            return Some((0, row));
        }
        let tid = row.value(0).expect("a row has an ID");
        // SAFETY: the first output of the query is a TID.
        Some((rowid::from_item_pointer(unsafe { *tid.cast_mut_ptr() }), row))
    }

    /// Like [`Self::fetch`], but continues with the next batch.
    fn fetch_new(&mut self) -> Option<(u64, Slot<'static>)> {
        loop {
            let found = self.fetch();
            let Some(Continuation { batches, .. }) = &mut self.continuation else { return found };
            match found {
                Some((id, _)) if batches.is_new(id) => return found,
                Some(_) => {}
                None => self.start_next_batch()?,
            }
        }
    }

    /// Replaces the executor with one that reads the same state of the lake. Returns `None` if there are no more rows.
    fn start_next_batch(&mut self) -> Option<()> {
        let expected_rows = self.foreign_scan().map_or(0.0, |scan| scan.plan_state().plan().plan_rows());
        self.continuation.as_mut()?.batches.advance(expected_rows).then_some(())?;
        let (Continuation { batches, parameters, nested }, estate) =
            (self.continuation.as_ref()?, self.plan().estate());
        let nested = Nested { group: Some(estate.as_ptr() as usize), ..nested.clone() };
        // SAFETY: the query is a new copy, and the parameters lie in the scan's memory.
        let start = || unsafe { start_executor(batches.query(), *parameters, nested, 0) };
        let next = Unprivileged::enter(catalog::owner(self.table), |_| self.in_scope(estate.snapshot(), start));
        // SAFETY: the former executor has no more rows, and is not used again.
        unsafe { end_executor(std::mem::replace(&mut self.description, next)) };
        self.has_started = false;
        Some(())
    }

    /// Stores the next row in a slot, and returns its ID. That means nothing if the request needs only values.
    pub fn next(&mut self, slot: Slot<'_>) -> Result<Option<u64>> {
        let Some((id, row)) = self.fetch_new() else {
            slot.clear();
            return Ok(None);
        };
        for (at, output) in self.attributes.iter().zip(1..) {
            let value = row.value(output);
            (self.values[*at], self.nulls[*at]) = (value.unwrap_or(pg_sys::Datum::null()), value.is_none());
        }
        if self.needs_only_values {
            // SAFETY: the slot has the row type of the request, and the values last until the next fetch.
            unsafe { slot.store_values(&self.values, &self.nulls) };
            slot.set_table(self.table);
            return Ok(Some(id));
        }
        let (descriptor, values, nulls) =
            (slot.descriptor().as_ptr(), self.values.as_mut_ptr(), self.nulls.as_mut_ptr());
        // SAFETY: the slot has the row type of the request, and so do the values.
        unsafe {
            old_rows::store(self.table, id, slot, self.is_complete, || {
                pg_sys::heap_form_tuple(descriptor, values, nulls)
            })
        };
        Ok(Some(id))
    }

    /// Returns the IDs of all rows, if PostgreSQL has to filter them and at most `most` pass. The request must need IDs.
    pub fn few_filtered_rows(mut self, most: usize) -> Option<Vec<u64>> {
        let is_filtered = self.foreign_scan().is_some_and(|scan| scan.plan_state().has_conditions());
        let ids = is_filtered.then(|| Vec::from_iter(std::iter::from_fn(|| Some(self.fetch()?.0)).take(most + 1)));
        self.close();
        ids.filter(|ids| ids.len() <= most)
    }

    /// Returns the rows of the files in which all rows satisfy the conditions. The request must need no attribute.
    pub fn whole_files(self) -> Result<RowSet> {
        let plan = self.plan();
        // SAFETY: the node is not running, and the closure is called with the snapshot of its executor.
        let find = || unsafe { fdw::find_whole_files(plan) };
        let rows = match self.is_exact {
            true => self.in_scope(plan.estate().snapshot(), find)?,
            false => RowSet::default(),
        };
        self.close();
        Ok(rows)
    }

    pub fn close(self) {
        // SAFETY: the executor has started, and is ended once.
        unsafe {
            end_executor(self.description);
            pg_sys::MemoryContextDelete(self.memory.as_ptr());
        }
    }
}

/// Plans a query on a foreign table, and starts its executor with the active snapshot.
///
/// # Safety
/// The planner may change the query. The parameters are null or valid, and are marked as constant if the plan will run.
unsafe fn start_executor(
    query: *mut pg_sys::Query,
    parameters: pg_sys::ParamListInfo,
    nested: Nested,
    flags: i32,
) -> *mut pg_sys::QueryDesc {
    // SAFETY: the plan has the values of the parameters. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        let (text, none) = (c"".as_ptr(), std::ptr::null_mut());
        let plan = || pg_sys::ffi::pg_guard_ffi_boundary(|| planner::call_next(query, text, 0, parameters));
        let (plan, receiver) = (config::with_all_relation_kinds(plan), pg_sys::None_Receiver);
        let snapshot = pg_sys::GetActiveSnapshot();
        let description = pg_sys::CreateQueryDesc(plan, text, snapshot, none, receiver, none.cast(), none.cast(), 0);
        (*plan).jitFlags = 0;
        nested.apply(|| pg_sys::standard_ExecutorStart(description, flags));
        description
    }
}

/// # Safety
/// The executor comes from [`start_executor`], and is not used again.
unsafe fn end_executor(description: *mut pg_sys::QueryDesc) {
    // SAFETY: a SELECT leaves nothing for `ExecutorFinish`.
    unsafe {
        (*(*description).estate).es_finished = true;
        pg_sys::standard_ExecutorEnd(description);
        pg_sys::FreeQueryDesc(description);
    }
}

/// Returns the clause that sorts a query by one of its outputs.
fn ascending(query: Tree<pg_sys::Query>, at: usize) -> *mut pg_sys::SortGroupClause {
    let (output, reference) = (query.target_list().at(at), at as pg_sys::Index + 1);
    // SAFETY: no other clause refers to the output.
    unsafe { (*output.as_ptr()).ressortgroupref = reference };
    compat::sort_clause(reference, types::sort_operators(output.expr().type_oid()).0, false)
}

/// Returns a copy of a condition that reads other columns, or `None` if one of them is missing or has another type.
fn with_columns<'a>(condition: Tree<'a>, column: impl Fn(i16) -> Option<Tree<'a, pg_sys::Var>>) -> Option<Tree<'a>> {
    let copy = condition.copy();
    for var in copy.own_nodes::<pg_sys::Var>() {
        let cold = column(var.varattno()).filter(|cold| cold.vartype() == var.vartype())?;
        // SAFETY: the node belongs to the copy, and keeps its type.
        unsafe { *var.as_ptr() = *cold.as_ptr() };
    }
    Some(copy)
}

/// Converts a column of the foreign table to the type that a running ALTER TABLE has given it.
fn widened(column: Tree<'_, pg_sys::Var>, to: pg_sys::Oid) -> Tree<'_> {
    let (context, form) = (pg_sys::CoercionContext::COERCION_ASSIGNMENT, pg_sys::CoercionForm::COERCE_IMPLICIT_CAST);
    let (value, from, parser) = (column.node(), column.vartype(), std::ptr::null_mut());
    if from == to {
        return value;
    }
    // SAFETY: a cast without unknown literals needs no parser state.
    unsafe { Tree::optional(pg_sys::coerce_to_target_type(parser, value.as_ptr(), from, to, -1, context, form, -1)) }
        .expect("a widening is a cast")
}
