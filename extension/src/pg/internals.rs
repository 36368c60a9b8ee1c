//! The uses of PostgreSQL's internals that its interfaces do not promise. Real tables need them, and each must be checked
//! against every new major version. That includes the structs that are copied from `.c` files, which no build can check.

use std::cell::RefCell;

use pgrx::{IntoDatum, PgMemoryContexts, pg_sys};

use super::{
    dead_pages,
    handles::{Field, Rel, Slot, Snapshot, Tuple},
    statistics::{self, Counter},
    tree::Tree,
};

thread_local! {
    /// The open relations that [`as_heap`] is presenting as heap tables.
    static AS_HEAP: RefCell<Vec<pg_sys::Relation>> = const { RefCell::new(Vec::new()) };
}

/// Runs a closure when dropped, including after an ERROR.
struct Finally<F: FnMut()>(F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// Runs `f` while a table has heap's routine, on which heap's index builds insist.
///
/// # Safety
/// The table's storage has heap's format, and an ERROR leaves `f` by unwinding.
pub unsafe fn as_heap<T>(table: Rel<'_>, f: impl FnOnce() -> T) -> T {
    let table = table.as_ptr();
    // SAFETY: the table stays open until this function returns or unwinds.
    unsafe {
        let own = (*table).rd_tableam;
        AS_HEAP.with_borrow_mut(|all| all.push(table));
        let _restore = Finally(|| {
            AS_HEAP.with_borrow_mut(Vec::pop);
            (*table).rd_tableam = own;
        });
        keep_heap_routine();
        f()
    }
}

/// Like [`as_heap`], for code that also tests the table's access method. If the relation cache is rebuilt before that test,
/// the test fails.
///
/// # Safety
/// As for [`as_heap`]. The table is locked, so that its access method stays the same.
pub unsafe fn as_heap_table<T>(table: Rel<'_>, f: impl FnOnce() -> T) -> T {
    let class = || table.read(|entry| entry.rd_rel);
    // SAFETY: the cached row of pg_class is private to this process, and is restored on every path.
    unsafe {
        let own = std::mem::replace(&mut (*class()).relam, pg_sys::HEAP_TABLE_AM_OID);
        let _restore = Finally(|| (*class()).relam = own);
        as_heap(table, f)
    }
}

/// Repeats the change of [`as_heap`], which a rebuild of the relation cache undoes.
pub fn keep_heap_routine() {
    // SAFETY: a relation is listed only while it is open, and a rebuild does not move an open entry.
    let change = |table: &pg_sys::Relation| unsafe { (**table).rd_tableam = pg_sys::GetHeapamTableAmRoutine() };
    AS_HEAP.with_borrow(|all| all.iter().for_each(change));
}

/// Replaces the routine of an index until its relation cache entry is discarded, which cannot happen while it is open.
///
/// # Safety
/// `routine` is static and understands the index's storage.
pub unsafe fn set_index_routine(index: Rel<'_>, routine: *mut pg_sys::IndexAmRoutine) {
    // SAFETY: the former routine belongs to the index's memory context, so nothing frees the pointer that is stored here.
    unsafe { (*index.as_ptr()).rd_indam = routine };
}

/// Inserts a row that every snapshot sees at once, and that stays if the transaction aborts.
pub fn insert_frozen<'a>(table: Rel<'a>, fields: &[Field]) -> Tuple<'a> {
    // The command ID of a frozen tuple is never read.
    table.insert_tuple(fields, 0, pg_sys::HEAP_INSERT_FROZEN | pg_sys::HEAP_INSERT_NO_LOGICAL)
}

