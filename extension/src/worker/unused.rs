//! Remembers the databases that lack the extension, so that no further worker visits them, and those that use no
//! table of another database.
//!
//! A launcher cannot read the catalogs of a database, so the first worker reports what it has found. All findings lapse
//! whenever a database could have gained the extension.

use std::{
    cell::Cell,
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
};

use pgrx::{
    PGRXSharedMemory, PgAtomic,
    bgworkers::BackgroundWorker,
    pg_guard,
    pg_sys::{self, NodeTag as Tag, Oid},
};

use crate::{
    catalog::installation,
    pg::{inval, process, tree::Tree},
};

/// Any further databases are simply visited.
const FINDINGS_MAX: usize = 4096;
/// With 10,000 tables in the cluster, a database is visited needlessly for one table in 50.
const TABLE_WORDS: usize = 8192;

type Findings = [AtomicU64; FINDINGS_MAX];

struct Shared {
    generation: AtomicU32,
    /// Each has the generation in which it is valid, and the OID of a database.
    findings: Findings,
    /// The same for the databases that own all their tables.
    owners: Findings,
    /// A Bloom filter of the tables that those have. Two databases can both take themselves for the owner of one table.
    tables: [AtomicU64; TABLE_WORDS],
}

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Shared {}

// SAFETY: no other shared memory object has this name.
static SHARED: PgAtomic<Shared> = unsafe { PgAtomic::new(c"coldfront unused databases") };

thread_local! {
    static MAY_INSTALL: Cell<bool> = const { Cell::new(false) };
    /// This transaction commits a prepared one, in a database that has lacked the extension so far.
    static COMMITS_PREPARED: Cell<bool> = const { Cell::new(false) };
}

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(
        SHARED = Shared {
            generation: 1.into(),
            findings: [const { AtomicU64::new(0) }; FINDINGS_MAX],
            owners: [const { AtomicU64::new(0) }; FINDINGS_MAX],
            tables: [const { AtomicU64::new(0) }; TABLE_WORDS]
        }
    );
}

fn generation_of(finding: u64) -> u32 {
    (finding >> 32) as u32
}

/// Runs `connect`, and records it if that database lacks the extension. The generation is read first, so that a finding
/// which CREATE EXTENSION overtakes is never valid.
pub(super) fn note_while(connect: impl FnOnce()) {
    note_if(&SHARED.get().findings, || {
        connect();
        !BackgroundWorker::transaction(installation::is_present)
    });
}

/// Runs `examine`, and records it if that finds no table of another database in this one.
pub(super) fn note_owner_if(examine: impl FnOnce() -> bool) {
    note_if(&SHARED.get().owners, examine);
}

/// Records that this database has the table with a UUID.
pub(super) fn note_table(uuid: &str) {
    let (word, bit) = table_bit(process::database(), uuid);
    word.fetch_or(bit, SeqCst);
}

fn table_bit(database: Oid, uuid: &str) -> (&'static AtomicU64, u64) {
    let mut hasher = DefaultHasher::new();
    (database.to_u32(), uuid).hash(&mut hasher);
    let hash = hasher.finish();
    (&SHARED.get().tables[(hash / 64) as usize % TABLE_WORDS], 1 << (hash % 64))
}

fn note_if(findings: &Findings, examine: impl FnOnce() -> bool) {
    let generation = SHARED.get().generation.load(SeqCst);
    if examine() {
        let finding = (u64::from(generation) << 32) | u64::from(process::database().to_u32());
        let replace = |former| (former == finding || generation_of(former) < generation).then_some(finding);
        findings.iter().find(|slot| slot.try_update(SeqCst, SeqCst, replace).is_ok());
    }
}

/// Returns the databases that may have the extension.
pub(super) fn without_unused(databases: Vec<Oid>) -> Vec<Oid> {
    without(&SHARED.get().findings, databases)
}

/// Returns the databases that may use a table of another one, or may have the table with a UUID.
pub(super) fn without_strangers(databases: Vec<Oid>, uuid: Option<&str>) -> Vec<Oid> {
    let mut databases = without_unused(databases);
    // A finding is recorded after its tables, so it must be read before them.
    let unknown = without(&SHARED.get().owners, databases.clone());
    let may_have =
        |database| uuid.map(|uuid| table_bit(database, uuid)).is_some_and(|(word, bit)| word.load(SeqCst) & bit != 0);
    databases.retain(|database| unknown.contains(database) || may_have(*database));
    databases
}

fn without(findings: &Findings, mut databases: Vec<Oid>) -> Vec<Oid> {
    let generation = SHARED.get().generation.load(SeqCst);
    let findings = findings.iter().map(|slot| slot.load(SeqCst));
    let found: std::collections::HashSet<_> =
        findings.filter(|finding| generation_of(*finding) == generation).map(|finding| finding as u32).collect();
    databases.retain(|database| !found.contains(&database.to_u32()));
    databases
}

pub(super) fn forget() {
    SHARED.get().generation.fetch_add(1, SeqCst);
}

/// Notes a statement that can give a database the extension. A new database can have the OID of a former one.
pub fn note_statement(statement: Tree) {
    let is_commit =
        |end: Tree<pg_sys::TransactionStmt>| end.kind() == pg_sys::TransactionStmtKind::TRANS_STMT_COMMIT_PREPARED;
    if matches!(statement.tag(), Tag::T_CreateExtensionStmt | Tag::T_CreatedbStmt) {
        MAY_INSTALL.set(true);
    } else if statement.downcast().is_some_and(is_commit) {
        COMMITS_PREPARED.set(!has_extension());
    }
}

/// Asks whether COMMIT PREPARED has installed the extension. Some applications commit every transaction in that way.
pub fn before_commit() {
    if COMMITS_PREPARED.get() && has_extension() {
        MAY_INSTALL.set(true);
    }
}

#[pg_guard]
extern "C-unwind" fn has_extension() -> bool {
    inval::accept();
    installation::is_present()
}

/// Runs when the outcome of a transaction is visible to others.
pub fn end_transaction(committed: bool) {
    // An error after COMMIT PREPARED does not undo it.
    let is_unknown = COMMITS_PREPARED.take() && !committed;
    if MAY_INSTALL.take() || is_unknown {
        forget();
    }
}
