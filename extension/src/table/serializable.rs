//! Tells PostgreSQL what a SERIALIZABLE transaction reads of a real table, in terms that stay valid when rows move.
//!
//! PostgreSQL attaches predicate locks to tuples, pages and relations, and a cold row has neither a tuple nor a page.
//! If two transactions each read the cold row that the other one changes, PostgreSQL alone could miss the cycle and
//! commit both. A read therefore also locks a page number that is computed from the row's identity, or from the key
//! that it has looked up, and a writer checks the same number.
//!
//! New rows always enter the heap part, where PostgreSQL finds their conflicts itself. Changes of cold rows are the subject
//! of [`dependencies`].

use std::{cell::RefCell, collections::BTreeSet};

use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, IndexScanDesc, Relation},
};

use super::{access::sequential, lake::Lake};
use crate::{
    delta::{dependencies, row_identity, shmem},
    error::OrRaise,
    pg::{
        handles::{OpenRel, Rel, Slot, Snapshot},
        io,
        memory::in_temporary_context,
        predicate::{self, Locks},
        xact,
    },
    txn::joint,
};

thread_local! {
    /// The tables that are tiered by rows and that the transaction has read.
    static HOT_TIERS: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
}

pub fn reset() {
    HOT_TIERS.take();
    dependencies::reset();
}

/// Records the read of a row, which must have all its columns. `None` stands for any rows.
#[pg_guard]
pub extern "C-unwind" fn read(table: Rel<'_>, row: Option<Slot<'_>>, snapshot: Snapshot<'_>) {
    if predicate::is_tracked(snapshot)
        && let Some(lake) = note_use(table)
    {
        let identity = || row.map(|row| row_identity::of(table, row).hash);
        // SAFETY: the predicate locks are in shared memory.
        unsafe { in_temporary_context(|| dependencies::read(lake.foreign_table, lake.delta, snapshot, identity)) };
    }
}

/// Notes that the transaction may read a table.
pub fn note_use(table: Rel<'_>) -> Option<std::rc::Rc<Lake>> {
    // A scan reports the error itself.
    let lake = xact::is_serializable().then(|| Lake::of(table).ok().flatten())??;
    HOT_TIERS.with_borrow_mut(|all| all.extend(lake.keeps_hot_rows.then_some(lake.table.to_u32())));
    Some(lake)
}

/// Begins a sequential, bitmap or TID scan.
pub unsafe extern "C-unwind" fn begin_scan(
    table: Relation,
    snapshot: pg_sys::Snapshot,
    key_count: i32,
    keys: *mut pg_sys::ScanKeyData,
    parallel: pg_sys::ParallelTableScanDesc,
    flags: u32,
) -> pg_sys::TableScanDesc {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        let (table, snapshot) = (Rel::new(table), Snapshot::optional(snapshot));
        if let Some(snapshot) = snapshot {
            read(table, None, snapshot);
        }
        sequential::begin(table, snapshot, key_count, keys, parallel, flags)
    }
}

/// Fails if the rows that a transaction writes to a cold partition may have been read in a partition that is gone now.
pub fn before_write(lake: &Lake) {
    if xact::is_serializable() && lake.cutoff.is_some() {
        joint::refuse_missed_cutover(&lake.cold.table).or_raise();
    }
}

/// An archive pass that shrinks a hot tier moves rows within it, and widens the locks that exist by then. A transaction that
/// has read the former TIDs later must do so itself, and cannot tell who has changed the copies.
pub fn before_commit() {
    let tables = HOT_TIERS.take();
    if tables.is_empty() || !Snapshot::of_transaction(shmem::may_miss_packing) {
        return;
    }
    Snapshot::of_transaction(|snapshot| {
        for table in tables.into_iter().filter_map(|id| OpenRel::try_open(id.into(), pg_sys::AccessShareLock)) {
            let locks = Locks::of(table.get());
            locks.read_all(snapshot);
            locks.miss_all_writers(snapshot);
        }
    });
}

