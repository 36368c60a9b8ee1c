//! The only place that knows PostgreSQL's major versions.

use pgrx::pg_sys;

/// The n-th attribute of a descriptor, counted from zero.
///
/// # Safety
/// A valid descriptor that has the attribute.
pub unsafe fn attribute(descriptor: pg_sys::TupleDesc, at: i32) -> pg_sys::Form_pg_attribute {
    // SAFETY: the caller's promise.
    unsafe {
        #[cfg(feature = "pg18")]
        return pg_sys::TupleDescAttr(descriptor, at);
        #[cfg(not(feature = "pg18"))]
        return (*descriptor).attrs.as_mut_ptr().add(at as usize);
    }
}

/// `create_foreignscan_path` without lateral references, outer path and restriction list.
///
/// # Safety
/// Valid planner nodes.
pub unsafe fn create_foreignscan_path(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    target: *mut pg_sys::PathTarget,
    rows: f64,
    startup_cost: f64,
    total_cost: f64,
    fdw_private: *mut pg_sys::List,
) -> *mut pg_sys::ForeignPath {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::create_foreignscan_path(
            root,
            rel,
            target,
            rows,
            #[cfg(feature = "pg18")]
            0,
            startup_cost,
            total_cost,
            std::ptr::null_mut(),
            (*rel).lateral_relids,
            std::ptr::null_mut(),
            #[cfg(any(feature = "pg17", feature = "pg18"))]
            std::ptr::null_mut(),
            fdw_private,
        )
    }
}

/// `create_foreign_upper_path` without order.
///
/// # Safety
/// Valid planner nodes.
pub unsafe fn create_foreign_upper_path(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    target: *mut pg_sys::PathTarget,
    rows: f64,
    startup_cost: f64,
    total_cost: f64,
    fdw_private: *mut pg_sys::List,
) -> *mut pg_sys::ForeignPath {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::create_foreign_upper_path(
            root,
            rel,
            target,
            rows,
            #[cfg(feature = "pg18")]
            0,
            startup_cost,
            total_cost,
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            #[cfg(any(feature = "pg17", feature = "pg18"))]
            std::ptr::null_mut(),
            fdw_private,
        )
    }
}

/// Whether a column in RETURNING means the row before the change (`old.c`, PostgreSQL 18).
///
/// # Safety
/// `var` is a Var.
pub unsafe fn is_old(var: *mut pg_sys::Var) -> bool {
    #[cfg(feature = "pg18")]
    // SAFETY: the caller's promise.
    return unsafe { (*var).varreturningtype == pg_sys::VarReturningType::VAR_RETURNING_OLD };
    #[cfg(not(feature = "pg18"))]
    {
        let _ = var;
        false
    }
}

/// Names and Vars of all columns of a range table entry that has this index.
///
/// # Safety
/// A range table entry.
pub unsafe fn expand(entry: *mut pg_sys::RangeTblEntry, index: i32) -> (*mut pg_sys::List, *mut pg_sys::List) {
    let (mut names, mut vars) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::expandRTE(
            entry,
            index,
            0,
            #[cfg(feature = "pg18")]
            pg_sys::VarReturningType::VAR_RETURNING_DEFAULT,
            -1,
            true,
            &raw mut names,
            &raw mut vars,
        );
    }
    (names, vars)
}

/// The names for `old` and `new` in RETURNING (PostgreSQL 18).
///
/// # Safety
/// Both are Query nodes.
pub unsafe fn copy_returning_aliases(from: *mut pg_sys::Query, to: *mut pg_sys::Query) {
    #[cfg(feature = "pg18")]
    // SAFETY: the caller's promise.
    unsafe {
        (*to).returningOldAlias = (*from).returningOldAlias;
        (*to).returningNewAlias = (*from).returningNewAlias;
    }
    #[cfg(not(feature = "pg18"))]
    let _ = (from, to);
}

/// Whether a subtransaction can begin now. Before PostgreSQL 17 it cannot during a parallel query.
pub fn may_begin_subtransaction() -> bool {
    // SAFETY: the function only reads the state of the current transaction.
    cfg!(not(feature = "pg16")) || unsafe { !pg_sys::IsInParallelMode() }
}

/// Runs a statement to its end.
///
/// # Safety
/// The executor was started.
pub unsafe fn executor_run(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::ExecutorRun(
            description,
            pg_sys::ScanDirection::ForwardScanDirection,
            0,
            #[cfg(not(feature = "pg18"))]
            true,
        );
    }
}

