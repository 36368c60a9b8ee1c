//! Hides the differences between PostgreSQL's major versions. No other module may depend on the version.
//! Read `docs/internals/postgresql-19.md` before adding that version. Several of its changes cause no compile error.

mod executor;
pub mod explain;

#[cfg(feature = "pg16")]
use pg_sys::{ShmemVariableCache as TransamVariables, VariableCacheData as TransamVariablesData};
#[cfg(not(feature = "pg16"))]
use pg_sys::{TransamVariables, TransamVariablesData};
use pgrx::pg_sys;

pub use executor::{BitmapFilter, index_beginscan, next_in_bitmap, run_executor};

/// The attributes of `pg_database` and `pg_collation` that hold an ICU locale.
#[cfg(feature = "pg16")]
pub const ICU_LOCALE_ATTRIBUTES: [u32; 2] =
    [pg_sys::Anum_pg_database_daticulocale, pg_sys::Anum_pg_collation_colliculocale];
#[cfg(not(feature = "pg16"))]
pub const ICU_LOCALE_ATTRIBUTES: [u32; 2] = [pg_sys::Anum_pg_database_datlocale, pg_sys::Anum_pg_collation_colllocale];

/// Returns the attribute with a zero-based index.
///
/// # Safety
/// `descriptor` is valid and has more than `at` attributes.
pub unsafe fn attribute(descriptor: pg_sys::TupleDesc, at: i32) -> pg_sys::Form_pg_attribute {
    // SAFETY: `descriptor` is valid and has more than `at` attributes.
    unsafe {
        // This is `TupleDescAttr`, whose binding would set up an error handler for each call.
        #[cfg(feature = "pg18")]
        return (*descriptor)
            .compact_attrs
            .as_mut_ptr()
            .add((*descriptor).natts as usize)
            .cast::<pg_sys::FormData_pg_attribute>()
            .add(at as usize);
        #[cfg(not(feature = "pg18"))]
        return (*descriptor).attrs.as_mut_ptr().add(at as usize);
    }
}

/// Makes PL/pgSQL compile a function again at its next call.
///
/// # Safety
/// `compiled` is valid.
pub unsafe fn outdate_compiled_function(compiled: *mut pg_sys::PLpgSQL_function) {
    // SAFETY: `compiled` is valid.
    let compiled = unsafe { &mut *compiled };
    #[cfg(feature = "pg18")]
    let compiled = &mut compiled.cfunc;
    compiled.fn_xmin = pg_sys::InvalidTransactionId;
}

/// Whether the NOT NULL constraint of an attribute is valid. PostgreSQL 18 introduced the ones that are not.
///
/// # Safety
/// As for [`attribute`].
pub unsafe fn is_not_null_valid(_descriptor: pg_sys::TupleDesc, _at: usize) -> bool {
    // SAFETY: the descriptor has a compact form of each attribute.
    #[cfg(feature = "pg18")]
    return unsafe { (*(*_descriptor).compact_attrs.as_ptr().add(_at)).attnullability } as u8
        == pg_sys::ATTNULLABLE_VALID;
    #[cfg(not(feature = "pg18"))]
    return true;
}

/// Returns the counters of transactions in shared memory.
pub fn transaction_counters() -> *mut TransamVariablesData {
    // SAFETY: the pointer is set when the server starts, and never changes.
    unsafe { TransamVariables }
}

/// Whether `old_snapshot_threshold` is in effect, which PostgreSQL 17 removed. A scan then learns only by reading a page that it
/// has lost rows of its snapshot.
pub fn prunes_rows_of_old_snapshots() -> bool {
    // SAFETY: the setting cannot change after the server has started.
    #[cfg(feature = "pg16")]
    return unsafe { pg_sys::old_snapshot_threshold } >= 0;
    #[cfg(not(feature = "pg16"))]
    return false;
}

