//! Computes the keys of all rows of some data files, including deleted rows, and has the engine make a run of them.

use std::ptr::null_mut;

use arrow_array::{
    RecordBatch,
    cast::AsArray,
    types::{Int32Type, Int64Type},
};
use coldfront_core::{
    index::{
        Target,
        requests::{Coverage, Request},
    },
    quote,
    types::ColumnType,
};
use pgrx::{IntoDatum, PgMemoryContexts, pg_sys};

use super::{
    description::{ColdIndex, Computed, Indexes},
    expressions::as_owner,
    gin,
    part::Part,
};
use crate::{
    convert::target,
    deparse::{table_scan::TableScan, template::Piece},
    engine::{indexes, row_batches::RowBatches, rowid, session},
    error::{OrRaise, Result},
    fdw,
    pg::{
        expressions,
        handles::{OpenRel, OwnedSlot, Rel, SlotKind},
        interrupts, inval, io,
        memory::in_temporary_context,
        node, subxact,
        tree::{Tree, Walk},
    },
    scan::{batch, fill},
    table::{
        lake::Lake,
        lake_queries::{self, Rows},
        validation::expressions::{Kind, kind},
    },
    validity::settings::Settings,
};

/// This many rows share a subtransaction. If it fails, each half gets its own.
const SLICE_ROWS: usize = 1024;
/// After this many errors, all rows of a slice that fails count as failed.
const ERRORS_MAX: usize = 20_000;
/// The engine takes no longer keys.
const KEY_MAX_BYTES: usize = 60_000;
/// All keys of a row in a GIN index have to fit into a frame.
const ROW_KEYS_MAX_BYTES: usize = 64 << 20;

/// The number of a row that the index includes, and its key or keys, unless those cannot be computed.
type Entry = (usize, Option<Vec<u8>>);

struct Computation<'a> {
    lake: &'a Lake,
    index: &'a ColdIndex,
    computed: &'a Computed,
    upload: RowBatches,
    errors: usize,
}

/// Indexes files of the newest state, which are given with their numbers of rows. `check` may end this with an error.
pub fn add(
    (lake, index, computed): (&Lake, &ColdIndex, &Computed),
    target: Target,
    files: &[(String, u64)],
    check: &dyn Fn() -> Result<()>,
) -> Result<Coverage> {
    session::ensure_connected()?;
    // The plans of a function keep the literals that it has read under the session's earlier settings.
    if computed.basis.gaps.is_opaque && computed.basis.settings.is_some() {
        inval::discard_plans();
    }
    let upload = RowBatches::new(vec![target::Target::new(1, ColumnType::Bytea, "key".into())], true);
    let mut work = Computation { lake, index, computed, upload, errors: 0 };
    work.upload.open()?;
    let names = quote::literals(files.iter().map(|(name, _)| name.as_str()));
    // SAFETY: the result is a string.
    let filter = unsafe { in_temporary_context(|| engine_predicate(lake, computed)) };
    // The first row shows that the state still has its file.
    let condition = filter.as_ref().map(|it| format!(" AND (file_row_number = 0 OR {it})")).unwrap_or_default();
    // The name of a file would be most of the bytes of each row.
    let sql = format!(
        "{}, CAST(list_position([{names}], filename) - 1 AS INTEGER), file_row_number FROM {} \
         WHERE filename IN ({names}){condition}",
        fdw::select_list(&computed.inputs, false),
        lake.cold.table
    );
    let mut counts = vec![0; files.len()];
    let add = |rows: &RecordBatch| {
        let numbers = rows.column(rows.num_columns() - 2).as_primitive::<Int32Type>().values();
        let (positions, mut start) = (rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>().values(), 0);
        for slice in numbers.chunk_by(|a, b| a == b).flat_map(|same| same.chunks(SLICE_ROWS)) {
            check()?;
            let (at, range) = (slice[0] as usize, start..start + slice.len());
            let file = rowid::number_of(&files[at].0)?;
            let ids =
                positions[range].iter().map(|position| rowid::pack(file, *position)).collect::<Result<Vec<_>>>()?;
            counts[at] += slice.len() as u64;
            // SAFETY: the computation keeps only counts.
            unsafe { in_temporary_context(|| work.add_rows(&rows.slice(start, slice.len()), &ids)) }?;
            start += slice.len();
        }
        Ok(())
    };
    // SAFETY: only counts are kept.
    unsafe { lake_queries::scan(lake, Rows::WithDeleted, &sql, add) }?;
    work.upload.finish()?;
    // Meanwhile a function may have been replaced, and a commit may have removed a file.
    let current = Indexes::of(lake).and_then(|all| all.find(index.oid, index.variant).cloned());
    let is_unchanged = current.is_some_and(|now| {
        now.definition == index.definition
            && now.computed.as_ref().is_some_and(|it| it.basis.writers == computed.basis.writers)
    });
    let is_complete = |rows: u64, count: u64| is_unchanged && (count == rows || (filter.is_some() && count > 0));
    let complete = files.iter().zip(counts).filter(|((_, rows), count)| is_complete(*rows, *count));
    let files = complete.map(|((name, _), _)| name.clone()).collect();
    indexes::request(&Request::Add { target, files, input: work.upload.input })
}