/// The query with its GROUP BY expressions in place of references to a range table entry of their own (PostgreSQL 18).
///
/// # Safety
/// A Query, which is changed.
pub unsafe fn flatten_groups(query: *mut pg_sys::Query) -> Option<*mut pg_sys::Query> {
    #[cfg(feature = "pg18")]
    // SAFETY: the caller's promise; the entry for groups is the last one, as the parser makes it.
    unsafe {
        if (*query).hasGroupRTE {
            let last = (*(*query).rtable).length - 1;
            let entry = pg_sys::list_nth((*query).rtable, last).cast::<pg_sys::RangeTblEntry>();
            if (*entry).rtekind != pg_sys::RTEKind::RTE_GROUP {
                return None;
            }
            let root = std::ptr::null_mut();
            (*query).targetList = pg_sys::flatten_group_exprs(root, query, (*query).targetList.cast()).cast();
            (*query).havingQual = pg_sys::flatten_group_exprs(root, query, (*query).havingQual);
            (*query).hasGroupRTE = false;
            (*query).rtable = pg_sys::list_truncate((*query).rtable, last);
        }
    }
    Some(query)
}

/// Connects to a server for ordinary statements, by what `libpqwalreceiver` offers; null, and why in `error`, where that fails.
///
/// # Safety
/// Valid C strings and a valid out-pointer; the library is loaded.
pub unsafe fn connect_to_server(
    dsn: *const std::ffi::c_char,
    name: *const std::ffi::c_char,
    error: *mut *mut std::ffi::c_char,
) -> *mut pg_sys::WalReceiverConn {
    // SAFETY: the caller's promise; the boundary turns an ERROR into an unwinding panic.
    unsafe {
        let Some(connect) = (*pg_sys::WalReceiverFunctions).walrcv_connect else { return std::ptr::null_mut() };
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            #[cfg(any(feature = "pg17", feature = "pg18"))]
            return connect(dsn, false, false, false, name, error);
            // One for logical replication takes ordinary statements too.
            #[cfg(not(any(feature = "pg17", feature = "pg18")))]
            return connect(dsn, true, false, name, error);
        })
    }
}

/// A wait event of that name in `pg_stat_activity`, of type Extension; before PostgreSQL 17 they have none.
pub fn wait_event(name: &std::ffi::CStr) -> u32 {
    #[cfg(any(feature = "pg17", feature = "pg18"))]
    // SAFETY: a valid C string, which the server copies.
    return unsafe { pg_sys::WaitEventExtensionNew(name.as_ptr()) };
    #[cfg(not(any(feature = "pg17", feature = "pg18")))]
    {
        let _ = name;
        pg_sys::PG_WAIT_EXTENSION
    }
}

/// What the grouped rows have as columns, if the entry stands for them (PostgreSQL 18).
///
/// # Safety
/// A range table entry.
pub unsafe fn group_expressions(entry: *mut pg_sys::RangeTblEntry) -> Option<*mut pg_sys::List> {
    #[cfg(feature = "pg18")]
    // SAFETY: the caller's promise.
    return unsafe { ((*entry).rtekind == pg_sys::RTEKind::RTE_GROUP).then(|| (*entry).groupexprs) };
    #[cfg(not(feature = "pg18"))]
    {
        let _ = entry;
        None
    }
}

/// Says that no entry of the range table stands for grouped rows (PostgreSQL 18).
///
/// # Safety
/// A Query.
pub unsafe fn forget_groups(query: *mut pg_sys::Query) {
    #[cfg(feature = "pg18")]
    // SAFETY: the caller's promise.
    unsafe {
        (*query).hasGroupRTE = false;
    }
    #[cfg(not(feature = "pg18"))]
    let _ = query;
}

/// Whether MERGE has its parts where the functions below look for them (PostgreSQL 17).
pub const KNOWS_MERGE: bool = cfg!(not(feature = "pg16"));

/// Which sides of a MERGE have a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Match {
    Both,
    TargetOnly,
    SourceOnly,
}

/// For which rows an action of MERGE is.
///
/// # Safety
/// A MergeAction.
pub unsafe fn merge_match(action: *mut pg_sys::MergeAction) -> Match {
    #[cfg(not(feature = "pg16"))]
    // SAFETY: the caller's promise.
    return match unsafe { (*action).matchKind } {
        pg_sys::MergeMatchKind::MERGE_WHEN_MATCHED => Match::Both,
        pg_sys::MergeMatchKind::MERGE_WHEN_NOT_MATCHED_BY_SOURCE => Match::TargetOnly,
        _ => Match::SourceOnly,
    };
    #[cfg(feature = "pg16")]
    // SAFETY: the caller's promise.
    return if unsafe { (*action).matched } { Match::Both } else { Match::SourceOnly };
}