/// Deletes a visible row that moves to another storage of its table. A writer that still finds it gets a serialization failure,
/// and logical decoding skips the record. It also lacks the old key, so that pgoutput sends no DELETE even on a standby
/// without this library. Returns false if the row was changed concurrently.
pub fn delete_moved(table: Rel<'_>, mut at: pg_sys::ItemPointerData) -> bool {
    let (class, tid, at) = (|| table.read(|entry| entry.rd_rel), at, &raw mut at);
    // SAFETY: the cached row of pg_class is private to this process, and is restored on every path.
    unsafe {
        let identity = std::mem::replace(&mut (*class()).relreplident, pg_sys::REPLICA_IDENTITY_NOTHING as _);
        let _restore = Finally(|| (*class()).relreplident = identity);
        let (command, mut failure) = (pg_sys::GetCurrentCommandId(true), pg_sys::TM_FailureData::default());
        let delete =
            || pg_sys::heap_delete(table.as_ptr(), at, command, std::ptr::null_mut(), true, &raw mut failure, true);
        let is_deleted =
            table.with_stored_row(tid, || super::replication::without_decoding(delete)) == pg_sys::TM_Result::TM_Ok;
        statistics::count(table, Counter::Deleted, -i64::from(is_deleted));
        is_deleted
    }
}

pub type Decode = unsafe extern "C-unwind" fn(*mut pg_sys::LogicalDecodingContext, *mut pg_sys::XLogRecordBuffer);

/// Replaces the routine that decodes the WAL records of a built-in resource manager, and returns the former one.
///
/// # Safety
/// The resource manager exists, and libraries are being preloaded.
pub unsafe fn replace_decoder(manager: usize, decode: Decode) -> Option<Decode> {
    // SAFETY: the table has an entry for each ID, and is writable because extensions register their managers in it.
    unsafe { (*(&raw mut pg_sys::RmgrTable).cast::<pg_sys::RmgrData>().add(manager)).rm_decode.replace(decode) }
}

/// Inserts the copy of a row that [`delete_moved`] removes. Logical decoding does not see it.
///
/// # Safety
/// The tuple has the table's row type.
pub unsafe fn insert_moved(table: Rel<'_>, tuple: pg_sys::HeapTuple) {
    let options = pg_sys::TABLE_INSERT_NO_LOGICAL as i32;
    // SAFETY: the arguments are valid.
    unsafe {
        pg_sys::heap_insert(table.as_ptr(), tuple, pg_sys::GetCurrentCommandId(true), options, std::ptr::null_mut());
        dead_pages::note_row(table, (*tuple).t_self);
        statistics::count(table, Counter::Inserted, -1);
    }
}

/// Fetches a row from the heap storage of a table, whatever its access method is. A block that does not exist raises an
/// error.
///
/// # Safety
/// The slot has the row type with which the row was stored.
pub unsafe fn fetch_stored(
    table: Rel<'_>,
    mut at: pg_sys::ItemPointerData,
    snapshot: Snapshot<'_>,
    slot: Slot<'_>,
) -> bool {
    // The rewrite for ADD COLUMN reads with the former descriptor, which is shorter.
    assert!(
        slot.can_pin_buffers() && slot.descriptor().count() <= table.descriptor().count(),
        "the slot belongs to another table"
    );
    unsafe extern "C" {
        /// Declared without pgrx's guard, because it cannot fail and is called for every row.
        fn GetHeapamTableAmRoutine() -> *const pg_sys::TableAmRoutine;
    }
    // SAFETY: heap's routine is static. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        let fetch = (*GetHeapamTableAmRoutine()).tuple_fetch_row_version.expect("heap can fetch rows");
        pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(table.as_ptr(), &raw mut at, snapshot.as_ptr(), slot.as_ptr()))
    }
}

/// Makes all sessions ask the free space map where to insert, instead of filling the page that they used last.
pub fn forget_insert_targets(table: Rel<'_>) {
    // SAFETY: the message only closes cached files.
    unsafe {
        pg_sys::CacheInvalidateSmgr(pg_sys::RelFileLocatorBackend {
            locator: table.read(|entry| entry.rd_locator),
            backend: table.read(|entry| entry.rd_backend),
        });
    }
}