/// Returns the page whose lock stands for a key of a unique B-tree, if its operators have hash functions. Each value comes
/// with its type, or with the invalid OID if that is the index's own.
unsafe fn page_of_key(index: Rel<'_>, key: impl Iterator<Item = (pg_sys::Oid, Datum)>) -> Option<pg_sys::BlockNumber> {
    // SAFETY: the out-pointers are valid, and each value has the type that its hash function expects.
    let hash = |(at, (ty, value)): (usize, (pg_sys::Oid, Datum))| unsafe {
        let column = index.key_column(at);
        let (family, own) = (column.family, column.input_type);
        // An array or a row can have a hash function that its elements lack.
        let is_polymorphic = pg_sys::get_typtype(own) as u8 == pg_sys::TYPTYPE_PSEUDO && own != pg_sys::ANYENUMOID;
        let functions = |ty| {
            let equals = pg_sys::get_opfamily_member(family, own, ty, pg_sys::BTEqualStrategyNumber as i16);
            let (mut left, mut right) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
            pg_sys::get_op_hash_functions(equals, &raw mut left, &raw mut right).then_some((left, right))
        };
        let (stored, _) = functions(own).filter(|_| !is_polymorphic)?;
        let (_, function) =
            functions(if ty == pg_sys::InvalidOid { own } else { ty }).filter(|(left, _)| *left == stored)?;
        let hash = pg_sys::OidFunctionCall1Coll(function, column.collation, value);
        Some((hash.value() as u32).to_le_bytes())
    };
    // SAFETY: the hashes are numbers.
    let hashes: Vec<_> = unsafe { in_temporary_context(|| key.enumerate().map(hash).collect::<Option<_>>()) }?;
    Some(predicate::page_of(io::hash(hashes.as_flattened())))
}

/// Locks the key that a scan looks up, and returns whether it did. The scan then need not lock pages. Those of a heap part
/// are so few that they would make all lookups conflict with all new versions of cold rows.
#[pg_guard]
pub unsafe extern "C-unwind" fn read_key(scan: IndexScanDesc) -> bool {
    // SAFETY: the scan has its keys, and its index is open.
    unsafe {
        let (index, count) = (Rel::new((*scan).indexRelation), (*scan).numberOfKeys as usize);
        if !is_key(index) || count != index.index_form().key_count {
            return false;
        }
        let keys = std::slice::from_raw_parts((*scan).keyData, count);
        // The upper half of the flags belongs to the access method.
        let is_equality = |(key, column): (&pg_sys::ScanKeyData, i16)| {
            (key.sk_attno, u32::from(key.sk_strategy), key.sk_flags as u16)
                == (column, pg_sys::BTEqualStrategyNumber, 0)
        };
        let values = keys.iter().map(|key| (key.sk_subtype, key.sk_argument));
        let page = keys.iter().zip(1..).all(is_equality).then(|| page_of_key(index, values)).flatten();
        page.inspect(|page| Locks::of(index).read(*page, Snapshot::new((*scan).xs_snapshot))).is_some()
    }
}

/// Records a conflict with the transactions that have looked up a key that is being inserted.
#[pg_guard]
pub unsafe extern "C-unwind" fn write_key(index: Rel<'_>, values: *mut Datum, nulls: *mut bool) {
    // SAFETY: the arrays have an entry for each column of the index.
    unsafe {
        let columns = 0..index.index_form().key_count;
        if is_key(index)
            && columns.clone().all(|at| !*nulls.add(at))
            && let Some(page) = page_of_key(index, columns.map(|at| (pg_sys::InvalidOid, *values.add(at))))
        {
            Locks::of(index).write(page);
        }
    }
}

fn is_key(index: Rel<'_>) -> bool {
    index.index_form().is_unique && index.class().relam == pg_sys::BTREE_AM_OID
}
