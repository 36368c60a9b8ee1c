//! Reads the cold rows of a real table by running a query on its foreign table in a nested executor. Snapshots, tombstones
//! and the pushdown of conditions are therefore those of every other scan.

use std::ffi::c_void;

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::sort_keys::SortKey;
use crate::{
    catalog::table_changes,
    deparse::table_rows,
    engine::{row_set::RowSet, rowid},
    error::Result,
    fdw::{self, Nested},
    pg::{catalog, compat, config, memory, node, planner, xact},
    table::{access::old_rows, lake::Lake},
};

/// What a scan reads, and why.
pub struct Request<'a> {
    /// The row type of the slots that the scan fills. During ALTER TABLE it can differ from the table's.
    pub descriptor: pg_sys::TupleDesc,
    /// Whether an attribute is needed. The others are NULL.
    pub needs: &'a dyn Fn(i16) -> bool,
    /// Conditions on the table's attributes. The scan may ignore any of them.
    pub conditions: &'a [*mut pg_sys::Node],
    pub parameters: pg_sys::ParamListInfo,
    pub snapshot: pg_sys::Snapshot,
    /// The snapshot may be newer than the transaction's.
    pub ignores_isolation: bool,
    pub nested: Nested,
}

/// Runs `f` with the snapshot of a request.
///
/// # Safety
/// The snapshot is registered.
pub unsafe fn in_scope<T>(snapshot: pg_sys::Snapshot, ignores_isolation: bool, f: impl FnOnce() -> T) -> T {
    // SAFETY: the snapshot is registered.
    let run = || unsafe { xact::with_active(snapshot, f) };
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
    context: pg_sys::MemoryContext,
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
    batches: Option<Batches>,
}

impl ColdScan {
    /// # Safety
    /// The request's nodes are valid, and its snapshot is an MVCC snapshot. `parent` outlives the scan.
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
    /// As for [`Self::open`]. `output` is the argument of an EXPLAIN callback.
    pub unsafe fn explain(lake: &Lake, request: &Request, order: Order, output: *mut pg_sys::ExplainState) {
        // SAFETY: the executor has started, and the tag is checked before the cast.
        unsafe {
            let scan = Self::start(
                lake,
                request,
                Sorting::InBatches(order),
                pg_sys::CurrentMemoryContext,
                pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32,
            );
            let mut nodes =
                std::iter::successors((*scan.description).planstate.as_mut(), |node| node.lefttree.as_mut());
            if let Some(foreign) =
                nodes.find_map(|found| node::cast::<pg_sys::ForeignScanState>(std::ptr::from_mut(found)))
            {
                fdw::explain_engine_work(foreign, output);
            }
            scan.close();
        }
    }

    unsafe fn start(
        lake: &Lake,
        request: &Request,
        sorting: Sorting,
        parent: pg_sys::MemoryContext,
        flags: i32,
    ) -> Self {
        // SAFETY: the query is new and lives in the scan's context. The boundary turns an ERROR into an unwinding panic.
        unsafe {
            let context = memory::child_of(parent, c"coldfront cold scan");
            let count = (*request.descriptor).natts as usize;
            let mut scan = Self {
                table: lake.table,
                context,
                description: std::ptr::null_mut(),
                attributes: Vec::new(),
                values: vec![pg_sys::Datum::null(); count],
                nulls: vec![true; count],
                ignores_isolation: request.ignores_isolation,
                has_started: false,
                is_exact: false,
                is_complete: (1..=count as i16).all(request.needs),
                batches: None,
            };
            let query = PgMemoryContexts::For(context).switch_to(|_| scan.query(lake, request));
            let values = PgMemoryContexts::For(context).switch_to(|_| match sorting {
                Sorting::InBatches(order) => scan.sort(query, request, order),
                Sorting::ByTime => {
                    let time = lake.upper_bound.and_then(|cutoff| scan.output_of(cutoff.key));
                    (*query).sortClause = node::list(time.into_iter().chain([0]).map(|at| ascending(query, at)));
                    std::ptr::null_mut()
                }
            });
            scan.description = scan.in_scope(request.snapshot, || {
                let (text, parameters, none) = (c"".as_ptr(), request.parameters, std::ptr::null_mut());
                let plan = || pg_sys::ffi::pg_guard_ffi_boundary(|| planner::call_next(query, text, 0, parameters));
                let (plan, receiver) = (config::with_all_relation_kinds(plan), pg_sys::None_Receiver);
                let snapshot = pg_sys::GetActiveSnapshot();
                let description = pg_sys::CreateQueryDesc(plan, text, snapshot, none, receiver, values, none.cast(), 0);
                (*plan).jitFlags = 0;
                request.nested.clone().apply(|| pg_sys::standard_ExecutorStart(description, flags));
                description
            });
            scan
        }
    }