/// Returns a condition for the engine that every row of a partial index meets. It has the parts of the predicate that cannot
/// fail, and whose values are the same in every session. PostgreSQL still evaluates the whole predicate.
fn engine_predicate(lake: &Lake, computed: &Computed) -> Option<String> {
    let indexes = Indexes::of(lake)?;
    // SAFETY: the state is new, and a condition without parameters needs no more of it.
    let root = unsafe { Tree::new(node::planner_state(null_mut())) };
    let deparse = |part: Tree| {
        (kind(part) == Kind::Comparison).then_some(())?;
        let copy = part.copy();
        for var in copy.own_nodes::<pg_sys::Var>() {
            let attribute = indexes.column(var.varattno())?.foreign_attribute;
            // SAFETY: the node belongs to the copy, and the column of the foreign table has the same type.
            unsafe { (*var.as_ptr()).varattno = attribute };
        }
        let mut deparser = TableScan::new(root, 1, lake.foreign_table, Vec::new());
        let (sql, values) = (deparser.clause(copy).ok()?, deparser.values().clone());
        let text = |piece: &Piece| match piece {
            Piece::Text(text) => Some(text.clone()),
            Piece::Values(at, ty) => {
                let array = values[*at].downcast::<pg_sys::Const>()?.datum()?;
                // SAFETY: the value is an array whose elements have this type.
                unsafe { fill::list(&io::array_elements(array), *ty) }.ok()
            }
            _ => None,
        };
        sql.pieces().iter().map(text).collect::<Option<String>>().map(|text| format!("({text})"))
    };
    let parts: Vec<_> = computed.expressions.predicate().iter().filter_map(deparse).collect();
    (!parts.is_empty()).then(|| parts.join(" AND "))
}

impl Computation<'_> {
    /// A deleted row may fail in an expression, or have a value that its type no longer accepts.
    fn add_rows(&mut self, rows: &RecordBatch, ids: &[u64]) -> Result<()> {
        interrupts::serve();
        let compute = || Settings::apply(self.computed.basis.settings.as_ref(), || self.entries(rows));
        // SAFETY: the entries are an Arrow batch.
        let outcome = unsafe { in_temporary_context(|| subxact::attempt(|| as_owner(self.lake.table, compute))) };
        self.errors += usize::from(outcome.is_none());
        if outcome.is_none() && ids.len() > 1 && self.errors < ERRORS_MAX {
            let (first, second) = ids.split_at(ids.len() / 2);
            self.add_rows(&rows.slice(0, first.len()), first)?;
            return self.add_rows(&rows.slice(first.len(), second.len()), second);
        }
        for (row, key) in outcome.unwrap_or_else(|| (0..ids.len()).map(|row| (row, None)).collect()) {
            let key = key.into_datum();
            self.upload.identify(ids[row]);
            // SAFETY: the only column is a bytea.
            unsafe { self.upload.add_values(|_| key) }?;
        }
        Ok(())
    }

    fn entries(&self, rows: &RecordBatch) -> Vec<Entry> {
        let rows = batch::convert(&self.computed.inputs, false, rows).or_raise();
        let table = OpenRel::open(self.lake.table, pg_sys::NoLock);
        let opened = OpenRel::open(self.index.oid, pg_sys::AccessShareLock).releasing(pg_sys::AccessShareLock);
        let slot = OwnedSlot::new(table.get().descriptor(), SlotKind::Virtual);
        let operand = |part: &Part| match part.expression {
            Some(expression) => expression.as_ptr().cast(),
            None => node::column(1, self.lake.table, part.attribute).cast(),
        };
        // SAFETY: the slot has the table's row type and every input, and the executor's state outlives the expressions.
        unsafe {
            let estate = pg_sys::CreateExecutorState();
            let context = pg_sys::MakePerTupleExprContext(estate);
            (*context).ecxt_scantuple = slot.get().as_ptr();
            let states: Vec<_> =
                self.index.parts.iter().map(|it| pg_sys::ExecInitExpr(operand(it), null_mut())).collect();
            let predicate = pg_sys::ExecInitQual(self.computed.expressions.predicate().as_ptr(), null_mut());
            let (memory, mut key) = ((*context).ecxt_per_tuple_memory, Vec::new());
            let entry = |row| {
                pg_sys::MemoryContextReset(memory);
                slot.get().clear();
                batch::store(&rows, row, slot.get());
                pg_sys::ExecQual(predicate, context).then(|| {
                    let values = states.iter().map(|state| expressions::evaluate(*state, context));
                    let is_encoded =
                        self.encode(opened.get(), &mut key, values.map(|(it, is_null)| (!is_null).then_some(it)));
                    (row, is_encoded.then(|| key.clone()))
                })
            };
            let entries = PgMemoryContexts::For(memory).switch_to(|_| (0..rows.rows).filter_map(entry).collect());
            pg_sys::FreeExecutorState(estate);
            entries
        }
    }

    /// Replaces `key` with what the engine gets for a row, or returns false if the index cannot have its values.
    unsafe fn encode(
        &self,
        opened: Rel<'_>,
        key: &mut Vec<u8>,
        values: impl Iterator<Item = Option<pg_sys::Datum>>,
    ) -> bool {
        // SAFETY: there is a value of the right type for each part of the index.
        unsafe {
            if !self.index.is_gin() {
                return self.index.encode(key, values) && key.len() <= KEY_MAX_BYTES;
            }
            key.clear();
            let mut columns = self.index.parts.iter().zip(values);
            columns.all(|(part, value)| value.is_none_or(|value| gin::Class::new(opened, part).push_keys(value, key)))
                && key.len() <= ROW_KEYS_MAX_BYTES
        }
    }
}
