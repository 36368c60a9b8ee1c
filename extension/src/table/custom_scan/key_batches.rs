//! Fetches the cold rows for a whole batch of a nested loop's [outer rows](super::outer_rows), and hands them out by key.
//!
//! The rows are found by the hash of the key. The scan evaluates all conditions itself, so collisions do no harm.

use std::collections::HashMap;

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Datum, NodeTag as Tag, ScanState},
};

use super::outer_rows::OuterRows;
use crate::{
    error::Result,
    pg::{
        expressions, interrupts,
        memory::{self, in_temporary_context},
        node,
    },
    table::{
        cold_scan::ColdScan,
        comparisons::{self, Equality},
    },
};

/// A condition `column = parameter`.
struct Key {
    equality: Equality,
    parameter: usize,
    /// The attribute of the outer row that the parameter stands for.
    outer: i16,
    /// The hash functions of the column and of the parameter.
    hashes: [pg_sys::Oid; 2],
}

pub type Row = (u64, pg_sys::HeapTuple);

pub struct KeyBatches {
    join: *mut pg_sys::NestLoopState,
    keys: Vec<Key>,
    batch: Option<u64>,
    memory: pg_sys::MemoryContext,
    rows: HashMap<u64, Vec<Row>>,
    /// The rows of a batch did not fit into memory. Each key then has enough rows to be worth a query.
    has_overflowed: bool,
}

/// If an expression is a parameter that a join sets, returns its number and the attribute of the outer row.
unsafe fn supplied(join: *mut pg_sys::NestLoopState, value: *mut pg_sys::Node) -> Option<(usize, i16)> {
    // SAFETY: each cast follows a check of the tag, and the value of a loop's parameter is a column of its outer side.
    unsafe {
        let value = &*node::cast::<pg_sys::Param, _>(comparisons::unlabeled(value), Tag::T_Param)?;
        (value.paramkind == pg_sys::ParamKind::PARAM_EXEC).then_some(())?;
        let all = node::members::<pg_sys::NestLoopParam>((*(*join).js.ps.plan.cast::<pg_sys::NestLoop>()).nestParams);
        let own = all.into_iter().find(|it| (**it).paramno == value.paramid)?;
        Some((value.paramid as usize, (*(*own).paramval).varattno))
    }
}

impl KeyBatches {
    /// Returns `None` unless the join supplies a key of the scan.
    ///
    /// # Safety
    /// The scan of `relid` with these conditions is on the inner side of the initialized join.
    pub unsafe fn new(
        join: *mut pg_sys::NestLoopState,
        relid: pg_sys::Index,
        conditions: &[*mut pg_sys::Node],
    ) -> Option<Self> {
        // SAFETY: the conditions are expressions.
        unsafe {
            let key = |condition: &*mut pg_sys::Node| {
                let equality = comparisons::equality(*condition, relid)?;
                let (parameter, outer) = supplied(join, equality.value)?;
                Some(Key { hashes: equality.batch_hashes()?, equality, parameter, outer })
            };
            let keys: Vec<_> = conditions.iter().filter_map(key).collect();
            let (memory, rows) = (std::ptr::null_mut(), HashMap::new());
            (!keys.is_empty()).then_some(Self { join, keys, batch: None, memory, rows, has_overflowed: false })
        }
    }

    /// Returns the values that an expression will have in at most `count` outer rows from the current one on, if they are known.
    ///
    /// # Safety
    /// The join is running its inner side, to which the expression belongs.
    pub unsafe fn upcoming(&self, expression: *mut pg_sys::Node, count: usize) -> Option<Vec<Option<Datum>>> {
        // SAFETY: the outer rows have the attribute of each parameter.
        unsafe {
            let ((_, attribute), outer) = (supplied(self.join, expression)?, OuterRows::of(self.join));
            outer.batch().map(|_| outer.values(attribute, count))
        }
    }

    /// Returns the candidates for the current outer row, or `None` if it needs a query of its own. `open` begins a scan with
    /// the given conditions.
    ///
    /// # Safety
    /// The node is running, and the slot has its row type.
    pub unsafe fn rows(
        &mut self,
        (node, slot): (&ScanState, *mut pg_sys::TupleTableSlot),
        conditions: &[*mut pg_sys::Node],
        open: impl FnOnce(&[*mut pg_sys::Node]) -> ColdScan,
    ) -> Result<Option<Vec<Row>>> {
        // SAFETY: the join has set its parameters for the current outer row.
        unsafe {
            let (outer, estate) = (OuterRows::of(self.join), &*node.ps.state);
            if outer.batch().is_some() && !self.has_overflowed && self.batch != outer.batch() {
                if !self.memory.is_null() {
                    pg_sys::MemoryContextDelete(self.memory);
                }
                self.memory = memory::child_of(estate.es_query_cxt, c"coldfront key batch");
                let fixed = conditions.iter().copied().filter(|condition| !expressions::comes_from_nodes(*condition));
                let list = |key: &Key| {
                    key.equality.with_any(outer.values(key.outer, usize::MAX).into_iter().flatten().collect())
                };
                let scan = in_temporary_context(|| open(&fixed.chain(self.keys.iter().map(list)).collect::<Vec<_>>()));
                self.batch = outer.batch();
                self.read(scan, slot)?;
            }
            if outer.batch().is_none() || self.has_overflowed {
                return Ok(None);
            }
            let hash = self.hash(1, |key| {
                let parameter = &*estate.es_param_exec_vals.add(key.parameter);
                (!parameter.isnull).then_some(parameter.value)
            });
            Ok(Some(hash.and_then(|hash| self.rows.get(&hash)).cloned().unwrap_or_default()))
        }
    }

    unsafe fn read(&mut self, mut scan: ColdScan, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        self.rows.clear();
        // SAFETY: the slot has a row of the table after each fetch.
        unsafe {
            let mut room = pg_sys::get_hash_memory_limit() as isize;
            while room > 0
                && let Some(id) = scan.next(slot)?
            {
                interrupts::serve();
                let hash = self.hash(0, |key| {
                    let mut is_null = false;
                    Some(pg_sys::slot_getattr(slot, key.equality.attribute.into(), &raw mut is_null))
                        .filter(|_| !is_null)
                });
                let copy = PgMemoryContexts::For(self.memory).switch_to(|_| pg_sys::ExecCopySlotHeapTuple(slot));
                self.rows.entry(hash.unwrap_or_default()).or_default().push((id, copy));
                room -= (*copy).t_len as isize + size_of::<pg_sys::HeapTupleData>() as isize;
            }
            self.has_overflowed = room <= 0;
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
        in_temporary_context(|| self.keys.iter().try_fold(0, add))
    }
}