    unsafe fn query(&mut self, lake: &Lake, request: &Request) -> *mut pg_sys::Query {
        let (query, changes) = (table_rows::empty_query(lake.foreign_table), table_changes::of(lake.table));
        // SAFETY: the descriptor is valid, and the conditions are copied before they are changed.
        unsafe {
            let column = |number: i16| {
                assert!(number > 0, "conditions on system columns and whole rows stay in PostgreSQL");
                let attribute = &*compat::attribute(request.descriptor, i32::from(number) - 1);
                let name =
                    table_changes::name_in_lake(&changes, number, catalog::text(attribute.attname.data.as_ptr()));
                table_rows::column(lake.foreign_table, &name.filter(|_| !attribute.attisdropped)?)
            };
            let row_id = pg_sys::SelfItemPointerAttributeNumber as i16;
            table_rows::select(query, pg_sys::makeVar(1, row_id, pg_sys::TIDOID, -1, pg_sys::InvalidOid, 0).cast(), "");
            for number in (1..=(*request.descriptor).natts as i16).filter(|number| (request.needs)(*number)) {
                let at = number as usize - 1;
                match column(number) {
                    Some(var) => {
                        table_rows::select(query, widened(var, compat::attribute(request.descriptor, at as i32)), "");
                        self.attributes.push(at);
                    }
                    None => {
                        self.values[at] =
                            pg_sys::getmissingattr(request.descriptor, number.into(), &raw mut self.nulls[at])
                    }
                }
            }
            let translate = |condition: &*mut pg_sys::Node| {
                let copy = node::copy(*condition);
                let lacks_column = node::walk(copy, &mut |found, _| {
                    let Some(var) = node::cast::<pg_sys::Var>(found) else { return node::Step::Into };
                    column((*var).varattno).filter(|cold| (**cold).vartype == (*var).vartype).map_or(
                        node::Step::Found,
                        |cold| {
                            *var = *cold;
                            node::Step::Past
                        },
                    )
                });
                // The engine takes no keyset with values that could fail. The query runs only now, so they are constant.
                let fold = || pg_sys::estimate_expression_value(node::planner_state(request.parameters), copy);
                (!lacks_column).then(|| if (*copy).type_ == Tag::T_RowCompareExpr { fold() } else { copy })
            };
            let mut conditions: Vec<_> = request.conditions.iter().filter_map(translate).collect();
            self.is_exact = conditions.len() == request.conditions.len();
            conditions.extend(lake.upper_bound.and_then(|cutoff| {
                // A statement may be replacing the time column of a table that is tiered by rows.
                let key = column(cutoff.key);
                assert!(key.is_some() || lake.keeps_hot_rows, "a partition key cannot be dropped");
                Some(cutoff.condition(key?.cast(), true).cast())
            }));
            conditions.extend(lake.is_hidden.then(|| pg_sys::makeBoolConst(false, false)));
            let conditions = node::list(conditions);
            (*(*query).jointree).quals = pg_sys::make_ands_explicit(conditions).cast();
        }
        query
    }

    fn output_of(&self, attribute: i16) -> Option<usize> {
        Some(1 + self.attributes.iter().position(|at| *at == attribute as usize - 1)?)
    }

