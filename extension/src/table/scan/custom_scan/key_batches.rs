//! Fetches the cold rows for a whole batch of a nested loop's [outer rows](super::outer_rows), and hands them out by key.
//!
//! The rows are found by the hash of the key. The scan evaluates all conditions itself, so collisions do no harm.

use std::collections::HashMap;

use pgrx::pg_sys::{self, Datum};

use super::{outer_rows::OuterRows, table_scan::TableScan};
use crate::{
    delta::bulk::spool::{Position, Spool},
    error::Result,
    pg::{
        expressions,
        handles::Slot,
        interrupts,
        memory::{Memory, in_temporary_context},
        tree::Tree,
    },
    scan::comparisons::{self, Equality},
    table::{access::old_rows, scan::cold_scan::ColdScan, tid},
};

/// With more rows for each key than this, a batch that exceeds the memory gains nothing over a query for each key.
const ROWS_PER_KEY_MAX: usize = 10_000;
/// Rows in the temporary file still need 24 bytes of memory each.
const SPILLED_ROWS_MAX: usize = 4 << 20;

/// A condition `column = parameter`.
struct Key {
    equality: Equality<'static>,
    parameter: usize,
    /// The attribute of the outer row that the parameter stands for.
    outer: i16,
    /// The hash functions of the column and of the parameter.
    hashes: [pg_sys::Oid; 2],
}

#[derive(Clone, Copy)]
pub enum Stored {
    InMemory(pg_sys::HeapTuple),
    Spilled(Position),
}

pub type Row = (u64, Stored);

pub struct KeyBatches {
    join: Tree<'static, pg_sys::NestLoopState>,
    keys: Vec<Key>,
    batch: Option<u64>,
    memory: Option<Memory<'static>>,
    rows: HashMap<u64, Vec<Row>>,
    /// The rows that exceed the memory of a hash table.
    spool: Spool,
    /// A batch had too many rows. Each key then has enough of them to be worth a query.
    has_overflowed: bool,
    /// No other condition depends on the outer row, so a batch has no more rows than its scans would find.
    has_only_keys: bool,
}

/// If an expression is a parameter that a join sets, returns its number and the attribute of the outer row.
fn supplied(join: Tree<pg_sys::NestLoopState>, value: Tree) -> Option<(usize, i16)> {
    let value = value.unlabeled().downcast::<pg_sys::Param>()?;
    (value.paramkind() == pg_sys::ParamKind::PARAM_EXEC).then_some(())?;
    let all = join.plan_state().plan().expect_kind::<pg_sys::NestLoop>().nest_params();
    let own = all.iter().find(|it| it.paramno() == value.paramid())?;
    Some((value.paramid() as usize, own.paramval().expect_kind::<pg_sys::Var>().varattno()))
}

impl KeyBatches {
    /// Returns `None` unless the join supplies a key of the scan.
    ///
    /// # Safety
    /// The scan of `relid` with these conditions is on the inner side of the join. The result is used only while that scan
    /// runs, and with slots of its row type.
    pub unsafe fn new(
        join: Tree<'static, pg_sys::NestLoopState>,
        relid: pg_sys::Index,
        conditions: &[Tree<'static>],
    ) -> Option<Self> {
        let key = |condition: &Tree<'static>| {
            let equality = comparisons::equality(*condition, relid)?;
            let (parameter, outer) = supplied(join, equality.value)?;
            Some(Key { hashes: equality.batch_hashes()?, equality, parameter, outer })
        };
        let keys: Vec<_> = conditions.iter().filter_map(key).collect();
        let has_only_keys = conditions.iter().filter(|it| expressions::comes_from_nodes(**it)).count() == keys.len();
        let (batch, memory, rows, spool, has_overflowed) = Default::default();
        (!keys.is_empty()).then_some(Self { join, keys, batch, memory, rows, spool, has_overflowed, has_only_keys })
    }

    /// # Safety
    /// The result is not used after the join has gone on to its outer side.
    unsafe fn outer<'a>(&self) -> &'a OuterRows {
        // SAFETY: the join is running its inner side, as `new` requires.
        unsafe { OuterRows::of(self.join) }
    }

    /// Returns the number of later outer rows that one query could serve in place of an index.
    pub fn remaining_keys(&self) -> usize {
        // SAFETY: the rows are only used within this call.
        if self.has_only_keys && !self.has_overflowed { unsafe { self.outer() }.remaining() } else { 0 }
    }

    /// Whether a query has already fetched the rows for the current outer row.
    pub fn has_current_rows(&self) -> bool {
        // SAFETY: the rows are only used within this call.
        self.batch.is_some() && !self.has_overflowed && self.batch == unsafe { self.outer() }.batch()
    }

