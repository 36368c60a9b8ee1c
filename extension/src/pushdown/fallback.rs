//! Runs a pushed-down query in PostgreSQL after it has failed in the engine.
//!
//! The engine cannot bind every shippable query, and it evaluates expressions for rows that PostgreSQL would skip. Each
//! scan therefore keeps a query that returns the same columns. If the engine fails before the first row, that query is
//! planned and run in a nested executor with the same snapshot. PostgreSQL then raises any genuine error.

use coldfront_core::{frame::FallbackCause, sqlstate};
use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{custom_path::PushdownPlan, root::PushedQuery};
use crate::{
    deparse::{inspect::own_nodes, local_rows},
    error::Error,
    pg::{
        expressions::{self, comes_from_nodes},
        node::{self, Step},
    },
    scan::{shared, verification},
};

/// Classifies an error that calls for a fallback. Returns `None` if PostgreSQL's plan would fail too, as it would
/// during an outage of the object store. A fallible query may also need more space in the engine than PostgreSQL's plan.
pub fn cause(error: &Error, is_fallible: bool) -> Option<FallbackCause> {
    match error.sqlstate() {
        state if state.starts_with("21") || state.starts_with("22") => Some(FallbackCause::Data),
        _ if !matches!(error, Error::Engine(_)) => None,
        sqlstate::OUT_OF_MEMORY | sqlstate::DISK_FULL if is_fallible => Some(FallbackCause::Data),
        sqlstate::INSUFFICIENT_PRIVILEGE | sqlstate::UNDEFINED_TABLE | sqlstate::UNDEFINED_OBJECT => None,
        sqlstate::FEATURE_NOT_SUPPORTED | sqlstate::INTERNAL => Some(FallbackCause::Bind),
        state => state.starts_with("42").then_some(FallbackCause::Bind),
    }
}

/// Builds a query that returns the same rows as the engine, without the stages that run above the scan.
///
/// # Safety
/// `pushed` was built from `original`, which has not been changed since.
pub unsafe fn query(original: *mut pg_sys::Query, pushed: &PushedQuery) -> *mut pg_sys::Query {
    // SAFETY: only copies are changed, and every clause that remains keeps its target entry.
    unsafe {
        let mut query = node::copy(original);
        if pushed.keeps_distinct {
            (*query).distinctClause = std::ptr::null_mut();
        }
        if pushed.keeps_order && !(*query).hasDistinctOn {
            (*query).sortClause = std::ptr::null_mut();
        }
        // The Limit node above the scan skips the rows of OFFSET, and stops reading.
        if pushed.keeps_order || !(*query).limitOffset.is_null() {
            (*query).limitCount = std::ptr::null_mut();
            (*query).limitOffset = std::ptr::null_mut();
        }
        let columns = node::copy(node::list(pushed.origins.iter().copied()));
        if !(*query).setOperations.is_null() {
            query = as_subquery(query, columns);
        }
        let windows = node::members::<pg_sys::WindowClause>((*query).windowClause);
        let mut clauses = vec![(*query).groupClause, (*query).distinctClause, (*query).sortClause];
        clauses.extend(windows.iter().flat_map(|window| [(**window).partitionClause, (**window).orderClause]));
        let keys = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().filter(|entry| {
            clauses
                .iter()
                .any(|list| !pg_sys::get_sortgroupref_clause_noerr((**entry).ressortgroupref, *list).is_null())
        });
        let entry = |column| pg_sys::makeTargetEntry(column, 0, std::ptr::null_mut(), false);
        let mut entries: Vec<_> = node::members(columns).into_iter().map(entry).collect();
        for key in keys {
            // The planner moves a condition below a window or DISTINCT ON only if its column is the key itself.
            let is_key = |column: &&*mut pg_sys::TargetEntry| {
                (***column).ressortgroupref == 0 && pg_sys::equal((***column).expr.cast(), (*key).expr.cast())
            };
            match entries.iter().find(is_key) {
                Some(column) => (**column).ressortgroupref = (*key).ressortgroupref,
                None => entries.push(key),
            }
        }
        for (at, entry) in entries.iter().enumerate() {
            (**entry).resno = at as i16 + 1;
            (**entry).resjunk = at >= pushed.origins.len();
        }
        (*query).targetList = node::list(entries);
        (*query).queryId = 0;
        query
    }
}

