//! Reads the cold rows of a real table by running a query on its foreign table in a nested executor. Snapshots, tombstones
//! and the pushdown of conditions are therefore those of every other scan.

use pgrx::pg_sys;

use super::sort_keys::SortKey;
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

/// A sorted scan asks for its first rows, and for more of them each time that those are used up.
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
    const GROWTH: i64 = 16;
    /// The engine keeps a batch in memory. After one of this size, all rows are fetched and sorted on disk.
    pub const LARGEST_BATCH: i64 = 200_000;
}

/// The state of a sorted scan. Each batch begins with the first row again, because rows with equal keys have no fixed order.
struct Batches {
    /// The parameter of LIMIT.
    limit: *mut pg_sys::ParamExternData,
    fetched: i64,
    returned: RowSet,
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
    batches: Option<Batches>,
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
                batches: None,
            };
            let query = memory.run(|| scan.query(Builder::current(), lake, request));
            let values = memory.run(|| match sorting {
                Sorting::InBatches(order) => scan.sort(query, request, order),
                Sorting::ByTime => {
                    let time = lake.upper_bound.and_then(|cutoff| scan.output_of(cutoff.key));
                    (*query.as_ptr()).sortClause =
                        node::list(time.into_iter().chain([0]).map(|at| ascending(query, at)));
                    std::ptr::null_mut()
                }
            });
            scan.description = scan.in_scope(request.snapshot, || {
                let (text, parameters, none) = (c"".as_ptr(), request.parameters, std::ptr::null_mut());
                let plan =
                    || pg_sys::ffi::pg_guard_ffi_boundary(|| planner::call_next(query.as_ptr(), text, 0, parameters));
                let (plan, receiver) = (config::with_all_relation_kinds(plan), pg_sys::None_Receiver);
                let snapshot = pg_sys::GetActiveSnapshot();
                let description = pg_sys::CreateQueryDesc(plan, text, snapshot, none, receiver, values, none.cast(), 0);
                (*plan).jitFlags = 0;
                request.nested.clone().apply(|| pg_sys::standard_ExecutorStart(description, flags));
                description
            });
            scan
        })
    }

    unsafe fn query<'a>(&mut self, build: Builder<'a>, lake: &Lake, request: &Request<'a>) -> Tree<'a, pg_sys::Query> {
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
        let mut conditions: Vec<_> = request.conditions.iter().filter_map(translate).collect();
        self.is_exact = conditions.len() == request.conditions.len();
        conditions.extend(lake.upper_bound.and_then(|cutoff| {
            // A statement may be replacing the time column of a table that is tiered by rows.
            let key = column(cutoff.key);
            assert!(key.is_some() || lake.keeps_hot_rows, "a partition key cannot be dropped");
            // SAFETY: the time column has the type of the cutoff.
            Some(unsafe { cutoff.condition(key?.node(), true) }.node())
        }));
        conditions.extend(lake.is_hidden.then(|| build.boolean(false)));
        query.set_where_clause(Some(build.and(conditions)));
        query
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

    /// Adds ORDER BY and LIMIT to the query, and returns the parameters for its executor.
    unsafe fn sort(&mut self, query: Tree<pg_sys::Query>, request: &Request, order: Order) -> pg_sys::ParamListInfo {
        if order.first_batch == 0 {
            return std::ptr::null_mut();
        }
        // SAFETY: the query has an output for each of `attributes`, and the list has room for the limit.
        unsafe {
            // A column that the lake lacks has the same value in all rows.
            (*query.as_ptr()).sortClause = node::list(order.keys.iter().filter_map(|key| {
                let at = match key.expression() {
                    Some(expression) => self.add_output(query, request, expression),
                    None => self.output_of(key.attribute)?,
                };
                let output = query.target_list().at(at).as_ptr();
                (*output).ressortgroupref = at as pg_sys::Index;
                Some(compat::sort_clause(at as pg_sys::Index, key.operator.into(), key.nulls_first))
            }));
            // The planner replaces the other parameters with their values.
            let before = request.parameters.as_ref().map_or(0, |list| list.numParams);
            let (values, count) = (pg_sys::makeParamList(before + 1), node::make::<pg_sys::Param>());
            ((*count).paramid, (*count).paramtype, (*count).paramtypmod) = (before + 1, pg_sys::INT8OID, -1);
            ((*query.as_ptr()).limitCount, (*query.as_ptr()).limitOption) =
                (count.cast(), pg_sys::LimitOption::LIMIT_OPTION_COUNT);
            let all = (*values).params.as_mut_slice(before as usize + 1);
            all.fill(pg_sys::ParamExternData::default());
            let limit = &mut all[before as usize];
            (limit.value, limit.ptype) = (order.first_batch.into(), pg_sys::INT8OID);
            self.batches = Some(Batches { limit, fetched: 0, returned: RowSet::default() });
            values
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

    /// Like [`Self::fetch`], but continues with the next batch. A rescan reads the same state of the lake.
    fn fetch_new(&mut self) -> Option<(u64, Slot<'static>)> {
        loop {
            let found = self.fetch();
            let Some(Batches { limit, fetched, returned }) = &mut self.batches else { return found };
            // SAFETY: the parameter lives as long as the executor, which does not run while it is borrowed.
            let limit = unsafe { &mut **limit };
            let (size, is_last) = (limit.value.value() as i64, limit.isnull);
            *fetched += 1;
            match found {
                Some((id, _)) if returned.contains(id) => {}
                Some((id, _)) if !is_last => return found.inspect(|_| _ = returned.insert(id)),
                None if !is_last && std::mem::take(fetched) > size => {
                    limit.value = Order::LARGEST_BATCH.min(size * Order::GROWTH).into();
                    (limit.isnull, self.has_started) = (size >= Order::LARGEST_BATCH, false);
                    let plan = self.plan();
                    self.in_scope(plan.estate().snapshot(), || plan.rescan());
                }
                _ => return found,
            }
        }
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
        // SAFETY: `open` has started the executor, which is ended once. A SELECT leaves nothing for `ExecutorFinish`.
        unsafe {
            (*(*self.description).estate).es_finished = true;
            pg_sys::standard_ExecutorEnd(self.description);
            pg_sys::FreeQueryDesc(self.description);
            pg_sys::MemoryContextDelete(self.memory.as_ptr());
        }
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
