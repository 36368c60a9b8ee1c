//! Keeps the columns of a heap's block ranges in the cache of decoded columns, and adds them to the inputs of later
//! statements. See `docs/internals/hot-rows.md`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{ArrowError, SchemaRef};
use arrow_select::{concat::concat_batches, filter::filter_record_batch};
use coldfront_core::block_ranges::{Attach, Range, State, Test};
use metrics::counter;

use super::{Input, InputError, SPOOL_MEMORY_BYTES};
use crate::cache::{Admission, Cached, Columns, Key};
use crate::metrics as names;

/// These serve to estimate the size of a column that has not been cached before.
const ROWS_PER_BLOCK: u64 = 64;
const TEXT_BYTES: usize = 32;
/// The rows that pass are copied only if they are at most this part of a range. The statement discards the others anyway.
const COPIED_SHARE: usize = 4;
const JOINED_RANGES: usize = 32;

struct RangeColumn {
    values: ArrayRef,
    /// This is set for integers, dates and times.
    bounds: Option<RangeInclusive<i64>>,
}

impl Cached for RangeColumn {
    fn memory_bytes(&self) -> u64 {
        self.values.get_array_memory_size() as u64
    }
}

enum Integers<'a> {
    Narrow(&'a [i32]),
    Wide(&'a [i64]),
}

/// A NULL has an arbitrary value here, which at worst lets its row pass.
fn integers(array: &dyn Array) -> Option<Integers<'_>> {
    None.or_else(|| Some(Integers::Narrow(array.as_primitive_opt::<Int32Type>()?.values())))
        .or_else(|| Some(Integers::Narrow(array.as_primitive_opt::<Date32Type>()?.values())))
        .or_else(|| Some(Integers::Wide(array.as_primitive_opt::<Int64Type>()?.values())))
        .or_else(|| Some(Integers::Wide(array.as_primitive_opt::<TimestampMicrosecondType>()?.values())))
}

fn within<T: Copy + Into<i64>>(values: &[T], range: &RangeInclusive<i64>) -> BooleanBuffer {
    let (low, span) = (*range.start(), range.end().abs_diff(*range.start()));
    BooleanBuffer::collect_bool(values.len(), |at| values[at].into().wrapping_sub(low).cast_unsigned() <= span)
}

impl RangeColumn {
    /// Copies the values, because those of a batch would keep its whole message in memory.
    fn new(array: &dyn Array) -> Result<Self, ArrowError> {
        let values = arrow_select::take::take(array, &UInt32Array::from_iter_values(0..array.len() as u32), None)?;
        let bounds = integers(&values).and_then(|integers| match integers {
            Integers::Narrow(all) => Some((*all.iter().min()?).into()..=(*all.iter().max()?).into()),
            Integers::Wide(all) => Some(*all.iter().min()?..=*all.iter().max()?),
        });
        Ok(Self { values, bounds })
    }

    /// Returns those of some rows that may pass a test.
    fn narrow(&self, rows: BooleanBuffer, test: &Test) -> BooleanBuffer {
        match test {
            Test::Within(ranges) if let Some((integers, bounds)) = integers(&self.values).zip(self.bounds.as_ref()) => {
                let mut passing = BooleanBuffer::new_unset(rows.len());
                for range in ranges.iter().filter(|it| it.start() <= bounds.end() && it.end() >= bounds.start()) {
                    passing |= &match integers {
                        _ if range.contains(bounds.start()) && range.contains(bounds.end()) => return rows,
                        Integers::Narrow(values) => within(values, range),
                        Integers::Wide(values) => within(values, range),
                    };
                }
                &passing & &rows
            }
            Test::Text(all) if let Some(texts) = self.values.as_string_opt::<i32>() => {
                BooleanBuffer::collect_bool(rows.len(), |at| {
                    rows.value(at) && all.iter().any(|it| it == texts.value(at))
                })
            }
            _ => rows,
        }
    }
}

type Tests = Arc<[(usize, Test)]>;

/// The cached columns of a range, and the tests of its statement.
struct Rows(Vec<Arc<RangeColumn>>, Tests);

/// A range that the client will send for the cache.
pub(super) struct Wanted {
    cache: Arc<Columns>,
    admission: Admission,
    keys: Vec<Key>,
    tests: Tests,
}

/// What an input holds without spooling it.
#[derive(Default)]
pub(super) struct Held {
    /// The size of the copied rows, which is limited like that of a spool.
    copied: usize,
    /// The size of the columns that it has added to the cache. It keeps them in memory even if they are evicted.
    added: u64,
}

/// A refusal is noted for the columns together, because the others are still of use without the one that has caused it.
fn joint_key(keys: &[Key]) -> Key {
    keys.iter().copied().fold(Key::default(), Key::plus).child("refused")
}