/// A set operation cannot have a target list of its own, so it becomes a subquery. `columns` is changed to refer to
/// that.
unsafe fn as_subquery(inner: *mut pg_sys::Query, columns: *mut pg_sys::List) -> *mut pg_sys::Query {
    // SAFETY: the columns of a set operation refer to its leftmost branch, by the positions of its result.
    unsafe {
        for var in own_nodes::<pg_sys::Var>(columns.cast(), Tag::T_Var) {
            (*var).varno = 1;
        }
        local_rows::select_from(node::subquery_entry(inner))
    }
}

/// Replaces the columns that the plan does not read by NULL, as PostgreSQL does for a subquery.
///
/// # Safety
/// `query` was made by [`query`].
pub unsafe fn omit_columns(query: *mut pg_sys::Query, is_read: impl Fn(i16) -> bool) {
    // SAFETY: no clause refers to an entry without a reference number.
    unsafe {
        for entry in node::members::<pg_sys::TargetEntry>((*query).targetList) {
            if (*entry).ressortgroupref == 0 && !is_read((*entry).resno) {
                let value = (*entry).expr.cast();
                let (ty, typmod) = (pg_sys::exprType(value), pg_sys::exprTypmod(value));
                (*entry).expr = pg_sys::makeNullConst(ty, typmod, pg_sys::exprCollation(value)).cast();
            }
        }
    }
}

/// Adds the conditions that PostgreSQL applies above the scan of relation `relid`. Without pushdown, the planner could
/// have applied them first, so that they keep an expression of the query from failing.
///
/// # Safety
/// `query` was made by [`query`], and `clauses` are the scan's conditions.
pub unsafe fn restrict(
    root: *mut pg_sys::PlannerInfo,
    query: *mut pg_sys::Query,
    clauses: *mut pg_sys::List,
    relid: i32,
) -> *mut pg_sys::Query {
    // SAFETY: each cast follows a check of the tag, and only copies of the clauses are changed.
    unsafe {
        // The InitPlans of the statement itself run once, so a rescan cannot change their results.
        let top = std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref()).last();
        let init_plans = top.into_iter().flat_map(|top| node::members::<pg_sys::SubPlan>(top.init_plans));
        let fixed: Vec<_> = init_plans.flat_map(|plan| node::integers((*plan).setParam)).collect();
        let needs_plan = &mut |found: *mut pg_sys::Node, _| match (*found).type_ {
            Tag::T_Var if (*found.cast::<pg_sys::Var>()).varno != relid => Step::Found,
            Tag::T_Param if comes_from_nodes(found) && !fixed.contains(&(*found.cast::<pg_sys::Param>()).paramid) => {
                Step::Found
            }
            Tag::T_SubPlan | Tag::T_AlternativeSubPlan | Tag::T_PlaceHolderVar => Step::Found,
            _ => Step::Into,
        };
        let is_portable = |clause: &*mut pg_sys::Node| {
            !(node::walk(*clause, needs_plan) || pg_sys::contain_volatile_functions(*clause))
        };
        let clauses = node::copy(node::list(node::members(clauses).into_iter().filter(is_portable)));
        if clauses.is_null() {
            return query;
        }
        let columns =
            node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().filter(|entry| !(**entry).resjunk);
        let column = |entry: *mut pg_sys::TargetEntry| {
            let var = node::var_like(1, (*entry).resno, (*entry).expr.cast());
            pg_sys::makeTargetEntry(var.cast(), (*entry).resno, std::ptr::null_mut(), false)
        };
        pg_sys::ChangeVarNodes(clauses.cast(), relid, 1, 0);
        let outer = local_rows::select_from(node::subquery_entry(query));
        (*outer).targetList = node::list(columns.map(column));
        (*(*outer).jointree).quals = pg_sys::make_ands_explicit(clauses).cast();
        outer
    }
}