/// Runs `f`, in which no update of the table is a HOT update.
///
/// # Safety
/// An ERROR leaves `f` by unwinding.
pub unsafe fn without_hot_updates<T>(table: Rel<'_>, f: impl FnOnce() -> T) -> T {
    let table = table.as_ptr();
    // heap_update considers the whole row changed if an index refers to it.
    let whole_row = -pg_sys::FirstLowInvalidHeapAttributeNumber;
    // SAFETY: the first call fills the cached set, which lives in the cache's memory context.
    unsafe {
        let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_HOT_BLOCKING;
        if pg_sys::bms_is_member(whole_row, pg_sys::RelationGetIndexAttrBitmap(table, kind)) {
            return f();
        }
        (*table).rd_hotblockingattr = PgMemoryContexts::CacheMemoryContext
            .switch_to(|_| pg_sys::bms_add_member((*table).rd_hotblockingattr, whole_row));
        let _restore =
            Finally(|| (*table).rd_hotblockingattr = pg_sys::bms_del_member((*table).rd_hotblockingattr, whole_row));
        f()
    }
}

/// Replaces the bounds of a partition without looking at its rows.
///
/// # Safety
/// The partition and its parent are locked exclusively. The caller invalidates their cache entries.
pub unsafe fn set_partition_bounds(partition: pg_sys::Oid, bounds: *mut pg_sys::PartitionBoundSpec) {
    // SAFETY: the row of a locked relation exists, and the new value has the type of the attribute.
    unsafe {
        let classes = pg_sys::table_open(pg_sys::RelationRelationId, pg_sys::RowExclusiveLock as i32);
        let none = pg_sys::Datum::null();
        let old =
            pg_sys::SearchSysCacheCopy(pg_sys::SysCacheIdentifier::RELOID as i32, partition.into(), none, none, none);
        let mut attribute = pg_sys::Anum_pg_class_relpartbound as i32;
        let mut value = pg_sys::cstring_to_text(pg_sys::nodeToString(bounds.cast())).into();
        let mut is_null = false;
        let new = pg_sys::heap_modify_tuple_by_cols(
            old,
            (*classes).rd_att,
            1,
            &raw mut attribute,
            &raw mut value,
            &raw mut is_null,
        );
        pg_sys::CatalogTupleUpdate(classes, &raw mut (*new).t_self, new);
        pg_sys::table_close(classes, pg_sys::RowExclusiveLock as i32);
    }
}

/// `ReorderBufferTXNByIdEnt` in `reorderbuffer.c`. `test_logical_decoding.py` depends on its layout.
#[repr(C)]
pub struct TransactionEntry {
    id: pg_sys::TransactionId,
    pub transaction: *mut pg_sys::ReorderBufferTXN,
}

/// The struct that `parse_param.c` defines. `test_engine_values.py` depends on its layout.
#[repr(C)]
pub struct VarParamState {
    pub types: *mut *mut pg_sys::Oid,
    pub count: *mut i32,
}

/// `TidExpr` in `nodeTidscan.c`. `test_row_identity.py` depends on its layout.
#[repr(C)]
struct TidExpression {
    state: *mut pg_sys::ExprState,
    is_array: bool,
    current_of: *mut pg_sys::CurrentOfExpr,
}

/// Gives the scan of WHERE CURRENT OF its row, so that it does not ask the cursor, also when a join repeats it.
/// The scan must not have run.
pub fn set_current_row(scan: Tree<pg_sys::TidScanState>, at: Option<pg_sys::ItemPointerData>) {
    assert!(scan.is_current_of(), "the scan belongs to WHERE CURRENT OF");
    let scan = scan.as_ptr();
    // SAFETY: such a scan has one expression, and the constant lives as long as the executor.
    unsafe {
        let state = PgMemoryContexts::For((*(*scan).ss.ps.state).es_query_cxt).switch_to(|_| {
            let (value, length) = (at.into_datum().unwrap_or(0.into()), size_of::<pg_sys::ItemPointerData>() as i32);
            let tid = pg_sys::makeConst(pg_sys::TIDOID, -1, pg_sys::InvalidOid, length, value, at.is_none(), false);
            pg_sys::ExecInitExpr(tid.cast(), scan.cast())
        });
        *super::node::members((*scan).tss_tidexprs)[0] =
            TidExpression { state, is_array: false, current_of: std::ptr::null_mut() };
    }
}

/// Returns the part of a COPY's state that has the current line.
///
/// # Safety
/// The state is valid.
pub unsafe fn copy_position(state: pg_sys::CopyFromState) -> *mut super::compat::CopyFromStart {
    state.cast()
}