/// Returns the ID of the process that runs a transaction, unless it is a prepared one.
pub fn process_of(transaction: pg_sys::VirtualTransactionId) -> Option<i32> {
    #[cfg(feature = "pg16")]
    unsafe extern "C-unwind" {
        fn BackendIdGetProc(backend: i32) -> *mut pg_sys::PGPROC;
    }
    // SAFETY: both functions accept any number, and the entry of a process is never freed.
    unsafe {
        #[cfg(feature = "pg16")]
        let process = BackendIdGetProc(transaction.backendId).as_ref()?;
        #[cfg(not(feature = "pg16"))]
        let process = pg_sys::ProcNumberGetProc(transaction.procNumber).as_ref()?;
        #[cfg(feature = "pg16")]
        let running = process.lxid;
        #[cfg(not(feature = "pg16"))]
        let running = process.vxid.lxid;
        (running == transaction.localTransactionId).then_some(process.pid)
    }
}

pub fn descends(key: &pg_sys::PathKey) -> bool {
    #[cfg(feature = "pg18")]
    return key.pk_cmptype == pg_sys::CompareType::COMPARE_GT;
    #[cfg(not(feature = "pg18"))]
    return key.pk_strategy == pg_sys::BTGreaterStrategyNumber as i32;
}

/// Returns the members of an equivalence class, including those of the child relation `_relid`.
///
/// # Safety
/// The class is valid.
pub unsafe fn members_of_class(
    class: *mut pg_sys::EquivalenceClass,
    _relid: pg_sys::Index,
) -> Vec<*mut pg_sys::EquivalenceMember> {
    // SAFETY: the array of child members has the size that the class records.
    unsafe {
        #[cfg(feature = "pg18")]
        let children =
            ((_relid as i32) < (*class).ec_childmembers_size).then(|| *(*class).ec_childmembers.add(_relid as usize));
        #[cfg(not(feature = "pg18"))]
        let children = None;
        children.into_iter().chain([(*class).ec_members]).flat_map(|list| super::node::members(list)).collect()
    }
}

/// Builds an item of ORDER BY.
pub fn sort_clause(reference: pg_sys::Index, operator: pg_sys::Oid, nulls_first: bool) -> *mut pg_sys::SortGroupClause {
    // SAFETY: the node is new, and the lookup accepts any operator.
    unsafe {
        let (clause, mut is_reverse) = (super::node::make::<pg_sys::SortGroupClause>(), false);
        ((*clause).tleSortGroupRef, (*clause).sortop, (*clause).nulls_first) = (reference, operator, nulls_first);
        (*clause).eqop = pg_sys::get_equality_op_for_ordering_op(operator, &raw mut is_reverse);
        #[cfg(feature = "pg18")]
        {
            (*clause).reverse_sort = is_reverse;
        }
        clause
    }
}