    /// Makes the query compute an expression of the table's attributes, and returns its position.
    unsafe fn add_output(&self, query: *mut pg_sys::Query, request: &Request, expression: *mut pg_sys::Node) -> usize {
        #[pg_guard]
        unsafe extern "C-unwind" fn translate(found: *mut pg_sys::Node, columns: *mut c_void) -> *mut pg_sys::Node {
            // SAFETY: the list has an expression for each attribute, and no reference is to a whole row.
            unsafe {
                match node::cast::<pg_sys::Var>(found) {
                    Some(var) => node::copy(node::members(columns.cast())[(*var).varattno as usize - 1]),
                    None => pg_sys::expression_tree_mutator_impl(found, Some(translate), columns),
                }
            }
        }
        // SAFETY: the query has an output for each of `attributes`, and the other values have the types of their columns.
        unsafe {
            let outputs = node::members::<pg_sys::TargetEntry>((*query).targetList);
            let column = |at: usize| match self.output_of(at as i16 + 1) {
                Some(output) => (*outputs[output]).expr,
                None => {
                    let (it, value, is_null) =
                        (&*compat::attribute(request.descriptor, at as i32), self.values[at], self.nulls[at]);
                    pg_sys::makeConst(
                        it.atttypid,
                        it.atttypmod,
                        it.attcollation,
                        it.attlen.into(),
                        value,
                        is_null,
                        it.attbyval,
                    )
                    .cast()
                }
            };
            table_rows::select(
                query,
                translate(expression, node::list((0..self.values.len()).map(column)).cast()).cast(),
                "",
            );
            outputs.len()
        }
    }

    /// Adds ORDER BY and LIMIT to the query, and returns the parameters for its executor.
    unsafe fn sort(&mut self, query: *mut pg_sys::Query, request: &Request, order: Order) -> pg_sys::ParamListInfo {
        if order.first_batch == 0 {
            return std::ptr::null_mut();
        }
        // SAFETY: the query has an output for each of `attributes`, and the list has room for the limit.
        unsafe {
            // A column that the lake lacks has the same value in all rows.
            (*query).sortClause = node::list(order.keys.iter().filter_map(|key| {
                let at = match key.expression() {
                    Some(expression) => self.add_output(query, request, expression),
                    None => self.output_of(key.attribute)?,
                };
                let output = node::members::<pg_sys::TargetEntry>((*query).targetList)[at];
                (*output).ressortgroupref = at as pg_sys::Index;
                Some(compat::sort_clause(at as pg_sys::Index, key.operator.into(), key.nulls_first))
            }));
            // The planner replaces the other parameters with their values.
            let before = request.parameters.as_ref().map_or(0, |list| list.numParams);
            let (values, count) = (pg_sys::makeParamList(before + 1), node::make::<pg_sys::Param>());
            ((*count).paramid, (*count).paramtype, (*count).paramtypmod) = (before + 1, pg_sys::INT8OID, -1);
            ((*query).limitCount, (*query).limitOption) = (count.cast(), pg_sys::LimitOption::LIMIT_OPTION_COUNT);
            let all = (*values).params.as_mut_slice(before as usize + 1);
            all.fill(pg_sys::ParamExternData::default());
            let limit = &mut all[before as usize];
            (limit.value, limit.ptype) = (order.first_batch.into(), pg_sys::INT8OID);
            self.batches = Some(Batches { limit, fetched: 0, returned: RowSet::default() });
            values
        }
    }

    unsafe fn in_scope<T>(&self, snapshot: pg_sys::Snapshot, f: impl FnOnce() -> T) -> T {
        // SAFETY: the context lives until `close`, and the snapshot is registered.
        unsafe { PgMemoryContexts::For(self.context).switch_to(|_| in_scope(snapshot, self.ignores_isolation, f)) }
    }

