//! PostgreSQL's snapshots, which decide which rows of a heap are visible. They are unrelated to those of Iceberg.

use std::{marker::PhantomData, ptr::NonNull};

use pgrx::pg_sys::{self, SnapshotType, TransactionId};

/// A snapshot that is safe to scan with.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct Snapshot<'a>(NonNull<pg_sys::SnapshotData>, PhantomData<&'a ()>);

/// Within one transaction, MVCC snapshots with the same value see the same other transactions.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Visibility([u32; 3]);

impl<'a> Snapshot<'a> {
    /// # Safety
    /// The snapshot stays valid during `'a`. If it is an MVCC snapshot, it is registered or active.
    pub unsafe fn new(pointer: *mut pg_sys::SnapshotData) -> Self {
        debug_assert!(!pointer.is_null());
        // SAFETY: a valid pointer is not null.
        Self(unsafe { NonNull::new_unchecked(pointer) }, PhantomData)
    }

    /// # Safety
    /// The pointer is null, or satisfies the conditions of [`Self::new`].
    pub unsafe fn optional(pointer: *mut pg_sys::SnapshotData) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self(pointer, PhantomData))
    }

    pub fn as_ptr(self) -> *mut pg_sys::SnapshotData {
        self.0.as_ptr()
    }

    /// Returns `SnapshotAny`, which sees every row version.
    pub fn any() -> Self {
        // SAFETY: the snapshot is static.
        unsafe { Self::new(&raw mut pg_sys::SnapshotAnyData) }
    }

    /// Returns `SnapshotSelf`, which sees all committed rows and all own changes, including those of the running command.
    pub fn including_own_changes() -> Self {
        // SAFETY: the snapshot is static.
        unsafe { Self::new(&raw mut pg_sys::SnapshotSelfData) }
    }

    /// Runs `f` with the active snapshot, or with `None` if there is none or it is not an MVCC snapshot.
    pub fn with_active<T>(f: impl FnOnce(Option<Snapshot<'_>>) -> T) -> T {
        // SAFETY: only the code that has pushed a snapshot pops it, and that code is a caller of this function.
        let active = unsafe { pg_sys::ActiveSnapshotSet().then(|| Snapshot::new(pg_sys::GetActiveSnapshot())) };
        f(active.filter(|snapshot| snapshot.is_mvcc()))
    }

    /// Like [`Self::with_active`], for code that runs only within a statement.
    pub fn of_statement<T>(f: impl FnOnce(Snapshot<'_>) -> T) -> T {
        Self::with_active(|snapshot| f(snapshot.expect("a statement has an active snapshot")))
    }

    /// Runs `f` with the snapshot of a REPEATABLE READ or SERIALIZABLE transaction. At READ COMMITTED, the next snapshot
    /// would overwrite it, so `f` must then copy it at once, or [`RegisteredSnapshot::of_transaction`] be used.
    pub fn of_transaction<T>(f: impl FnOnce(Snapshot<'_>) -> T) -> T {
        // SAFETY: at these levels, the snapshot stays registered until the transaction ends. At any other, it is static.
        f(unsafe { Snapshot::new(pg_sys::GetTransactionSnapshot()) })
    }

    /// Runs `f` with a new dirty snapshot, which also sees uncommitted rows, and reports their writers in `xmin` and `xmax`.
    pub fn with_dirty<T>(f: impl FnOnce(Snapshot<'_>) -> T) -> T {
        let mut data = pg_sys::SnapshotData { snapshot_type: SnapshotType::SNAPSHOT_DIRTY, ..Default::default() };
        f(Snapshot(NonNull::from(&mut data), PhantomData))
    }

    /// Reads fields of the snapshot. No reference is returned, because PostgreSQL changes some of them.
    pub fn read<T>(self, fields: fn(&pg_sys::SnapshotData) -> T) -> T {
        // SAFETY: the snapshot is valid.
        fields(unsafe { self.0.as_ref() })
    }

    pub fn kind(self) -> SnapshotType::Type {
        self.read(|snapshot| snapshot.snapshot_type)
    }

    pub fn is_mvcc(self) -> bool {
        self.kind() == SnapshotType::SNAPSHOT_MVCC
    }

    pub fn is_dirty(self) -> bool {
        self.kind() == SnapshotType::SNAPSHOT_DIRTY
    }

    pub fn visibility(self) -> Visibility {
        // On a primary, a running transaction can add subtransactions while another one ends. A standby lists all
        // transactions as subtransactions.
        let running = self.read(|data| if data.takenDuringRecovery { data.subxcnt as u32 } else { data.xcnt });
        Visibility([self.xmin().into_inner(), self.xmax().into_inner(), running])
    }

    /// Returns the first command of this transaction whose changes the snapshot does not see.
    pub fn command(self) -> u32 {
        self.read(|snapshot| snapshot.curcid)
    }

    pub fn xmin(self) -> TransactionId {
        self.read(|snapshot| snapshot.xmin)
    }

    pub fn xmax(self) -> TransactionId {
        self.read(|snapshot| snapshot.xmax)
    }

    /// Whether an MVCC snapshot was taken before a transaction had ended.
    pub fn misses(self, transaction: TransactionId) -> bool {
        // SAFETY: the snapshot is valid.
        unsafe { pg_sys::XidInMVCCSnapshot(transaction, self.as_ptr()) }
    }

    /// Tells the user of a dirty snapshot to wait for the transaction that is deleting a row, or for none if the ID is invalid.
    pub fn report_deleter(self, deleter: TransactionId) {
        assert!(self.is_dirty(), "only a dirty snapshot has output fields");
        // SAFETY: the snapshot is valid, and nothing else refers to it during this call.
        let data = unsafe { &mut *self.as_ptr() };
        (data.xmin, data.xmax, data.speculativeToken) = (pg_sys::InvalidTransactionId, deleter, 0);
    }
}

/// A snapshot that stays registered until this value is dropped, which must happen under the same resource owner.
pub struct RegisteredSnapshot(Snapshot<'static>);

impl RegisteredSnapshot {
    /// Takes a snapshot that sees all committed transactions, at any isolation level.
    pub fn latest() -> Self {
        // SAFETY: the snapshot stays registered as long as its handle can be borrowed from the result.
        Self(unsafe { Snapshot::new(pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot())) })
    }

    /// Takes the snapshot that a new statement of this transaction would get.
    pub fn of_transaction() -> Self {
        // SAFETY: the snapshot stays registered as long as its handle can be borrowed from the result.
        Self(unsafe { Snapshot::new(pg_sys::RegisterSnapshot(pg_sys::GetTransactionSnapshot())) })
    }

    /// Takes the snapshot with which PostgreSQL would read a relation as a system catalog.
    pub fn for_catalog(relation: pg_sys::Oid) -> Self {
        // SAFETY: the snapshot stays registered as long as its handle can be borrowed from the result.
        Self(unsafe { Snapshot::new(pg_sys::RegisterSnapshot(pg_sys::GetNonHistoricCatalogSnapshot(relation))) })
    }

    pub fn get(&self) -> Snapshot<'_> {
        self.0
    }
}

impl Drop for RegisteredSnapshot {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has registered the snapshot, and no borrowed handle remains.
            unsafe { pg_sys::UnregisterSnapshot(self.0.as_ptr()) };
        }
    }
}