/// The executor's states of the WHEN NOT MATCHED BY TARGET actions of a result relation.
///
/// # Safety
/// `info` is an initialized result relation.
pub unsafe fn not_matched_actions(info: *mut pg_sys::ResultRelInfo) -> *mut pg_sys::List {
    // SAFETY: the field is null or a list in every result relation.
    unsafe {
        #[cfg(not(feature = "pg16"))]
        return (*info).ri_MergeActions[pg_sys::MergeMatchKind::MERGE_WHEN_NOT_MATCHED_BY_TARGET as usize];
        #[cfg(feature = "pg16")]
        return (*info).ri_notMatchedMergeAction;
    }
}

/// The condition of ON in a MERGE.
///
/// # Safety
/// A Query.
pub unsafe fn merge_condition(query: *mut pg_sys::Query) -> *mut pg_sys::Node {
    #[cfg(not(feature = "pg16"))]
    // SAFETY: the caller's promise.
    return unsafe { (*query).mergeJoinCondition };
    #[cfg(feature = "pg16")]
    {
        let _ = query;
        std::ptr::null_mut()
    }
}

/// Takes from a query what only MERGE has.
///
/// # Safety
/// A Query.
pub unsafe fn forget_merge(query: *mut pg_sys::Query) {
    // SAFETY: the caller's promise.
    unsafe {
        (*query).mergeActionList = std::ptr::null_mut();
        #[cfg(not(feature = "pg16"))]
        {
            (*query).mergeJoinCondition = std::ptr::null_mut();
            (*query).mergeTargetRelation = 0;
        }
    }
}

/// Whether a user may VACUUM or ANALYZE a relation: by the privilege MAINTAIN (PostgreSQL 17), or as its owner before that.
pub fn may_maintain(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    #[cfg(not(feature = "pg16"))]
    // SAFETY: a catalog lookup inside a transaction.
    return unsafe {
        pg_sys::pg_class_aclcheck(relation, user, pg_sys::ACL_MAINTAIN.into()) == pg_sys::AclResult::ACLCHECK_OK
    };
    #[cfg(feature = "pg16")]
    crate::pg::privilege::owns_relation(relation, user)
}

/// Whether an expression is `merge_action()` (PostgreSQL 17).
///
/// # Safety
/// A node.
pub unsafe fn is_merge_action(node: *mut pg_sys::Node) -> bool {
    #[cfg(not(feature = "pg16"))]
    // SAFETY: the caller's promise.
    return unsafe { pgrx::is_a(node, pg_sys::NodeTag::T_MergeSupportFunc) };
    #[cfg(feature = "pg16")]
    {
        let _ = node;
        false
    }
}

/// Whether an ALTER TABLE subcommand is SET EXPRESSION, which PostgreSQL 17 introduced.
pub fn sets_expression(subtype: pg_sys::AlterTableType::Type) -> bool {
    #[cfg(not(feature = "pg16"))]
    let set_expression = Some(pg_sys::AlterTableType::AT_SetExpression);
    #[cfg(feature = "pg16")]
    let set_expression = None;
    set_expression == Some(subtype)
}

/// The part of an `ExecutorRun_hook` that does not depend on its signature, which lost an argument in PostgreSQL 18.
pub trait ExecutorRunHook {
    /// Runs a query. `proceed` passes the original arguments to the given hook, or to PostgreSQL if there is none.
    ///
    /// # Safety
    /// The executor has been started for `description`.
    unsafe fn run(description: *mut pg_sys::QueryDesc, proceed: impl Fn(pg_sys::ExecutorRun_hook_type) + Copy);
}

/// Adapts `H` to this version's signature of `ExecutorRun_hook`.
///
/// # Safety
/// Only the executor calls this function.
pub unsafe extern "C-unwind" fn executor_run_hook<H: ExecutorRunHook>(
    description: *mut pg_sys::QueryDesc,
    direction: pg_sys::ScanDirection::Type,
    count: u64,
    #[cfg(not(feature = "pg18"))] once: bool,
) {
    unsafe extern "C-unwind" {
        /// Declared without pgrx's guard, so that errors pass through unchanged.
        fn standard_ExecutorRun(
            description: *mut pg_sys::QueryDesc,
            direction: pg_sys::ScanDirection::Type,
            count: u64,
            #[cfg(not(feature = "pg18"))] once: bool,
        );
    }
    // SAFETY: the executor's arguments are passed on unchanged.
    unsafe {
        H::run(description, |next| {
            next.unwrap_or(standard_ExecutorRun)(
                description,
                direction,
                count,
                #[cfg(not(feature = "pg18"))]
                once,
            );
        });
    }
}