impl Wanted {
    /// Returns the batches that replace the one that has arrived, unless that has to be spooled.
    pub(super) fn keep(self, batch: &RecordBatch, held: &mut Held) -> Option<Vec<RecordBatch>> {
        let mut columns = Vec::new();
        for (key, array) in self.keys.iter().zip(batch.columns()) {
            let column = Arc::new(RangeColumn::new(array).ok()?);
            counter!(names::DECODED_COLUMNS).increment(1);
            held.added += column.memory_bytes();
            self.cache.add(&self.admission, *key, &column);
            columns.push(column);
        }
        let is_cached = self.keys.iter().all(|key| self.cache.get::<RangeColumn>(*key).is_some());
        let batches = select(batch.schema_ref(), &[Rows(columns, self.tests)], held).ok()?;
        let is_copied = batches.iter().all(|it| it.num_rows() < batch.num_rows());
        (is_copied || (is_cached && held.added <= self.cache.capacity())).then_some(batches)
    }

    pub(super) fn refuse(self) {
        self.cache.refuse(joint_key(&self.keys));
    }
}

enum Found {
    Cached(Rows),
    Wanted(Wanted),
    Missing,
}

fn find(
    cache: &Arc<Columns>,
    (schema, columns, tests): (&SchemaRef, &[Key], &Tests),
    range: Range,
    may_want: bool,
) -> Found {
    let name = [range.first.into(), range.blocks.into(), range.lsn].map(u64::to_le_bytes);
    let keys = Vec::from_iter(columns.iter().map(|column| column.child(name.as_flattened())));
    let cached: Option<Vec<_>> = keys.iter().map(|key| cache.get(*key)).collect();
    if cached.is_none() && (!may_want || cache.is_refused(joint_key(&keys))) {
        return Found::Missing;
    }
    let widths = schema.fields().iter().map(|field| field.data_type().primitive_width().unwrap_or(TEXT_BYTES));
    let sizes = widths.map(|width| width as u64 * ROWS_PER_BLOCK * u64::from(range.blocks));
    match (cached, cache.admit(&Vec::from_iter(keys.iter().copied().zip(sizes)))) {
        (Some(columns), _) => Found::Cached(Rows(columns, tests.clone())),
        (None, Some((admission, _))) => {
            Found::Wanted(Wanted { cache: cache.clone(), admission, keys, tests: tests.clone() })
        }
        (None, None) => Found::Missing,
    }
}

/// Returns batches that have at least the rows that pass their tests.
fn select(schema: &SchemaRef, ranges: &[Rows], held: &mut Held) -> Result<Vec<RecordBatch>, ArrowError> {
    let (mut whole, mut copied) = (Vec::new(), Vec::new());
    for Rows(columns, tests) in ranges {
        let batch = RecordBatch::try_new(schema.clone(), columns.iter().map(|it| it.values.clone()).collect())?;
        let mut rows = BooleanBuffer::new_set(batch.num_rows());
        for (column, test) in tests.iter().filter_map(|(at, test)| Some((columns.get(*at)?, test))) {
            if rows.count_set_bits() > 0 {
                rows = column.narrow(rows, test);
            }
        }
        let count = rows.count_set_bits();
        if count > 0 && (count * COPIED_SHARE > batch.num_rows() || held.copied >= SPOOL_MEMORY_BYTES) {
            whole.push(batch);
        } else if count > 0 {
            let passing = filter_record_batch(&batch, &BooleanArray::from(rows))?;
            held.copied += passing.get_array_memory_size();
            copied.push(passing);
        }
    }
    // DuckDB has a fixed cost for each batch.
    for some in copied.chunks(JOINED_RANGES) {
        whole.push(concat_batches(schema, some)?);
    }
    Ok(whole)
}

/// Returns the state of each range, or `None` if too many are missing.
pub fn attach(cache: &Arc<Columns>, input: &Input, request: &Attach) -> Result<Option<Vec<State>>, InputError> {
    let (schema, mut states, mut cached, mut wanted) = (input.schema()?, Vec::new(), Vec::new(), Vec::new());
    for table in &request.tables {
        let columns = Vec::from_iter(table.columns.iter().map(|name| Key::default().child(name)));
        let tests = Tests::from(&table.tests[..]);
        for range in &table.ranges {
            states.push(match find(cache, (&schema, &columns, &tests), *range, request.may_want) {
                Found::Cached(rows) => {
                    cached.push(rows);
                    State::Cached
                }
                Found::Wanted(range) => {
                    wanted.push(range);
                    State::Wanted
                }
                Found::Missing => State::Missing,
            });
        }
    }
    if states.len() - cached.len() - wanted.len() > request.missing_max {
        return Ok(None);
    }
    counter!(names::COLUMN_CACHE_HITS).increment((cached.len() * schema.fields().len()) as u64);
    let mut held = Held::default();
    let batches =
        select(&schema, &cached, &mut held).map_err(|e| InputError::new(format!("could not use cached rows: {e}")))?;
    input.attach(batches, wanted, held)?;
    Ok(Some(states))
}