/// Makes the next invalidation discard the cache entry of a relation. PostgreSQL would rebuild it in place if this transaction
/// has created the relation. That keeps the link to its statistics, which is only valid while its kind stays the same.
///
/// # Safety
/// Nothing is written to the relation's storage before it is dropped or rewritten, because the entry no longer
/// tells that the storage is new.
pub unsafe fn forget_creation(relation: Rel<'_>) {
    // SAFETY: the entry is valid, and zero is the invalid subtransaction ID.
    unsafe {
        let entry = &mut *relation.as_ptr();
        (entry.rd_createSubid, entry.rd_newRelfilelocatorSubid, entry.rd_firstRelfilelocatorSubid) = (0, 0, 0);
    }
}

/// `CopyMultiInsertBuffer` in `copyfrom.c`. `test_copy_files.py` depends on its layout.
#[repr(C)]
struct CopyBuffer {
    slots: [*mut pg_sys::TupleTableSlot; 1000],
    target: *mut pg_sys::ResultRelInfo,
    bulk_state: *mut std::ffi::c_void,
    used: i32,
    lines: [u64; 1000],
}

/// Makes the context of the coming error name the line of a row that COPY has buffered, instead of the last line read.
///
/// # Safety
/// `batch` is null or the argument of a multi-insert into `table`, and `row` points to one of its elements.
pub unsafe fn blame_copied_row<'a>(table: Rel<'_>, batch: *const Slot<'a>, row: *const Slot<'a>) {
    type Callback = unsafe extern "C-unwind" fn(*mut std::ffi::c_void);
    unsafe extern "C-unwind" {
        fn CopyFromErrorCallback(state: *mut std::ffi::c_void);
    }
    let buffer = batch.cast::<CopyBuffer>();
    // SAFETY: if COPY has the innermost context, it is the caller, and passes the first member of its buffer.
    unsafe {
        let is_copy = |callback: Callback| std::ptr::fn_addr_eq(callback, CopyFromErrorCallback as Callback);
        if let Some(context) = pg_sys::error_context_stack.as_ref().filter(|it| it.callback.is_some_and(is_copy))
            && !buffer.is_null()
            && (*(*buffer).target).ri_RelationDesc == table.as_ptr()
        {
            (*copy_position(context.arg.cast())).line = (*buffer).lines[row.offset_from_unsigned(batch)];
        }
    }
}

/// Makes some scans of a plan see all committed transactions. A scan takes its snapshot from the executor's state, so
/// they get a copy of that state, which they only read.
///
/// # Safety
/// The scans belong to `estate` and read heap tables. They have not run yet, and will only run forward.
pub unsafe fn scan_latest_rows(estate: *mut pg_sys::EState, scans: &[*mut pg_sys::ScanState]) {
    // SAFETY: all copies live as long as the executor. The new snapshot need not be registered, because the executor's
    // older one protects every row version that it can see.
    unsafe {
        let mut memory = pgrx::PgMemoryContexts::For((*estate).es_query_cxt);
        let snapshot = memory.copy_ptr_into(pg_sys::GetLatestSnapshot(), size_of::<pg_sys::SnapshotData>());
        let id_bytes = size_of::<pg_sys::TransactionId>();
        (*snapshot).xip = memory.copy_ptr_into((*snapshot).xip, (*snapshot).xcnt as usize * id_bytes);
        (*snapshot).subxip = memory.copy_ptr_into((*snapshot).subxip, (*snapshot).subxcnt as usize * id_bytes);
        (*snapshot).curcid = (*(*estate).es_snapshot).curcid;
        // PostgreSQL asserts that a snapshot is in use when it tests a row with it.
        (*snapshot).active_count = 1;
        let copy = memory.copy_ptr_into(estate, size_of::<pg_sys::EState>());
        (*copy).es_snapshot = snapshot;
        for scan in scans {
            (**scan).ps.state = copy;
            // PostgreSQL 16 begins a bitmap scan when the executor starts.
            if let Some(begun) = (**scan).ss_currentScanDesc.as_mut() {
                begun.rs_snapshot = snapshot;
            }
        }
    }
}