    unsafe fn fetch(&mut self) -> Option<(u64, *mut pg_sys::TupleTableSlot)> {
        // SAFETY: the executor has started, and its rows begin with the row ID.
        unsafe {
            let (plan, estate) = ((*self.description).planstate, (*self.description).estate);
            let fetch = || {
                let next = (*plan).ExecProcNode.expect("an initialized node has a function");
                PgMemoryContexts::For((*estate).es_query_cxt)
                    .switch_to(|_| pg_sys::ffi::pg_guard_ffi_boundary(|| next(plan)))
            };
            // The first fetch chooses the state of the lake.
            let row = match std::mem::replace(&mut self.has_started, true) {
                true => fetch(),
                false => self.in_scope((*self.description).snapshot, fetch),
            };
            if row.is_null() || u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
                return None;
            }
            pg_sys::slot_getallattrs(row);
            Some((rowid::from_item_pointer((*(*row).tts_values).cast_mut_ptr()), row))
        }
    }

    /// Like [`Self::fetch`], but continues with the next batch. A rescan reads the same state of the lake.
    unsafe fn fetch_new(&mut self) -> Option<(u64, *mut pg_sys::TupleTableSlot)> {
        // SAFETY: the executor has started, and its parameter lives as long as it does.
        unsafe {
            loop {
                let found = self.fetch();
                let Some(Batches { limit, fetched, returned }) = &mut self.batches else { return found };
                let (size, is_last) = ((**limit).value.value() as i64, (**limit).isnull);
                *fetched += 1;
                match found {
                    Some((id, _)) if returned.contains(id) => {}
                    Some((id, _)) if !is_last => return found.inspect(|_| _ = returned.insert(id)),
                    None if !is_last && std::mem::take(fetched) > size => {
                        (**limit).value = Order::LARGEST_BATCH.min(size * Order::GROWTH).into();
                        ((**limit).isnull, self.has_started) = (size >= Order::LARGEST_BATCH, false);
                        let description = &*self.description;
                        self.in_scope(description.snapshot, || pg_sys::ExecReScan(description.planstate));
                    }
                    _ => return found,
                }
            }
        }
    }

    /// Stores the next row in a slot, and returns its ID.
    ///
    /// # Safety
    /// The slot has the row type of the request.
    pub unsafe fn next(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<Option<u64>> {
        // SAFETY: the rows of the executor have the row ID and then one value for each of `attributes`.
        unsafe {
            let Some((id, row)) = self.fetch_new() else {
                pg_sys::ExecClearTuple(slot);
                return Ok(None);
            };
            for (at, output) in self.attributes.iter().zip(1..) {
                (self.values[*at], self.nulls[*at]) = (*(*row).tts_values.add(output), *(*row).tts_isnull.add(output));
            }
            let (descriptor, values, nulls) =
                ((*slot).tts_tupleDescriptor, self.values.as_mut_ptr(), self.nulls.as_mut_ptr());
            old_rows::store(self.table, id, slot, self.is_complete, || {
                pg_sys::heap_form_tuple(descriptor, values, nulls)
            });
            Ok(Some(id))
        }
    }

    /// Returns the rows of the files in which all rows satisfy the conditions. The request must need no attribute.
    pub fn whole_files(self) -> Result<RowSet> {
        // SAFETY: the executor has started.
        let rows = unsafe {
            let find = || fdw::find_whole_files((*self.description).planstate);
            if self.is_exact { self.in_scope((*self.description).snapshot, find)? } else { RowSet::default() }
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
            pg_sys::MemoryContextDelete(self.context);
        }
    }
}

/// Returns the clause that sorts a query by one of its outputs.
unsafe fn ascending(query: *mut pg_sys::Query, at: usize) -> *mut pg_sys::SortGroupClause {
    // SAFETY: the query has the output, whose type has a default order.
    unsafe {
        let output = &mut *node::members::<pg_sys::TargetEntry>((*query).targetList)[at];
        let ty = &*pg_sys::lookup_type_cache(pg_sys::exprType(output.expr.cast()), pg_sys::TYPECACHE_LT_OPR as i32);
        output.ressortgroupref = at as pg_sys::Index + 1;
        compat::sort_clause(output.ressortgroupref, ty.lt_opr, false)
    }
}

/// Converts a column of the foreign table to the type that a running ALTER TABLE has given it.
unsafe fn widened(column: *mut pg_sys::Var, attribute: pg_sys::Form_pg_attribute) -> *mut pg_sys::Expr {
    use pg_sys::{CoercionContext::COERCION_ASSIGNMENT, CoercionForm::COERCE_IMPLICIT_CAST};
    // SAFETY: both arguments are valid, and a cast without unknown literals needs no parser state.
    unsafe {
        let (from, to, state) = ((*column).vartype, (*attribute).atttypid, std::ptr::null_mut());
        let cast = pg_sys::coerce_to_target_type(
            state,
            column.cast(),
            from,
            to,
            -1,
            COERCION_ASSIGNMENT,
            COERCE_IMPLICIT_CAST,
            -1,
        );
        if from == to {
            column.cast()
        } else {
            cast.as_mut().map(std::ptr::from_mut).expect("a widening is a cast").cast()
        }
    }
}