/// Replaces the results of InitPlans, which only the outer executor has, by constants.
#[pg_guard]
unsafe extern "C-unwind" fn with_results(found: *mut pg_sys::Node, estate: *mut std::ffi::c_void) -> *mut pg_sys::Node {
    // SAFETY: the context is the running executor, whose plan has the parameters and keeps their values until it ends.
    unsafe {
        let Some(parameter) = node::cast::<pg_sys::Param, _>(found, Tag::T_Param).filter(|_| comes_from_nodes(found))
        else {
            return pg_sys::expression_tree_mutator_impl(found, Some(with_results), estate);
        };
        let context = pg_sys::CreateExprContext(estate.cast());
        let (value, is_null) = expressions::evaluate(pg_sys::ExecInitExpr(found.cast(), std::ptr::null_mut()), context);
        let constant =
            pg_sys::makeNullConst((*parameter).paramtype, (*parameter).paramtypmod, (*parameter).paramcollid);
        ((*constant).constvalue, (*constant).constisnull) = (value, is_null);
        constant.cast()
    }
}

/// The fallback of one scan.
pub struct Fallback {
    /// There is no cause if the query has no cold rows.
    pub cause: Option<FallbackCause>,
    executor: *mut pg_sys::QueryDesc,
}

impl Fallback {
    /// Plans the query and starts its executor. `user` is the role that started the statement, which need not be the
    /// one that fetches from its cursor.
    ///
    /// # Safety
    /// `query` was made by [`query`], for a scan of the running executor `estate`.
    pub unsafe fn start(
        query: *mut pg_sys::Query,
        cause: Option<FallbackCause>,
        estate: *mut pg_sys::EState,
        user: pg_sys::Oid,
        pushed: &PushdownPlan,
    ) -> Self {
        // SAFETY: the outer plan holds the locks on the query's relations. Everything is allocated in its executor's
        // context, and the resources belong to its owner, which releases them after an error.
        let executor = unsafe {
            PgMemoryContexts::For((*estate).es_query_cxt).switch_to(|_| {
                let (text, params) = ((*estate).es_sourceText, (*estate).es_param_list_info);
                // Without a cause, the values of the parameters let the planner remove the cold tier.
                let known = if pushed.is_custom || cause.is_none() { params } else { std::ptr::null_mut() };
                let query = node::copy(query);
                (*(*query).jointree).quals = with_results((*(*query).jointree).quals, estate.cast());
                let plan = super::plan_fallback(query, text, known, cause, pushed.is_fallible);
                for privileges in node::members::<pg_sys::RTEPermissionInfo>((*plan).permInfos) {
                    if (*privileges).checkAsUser == pg_sys::InvalidOid {
                        (*privileges).checkAsUser = user;
                    }
                }
                let (snapshot, environment) = ((*estate).es_snapshot, (*estate).es_queryEnv);
                let none = pg_sys::None_Receiver;
                let executor =
                    pg_sys::CreateQueryDesc(plan, text, snapshot, std::ptr::null_mut(), none, params, environment, 0);
                // The hooks have run for the statement, and must not give this part of it another snapshot.
                shared::nest(estate as usize, || {
                    pg_sys::standard_ExecutorStart(executor, pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32)
                });
                verification::check_plan(executor);
                executor
            })
        };
        Self { cause, executor }
    }

    /// Stores the next row, and returns false at the end.
    ///
    /// # Safety
    /// `slot` is the scan's empty virtual slot.
    pub unsafe fn next(&mut self, slot: *mut pg_sys::TupleTableSlot) -> bool {
        // SAFETY: a row of the plan begins with the scan's columns, and its values stay valid until the next row is
        // read.
        unsafe {
            let mut context = PgMemoryContexts::For((*(*self.executor).estate).es_query_cxt);
            let row = context.switch_to(|_| pg_sys::ExecProcNode((*self.executor).planstate));
            if row.is_null() || u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
                return false;
            }
            pg_sys::slot_getallattrs(row);
            let columns = (*(*slot).tts_tupleDescriptor).natts as usize;
            std::ptr::copy((*row).tts_values, (*slot).tts_values, columns);
            std::ptr::copy((*row).tts_isnull, (*slot).tts_isnull, columns);
            pg_sys::ExecStoreVirtualTuple(slot);
            true
        }
    }

    pub fn rewind(&mut self) {
        // SAFETY: the executor was started for a SELECT, and has not ended.
        unsafe { pg_sys::ExecutorRewind(self.executor) }
    }

    pub fn end(self) {
        // SAFETY: the executor was started, and `self` is consumed, so it ends once.
        unsafe {
            pg_sys::standard_ExecutorFinish(self.executor);
            pg_sys::standard_ExecutorEnd(self.executor);
            pg_sys::FreeQueryDesc(self.executor);
        }
    }
}