/// `create_foreignscan_path` without lateral references, outer path and restriction list.
///
/// # Safety
/// `root`, `rel` and the other pointers are valid nodes of the current planner run.
pub unsafe fn create_foreignscan_path(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    target: *mut pg_sys::PathTarget,
    rows: f64,
    startup_cost: f64,
    total_cost: f64,
    fdw_private: *mut pg_sys::List,
) -> *mut pg_sys::ForeignPath {
    // SAFETY: `root`, `rel` and the other pointers are valid nodes of the current planner run.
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

/// Calls `create_foreign_upper_path` without path keys.
///
/// # Safety
/// `root`, `rel` and the other pointers are valid nodes of the current planner run.
pub unsafe fn create_foreign_upper_path(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    target: *mut pg_sys::PathTarget,
    rows: f64,
    startup_cost: f64,
    total_cost: f64,
    fdw_private: *mut pg_sys::List,
) -> *mut pg_sys::ForeignPath {
    // SAFETY: `root`, `rel` and the other pointers are valid nodes of the current planner run.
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

/// Returns the names and Vars of all columns of the range table entry at `index`.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn expand(entry: *mut pg_sys::RangeTblEntry, index: i32) -> (*mut pg_sys::List, *mut pg_sys::List) {
    let (mut names, mut vars) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: `entry` is a valid range table entry.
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

/// Whether a subtransaction can begin now. Before PostgreSQL 17 it cannot during a parallel query.
pub fn may_begin_subtransaction() -> bool {
    // SAFETY: this only reads the transaction state of the current process.
    cfg!(not(feature = "pg16")) || !unsafe { pg_sys::IsInParallelMode() }
}

/// Replaces references to the RTE_GROUP entry with the grouping expressions, and removes that entry (PostgreSQL 18).
///
/// # Safety
/// `query` is a valid query tree that may be modified.
pub unsafe fn flatten_groups(query: *mut pg_sys::Query) -> Option<*mut pg_sys::Query> {
    #[cfg(feature = "pg18")]
    // SAFETY: `query` is valid, and its range table is not empty if it has a grouping entry.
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

/// Undoes [`flatten_groups`]. Only the RTE_GROUP entry tells PostgreSQL 18 that grouping sets can make a key NULL.
///
/// # Safety
/// `query` is a grouped query without such an entry, and uses columns only in its keys and aggregates.
pub unsafe fn restore_groups(query: *mut pg_sys::Query) {
    unsafe extern "C-unwind" {
        /// `parser/parse_agg.h`; not part of the generated bindings.
        fn parseCheckAggregates(state: *mut pg_sys::ParseState, query: *mut pg_sys::Query);
    }
    if cfg!(feature = "pg18") {
        // SAFETY: the function needs only these fields. The boundary turns an ERROR into an unwinding panic.
        unsafe {
            let state = pg_sys::make_parsestate(std::ptr::null_mut());
            ((*state).p_rtable, (*state).p_hasAggs) = ((*query).rtable, (*query).hasAggs);
            pg_sys::ffi::pg_guard_ffi_boundary(|| parseCheckAggregates(state, query));
        }
    }
}

/// Opens a connection for ordinary SQL through `libpqwalreceiver`. On failure, returns null and sets `error`.
///
/// # Safety
/// `dsn` and `name` are valid C strings, `error` is writable, and the library is loaded.
pub unsafe fn connect_to_server(
    dsn: *const std::ffi::c_char,
    needs_password: bool,
    name: *const std::ffi::c_char,
    error: *mut *mut std::ffi::c_char,
) -> *mut pg_sys::WalReceiverConn {
    // SAFETY: the library is loaded and the pointers are valid. The FFI boundary turns an ERROR into a panic.
    unsafe {
        let Some(connect) = (*pg_sys::WalReceiverFunctions).walrcv_connect else { return std::ptr::null_mut() };
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            #[cfg(any(feature = "pg17", feature = "pg18"))]
            return connect(dsn, false, false, needs_password, name, error);
            // A logical replication connection also accepts ordinary SQL.
            #[cfg(not(any(feature = "pg17", feature = "pg18")))]
            return connect(dsn, true, needs_password, name, error);
        })
    }
}

/// Registers a named wait event of type Extension. Before PostgreSQL 17, returns the generic event.
pub fn wait_event(name: &std::ffi::CStr) -> u32 {
    #[cfg(any(feature = "pg17", feature = "pg18"))]
    // SAFETY: `name` is a valid C string, which the server copies.
    return unsafe { pg_sys::WaitEventExtensionNew(name.as_ptr()) };
    #[cfg(not(any(feature = "pg17", feature = "pg18")))]
    {
        let _ = name;
        pg_sys::PG_WAIT_EXTENSION
    }
}

/// Returns the grouping expressions of an RTE_GROUP entry (PostgreSQL 18).
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn group_expressions(entry: *mut pg_sys::RangeTblEntry) -> Option<*mut pg_sys::List> {
    #[cfg(feature = "pg18")]
    // SAFETY: `entry` is a valid range table entry.
    return unsafe { ((*entry).rtekind == pg_sys::RTEKind::RTE_GROUP).then(|| (*entry).groupexprs) };
    #[cfg(not(feature = "pg18"))]
    {
        let _ = entry;
        None
    }
}

/// Records that a query has no RTE_GROUP entry (PostgreSQL 18).
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn forget_groups(query: *mut pg_sys::Query) {
    #[cfg(feature = "pg18")]
    // SAFETY: `query` is a valid query tree.
    unsafe {
        (*query).hasGroupRTE = false;
    }
    #[cfg(not(feature = "pg18"))]
    let _ = query;
}

/// Makes the planner ignore the NOT NULL constraints of a relation, which it uses from PostgreSQL 17 on.
pub fn forget_not_null(_rel: &mut pg_sys::RelOptInfo) {
    #[cfg(not(feature = "pg16"))]
    {
        _rel.notnullattnums = std::ptr::null_mut();
    }
}

/// Whether a user may VACUUM or ANALYZE a relation: by the privilege MAINTAIN (PostgreSQL 17), or as its owner before
/// that.
pub fn may_maintain(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    // SAFETY: the catalog lookup runs inside a transaction.
    unsafe {
        #[cfg(not(feature = "pg16"))]
        return pg_sys::pg_class_aclcheck(relation, user, pg_sys::ACL_MAINTAIN.into())
            == pg_sys::AclResult::ACLCHECK_OK;
        #[cfg(feature = "pg16")]
        return pg_sys::object_ownercheck(pg_sys::RelationRelationId, relation, user);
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

/// The leading fields of `Port` in `libpq-be.h`, for which pgrx has no bindings.
#[repr(C)]
struct PortStart {
    sock: libc::c_int,
    noblock: bool,
    proto: u32,
    addresses: [SockAddr; 2],
    remote_names: [*const libc::c_char; 2],
    remote_lookup: [libc::c_int; 2],
    remote_port: *const libc::c_char,
    #[cfg(feature = "pg16")]
    can_accept_connections: libc::c_int,
    #[cfg(feature = "pg18")]
    local_host: [libc::c_char; 64],
    database_name: *const libc::c_char,
    user_name: *const libc::c_char,
    cmdline_options: *const libc::c_char,
    guc_options: *const pg_sys::List,
    application_name: *const libc::c_char,
}

super::layouts::check_layout!(PortStart {
    user_name: OFFSET_Port_user_name,
    application_name: OFFSET_Port_application_name
});

#[repr(C)]
struct SockAddr(libc::sockaddr_storage, libc::socklen_t);

/// Returns the user name of a connection.
///
/// # Safety
/// The connection's startup packet must have been processed.
pub unsafe fn login_name(port: *const pg_sys::Port) -> &'static std::ffi::CStr {
    // SAFETY: the layout is part of the major version's ABI, and the name lasts as long as the process.
    unsafe { std::ffi::CStr::from_ptr((*port.cast::<PortStart>()).user_name) }
}

/// Returns the application name in the startup packet of a connection, which is empty if there was none.
///
/// # Safety
/// The connection's startup packet must have been processed.
pub unsafe fn login_application(port: *const pg_sys::Port) -> &'static [u8] {
    // SAFETY: the layout is part of the major version's ABI, and the name is null or lasts as long as the process.
    unsafe {
        let name = (*port.cast::<PortStart>()).application_name;
        if name.is_null() { &[] } else { std::ffi::CStr::from_ptr(name).to_bytes() }
    }
}

/// Turns a virtual generated column into a stored one.
///
/// # Safety
/// `column` is a raw column definition that may be changed.
#[cfg_attr(not(feature = "pg18"), allow(unused_variables, reason = "earlier versions have no virtual columns"))]
pub unsafe fn store_generated(column: *mut pg_sys::ColumnDef) {
    #[cfg(feature = "pg18")]
    // SAFETY: the list holds Constraint nodes.
    unsafe {
        for constraint in super::node::members::<pg_sys::Constraint>((*column).constraints) {
            if (*constraint).contype == pg_sys::ConstrType::CONSTR_GENERATED {
                (*constraint).generated_kind = pg_sys::ATTRIBUTE_GENERATED_STORED as _;
            }
        }
    }
}

/// The leading fields of `CopyFromStateData` in `commands/copyfrom_internal.h`, for which pgrx has no bindings.
#[repr(C)]
pub struct CopyFromStart {
    #[cfg(feature = "pg18")]
    routine: *const libc::c_void,
    source: libc::c_int,
    file_and_buffer: [*const libc::c_void; 2],
    line_ending_and_encoding: [libc::c_int; 2],
    needs_transcoding: bool,
    conversion: pg_sys::Oid,
    pub relation: pg_sys::Relation,
    columns_and_file_name: [*const libc::c_void; 2],
    is_program: bool,
    data_source: pg_sys::copy_data_source_cb,
    options: pg_sys::CopyFormatOptions,
    flags_and_condition: [*const libc::c_void; 2],
    pub relation_name: *const libc::c_char,
    pub line: u64,
    column_and_value: [*const libc::c_char; 2],
    /// The context of an error names only the table.
    pub is_hidden: bool,
    memory: pg_sys::MemoryContext,
    defaults: i16,
    /// One for each attribute of the relation. Those of dropped attributes are not initialized.
    pub input_functions: *mut pg_sys::FmgrInfo,
}

super::layouts::check_layout!(CopyFromStart {
    relation: OFFSET_CopyFromStateData_rel,
    relation_name: OFFSET_CopyFromStateData_cur_relname,
    line: OFFSET_CopyFromStateData_cur_lineno,
    is_hidden: OFFSET_CopyFromStateData_relname_only,
    input_functions: OFFSET_CopyFromStateData_in_functions,
});

/// Whether the executor begins a bitmap scan of a table while it starts, instead of when it needs the first row.
pub const BEGINS_BITMAP_SCANS_AT_START: bool = cfg!(feature = "pg16");

/// Whether the setting `event_triggers` exists.
pub const CAN_DISABLE_EVENT_TRIGGERS: bool = !cfg!(feature = "pg16");

/// Runs `f` with the search path that the expressions of an index have while it is built. PostgreSQL 17 restricted it.
pub fn with_search_path_of_index_builds<T>(f: impl FnOnce() -> T) -> T {
    if cfg!(feature = "pg16") { f() } else { super::config::with_safe_search_path(f) }
}

/// Gives the analysis of an attribute its statistics target, and returns that. It is negative for the default.
///
/// # Safety
/// The relation is open, and has an attribute at the zero-based position.
pub unsafe fn set_statistics_target(column: &mut pg_sys::VacAttrStats, relation: pg_sys::Relation, at: i32) -> i32 {
    let (cache, unused) = (pg_sys::SysCacheIdentifier::ATTNUM as i32, pg_sys::Datum::null());
    // SAFETY: the attribute has a row in the catalog, whose copy lasts as long as the analysis.
    unsafe {
        let row = pg_sys::SearchSysCacheCopy(cache, (*relation).rd_id.into(), (at + 1).into(), unused, unused);
        let (field, mut is_default) = (pg_sys::Anum_pg_attribute_attstattarget as i16, false);
        let stored = pg_sys::SysCacheGetAttr(cache, row, field, &raw mut is_default);
        let target = if is_default { -1 } else { i32::from(stored.value() as i16) };
        #[cfg(feature = "pg16")]
        {
            column.attr = super::syscache::fixed_part(row).cast();
        }
        #[cfg(not(feature = "pg16"))]
        {
            column.attstattarget = target;
        }
        target
    }
}

/// Whether this session holds a lock in exactly this mode.
pub fn holds_lock(tag: &pg_sys::LOCKTAG, mode: u32) -> bool {
    // SAFETY: the function only looks the tag up among the session's own locks.
    unsafe {
        #[cfg(feature = "pg16")]
        return pg_sys::LockHeldByMe(tag, mode as i32);
        #[cfg(not(feature = "pg16"))]
        pg_sys::LockHeldByMe(tag, mode as i32, false)
    }
}

/// Records the current time as that of the last VACUUM of a relation without rows. PostgreSQL 18 added its duration.
pub fn report_vacuum(relation: pg_sys::Oid) {
    // SAFETY: the function only changes the cumulative statistics, and accepts any OID.
    unsafe {
        #[cfg(feature = "pg18")]
        pg_sys::pgstat_report_vacuum(relation, false, 0, 0, pg_sys::GetCurrentTimestamp());
        #[cfg(not(feature = "pg18"))]
        pg_sys::pgstat_report_vacuum(relation, false, 0, 0);
    }
}

/// Writes a transactional message for logical decoding. PostgreSQL 17 added the argument that flushes the WAL.
pub fn log_message(prefix: &std::ffi::CStr, content: &[u8]) {
    unsafe extern "C-unwind" {
        /// `replication/message.h`; not part of the generated bindings.
        fn LogLogicalMessage(
            prefix: *const std::ffi::c_char,
            content: *const u8,
            size: usize,
            is_transactional: bool,
            #[cfg(not(feature = "pg16"))] flushes: bool,
        ) -> pg_sys::XLogRecPtr;
    }
    // SAFETY: the function copies both strings, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            LogLogicalMessage(
                prefix.as_ptr(),
                content.as_ptr(),
                content.len(),
                true,
                #[cfg(not(feature = "pg16"))]
                false,
            )
        })
    };
}