    /// Stores a row of the current batch in a slot, and returns its ID.
    ///
    /// # Safety
    /// The row comes from the last call of [`Self::rows`].
    pub unsafe fn store(&self, table: pg_sys::Oid, (id, row): Row, slot: Slot<'static>) -> Result<u64> {
        // SAFETY: a row lives until the next batch, and the spool has rows of the same type.
        unsafe {
            match row {
                Stored::InMemory(row) => pg_sys::ExecForceStoreHeapTuple(row, slot.as_ptr(), false),
                // A plan that uses the version of a row reads all its columns.
                Stored::Spilled(position) => old_rows::store_spooled(table, id, &mut self.spool.read(position)?, slot),
            }
        }
        slot.set_tid(tid::of_row(id));
        slot.set_table(table);
        Ok(id)
    }

    /// Returns the values that an expression will have in at most `count` outer rows from the current one on, if they are known.
    pub fn upcoming(&self, expression: Tree<'static>, count: usize) -> Option<Vec<Option<Datum>>> {
        // SAFETY: the rows are only used within this call.
        let ((_, attribute), outer) = (supplied(self.join, expression)?, unsafe { self.outer() });
        outer.batch().map(|_| outer.values(attribute, count))
    }

    /// Returns the candidates for the current outer row, or `None` if it needs a query of its own. `open` begins a scan with
    /// the given conditions.
    pub fn rows(
        &mut self,
        node: TableScan,
        conditions: &[Tree<'static>],
        open: impl FnOnce(&[Tree<'static>]) -> ColdScan,
    ) -> Result<Option<Vec<Row>>> {
        // SAFETY: the rows are only used within this call.
        let outer = unsafe { self.outer() };
        if outer.batch().is_some() && !self.has_overflowed && self.batch != outer.batch() {
            if let Some(previous) = self.memory.take() {
                // SAFETY: the rows of the previous batch are about to be replaced.
                unsafe { pg_sys::MemoryContextDelete(previous.as_ptr()) };
            }
            let memory = *self.memory.insert(node.memory().child(c"coldfront key batch"));
            let fixed = conditions.iter().copied().filter(|condition| !expressions::comes_from_nodes(*condition));
            // SAFETY: the attribute of the outer rows has the type of its parameter, and each key has hash functions.
            let list = |key: &Key| unsafe {
                key.equality.with_any(outer.values(key.outer, usize::MAX).into_iter().flatten().collect())
            };
            // SAFETY: a scan copies its conditions to the memory context of its own plan.
            let scan =
                unsafe { in_temporary_context(|| open(&fixed.chain(self.keys.iter().map(list)).collect::<Vec<_>>())) };
            self.batch = outer.batch();
            self.read(scan, node.slot(), memory, SPILLED_ROWS_MAX.min(outer.remaining() * ROWS_PER_KEY_MAX))?;
        }
        if outer.batch().is_none() || self.has_overflowed {
            return Ok(None);
        }
        // SAFETY: the join has set its parameters for the current outer row.
        let hash = unsafe {
            self.hash(1, |key| {
                let parameter = &*(*node.estate().as_ptr()).es_param_exec_vals.add(key.parameter);
                (!parameter.isnull).then_some(parameter.value)
            })
        };
        Ok(Some(hash.and_then(|hash| self.rows.get(&hash)).cloned().unwrap_or_default()))
    }

    fn read(&mut self, mut scan: ColdScan, slot: Slot<'static>, memory: Memory<'_>, spilled_max: usize) -> Result<()> {
        (self.rows, self.spool) = Default::default();
        // SAFETY: the slot has a row of the table after each fetch.
        unsafe {
            let (mut room, mut spilled) = (pg_sys::get_hash_memory_limit() as isize, 0);
            while spilled <= spilled_max
                && let Some(id) = scan.next(slot)?
            {
                interrupts::serve();
                let hash = self.hash(0, |key| slot.column(key.equality.attribute));
                let stored = if room > 0 {
                    let copy = memory.run(|| pg_sys::ExecCopySlotHeapTuple(slot.as_ptr()));
                    room -= (*copy).t_len as isize + size_of::<pg_sys::HeapTupleData>() as isize;
                    Stored::InMemory(copy)
                } else {
                    let position = self.spool.next_position();
                    slot.deform_all();
                    self.spool.push(id, slot)?;
                    spilled += 1;
                    Stored::Spilled(position)
                };
                self.rows.entry(hash.unwrap_or_default()).or_default().push((id, stored));
            }
            self.has_overflowed = spilled > spilled_max;
        }
        scan.close();
        Ok(())
    }

    unsafe fn hash(&self, side: usize, value: impl Fn(&Key) -> Option<Datum>) -> Option<u64> {
        let add = |seed: u64, key: &Key| {
            // SAFETY: the value has the type of this side of the operator.
            let hash = unsafe { pg_sys::OidFunctionCall1Coll(key.hashes[side], key.equality.collation, value(key)?) };
            Some(seed.rotate_left(21) ^ u64::from(hash.value() as u32))
        };
        // SAFETY: the hash is a number.
        unsafe { in_temporary_context(|| self.keys.iter().try_fold(0, add)) }
    }
}
