//! The functions that `shim/scan.hpp` and `shim/aggregates.hpp` call.

use std::cmp::Ordering;
use std::mem::MaybeUninit;
use std::sync::Arc;

use coldfront_core::conversion::{self, Conversion};
use roaring::RoaringTreemap;

use super::file_system::Reader;
use super::{Call, Output, Text, slice};
use crate::duckdb::Error;
use crate::duckdb::table_scan::{Comparison, FileCursor, Filter, RegisteredScan, Scalar, ScanFile, TableScan, Target};

pub(super) type Scan = Arc<dyn TableScan>;
pub(super) type Cursor = Box<dyn FileCursor>;
pub(super) type File = Arc<dyn ScanFile>;

struct Conversions(Vec<Conversion>);

/// The first of DuckDB's virtual columns is `filename`.
const FILE_NAME_COLUMN: u64 = 1 << 63;
/// The parent ID of top-level columns, and the ID of a field that the table does not have.
const ROOT_FIELD: i32 = i32::MIN;
const UNKNOWN_FIELD: i32 = -1;

#[repr(u8)]
enum ScalarKind {
    None,
    Integer,
    Float,
    Bytes,
}

#[repr(C)]
pub(super) struct RawScalar<'a> {
    kind: ScalarKind,
    low: u64,
    high: i64,
    real: f64,
    bytes: Text<'a>,
}

impl<'a> RawScalar<'a> {
    fn new(value: &'a Option<Scalar>) -> Self {
        let null = Self { kind: ScalarKind::None, low: 0, high: 0, real: 0.0, bytes: Text::new(&[]) };
        match value {
            None => null,
            Some(Scalar::Integer(n)) => {
                Self { kind: ScalarKind::Integer, low: *n as u64, high: (n >> 64) as i64, ..null }
            }
            Some(Scalar::Float(real)) => Self { kind: ScalarKind::Float, real: *real, ..null },
            Some(Scalar::Bytes(bytes)) => Self { kind: ScalarKind::Bytes, bytes: Text::new(bytes), ..null },
        }
    }

    /// Returns None for values that cannot be compared.
    pub(super) fn value(&self) -> Option<Scalar> {
        match self.kind {
            ScalarKind::None => None,
            ScalarKind::Integer => Some(Scalar::Integer(i128::from(self.high) << 64 | i128::from(self.low))),
            ScalarKind::Float => (!self.real.is_nan()).then_some(Scalar::Float(self.real)),
            ScalarKind::Bytes => Some(Scalar::Bytes(self.bytes.bytes().into())),
        }
    }
}

#[repr(C)]
struct RawColumn<'a> {
    name: Text<'a>,
    field_id: i32,
    type_id: libduckdb_sys::DUCKDB_TYPE,
    precision: u8,
    scale: u8,
    children: usize,
    default: RawScalar<'a>,
}

#[repr(u8)]
#[derive(PartialEq)]
#[allow(dead_code, reason = "C++ constructs the variants")]
enum NodeKind {
    Other,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    IsNull,
    IsNotNull,
    And,
    Or,
    In,
    TopN,
}

#[repr(C)]
struct Node<'a> {
    kind: NodeKind,
    column: u64,
    children: usize,
    value: RawScalar<'a>,
}

impl Node<'_> {
    fn comparison(&self) -> Option<Comparison> {
        Some(match self.kind {
            NodeKind::Ne => Comparison::NotEqual,
            NodeKind::Lt => Comparison::Less,
            NodeKind::Le => Comparison::LessOrEqual,
            NodeKind::Gt => Comparison::Greater,
            NodeKind::Ge => Comparison::GreaterOrEqual,
            _ => return None,
        })
    }
}

#[repr(C)]
struct RawAggregate<'a> {
    function: Text<'a>,
    column: u64,
    result: RawScalar<'a>,
}

fn stored_column(column: u64) -> Option<usize> {
    (column < FILE_NAME_COLUMN).then_some(column as usize)
}

fn filters(mut nodes: &[Node<'_>]) -> Vec<(Target, Filter)> {
    let (mut filters, mut boundaries) = (Vec::new(), 0);
    while let Some(first) = nodes.first() {
        let target = match first.column {
            FILE_NAME_COLUMN => Target::FileName,
            column => stored_column(column).map_or(Target::Other, Target::Column),
        };
        filters.push((target, filter(&mut nodes, &mut boundaries).unwrap_or(Filter::Unknown)));
    }
    filters
}

/// Consumes a node and its descendants. Returns None if the filter is not understood.
fn filter(nodes: &mut &[Node<'_>], boundaries: &mut usize) -> Option<Filter> {
    let node = nodes.split_off_first()?;
    let mut children = || (0..node.children).map(|_| filter(nodes, boundaries).unwrap_or(Filter::Unknown)).collect();
    Some(match node.kind {
        NodeKind::IsNull => Filter::IsNull,
        NodeKind::IsNotNull => Filter::IsNotNull,
        NodeKind::And => Filter::And(children()),
        NodeKind::Or => Filter::Or(children()),
        NodeKind::Eq => Filter::In(vec![node.value.value()?]),
        NodeKind::In => {
            let value = |child: &Node<'_>| child.value.value().filter(|_| child.kind == NodeKind::Eq);
            let mut values: Vec<_> = nodes.split_off(..node.children)?.iter().map(value).collect::<Option<_>>()?;
            values.sort_by(|left, right| left.partial_cmp(right).unwrap_or(Ordering::Equal));
            Filter::In(values)
        }
        NodeKind::TopN => {
            *boundaries += 1;
            Filter::TopN(nodes.split_off_first()?.comparison()?, *boundaries - 1)
        }
        _ => Filter::Compare(node.comparison()?, node.value.value()?),
    })
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_find(call: &Call<'_>, name: Text<'_>) -> Option<Box<Scan>> {
    call.run(|_| Ok(Some(Box::new(RegisteredScan::find(&name.string()).ok_or("the scan does not exist")?))))
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_column<'a>(scan: &'a Scan, position: usize, output: &mut MaybeUninit<RawColumn<'a>>) -> bool {
    let Some(column) = scan.columns().get(position) else { return false };
    output.write(RawColumn {
        name: Text::new(column.name.as_bytes()),
        field_id: column.field_id,
        type_id: column.type_id,
        precision: column.digits.0,
        scale: column.digits.1,
        children: column.children,
        default: RawScalar::new(&column.default),
    });
    true
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_default_part<'a>(
    scan: &'a Scan,
    position: usize,
    part: usize,
    output: &mut MaybeUninit<RawScalar<'a>>,
) -> bool {
    let value = scan.columns().get(position).and_then(|column| column.nested_default.get(part));
    value.map(|value| output.write(RawScalar::new(value))).is_some()
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_rows(scan: &Scan) -> u64 {
    scan.estimated_rows()
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_field_id(scan: &Scan, parent: i32, name: Text<'_>) -> i32 {
    scan.field_id((parent != ROOT_FIELD).then_some(parent), &name.string()).unwrap_or(UNKNOWN_FIELD)
}

/// # Safety
/// Each pointer refers to an array of the length that follows it.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_scan_aggregate(
    call: &Call<'_>,
    scan: &Scan,
    nodes: *const Node<'_>,
    node_count: usize,
    aggregates: *mut RawAggregate<'_>,
    count: usize,
) -> bool {
    if count == 0 {
        return false;
    }
    // SAFETY: both arrays are local vectors of the calling C++ function, and the second is not empty.
    let (nodes, aggregates) = unsafe { (slice(nodes, node_count), std::slice::from_raw_parts_mut(aggregates, count)) };
    call.run(|caller| {
        let wanted: Vec<_> = (aggregates.iter())
            .map(|raw| (str::from_utf8(raw.function.bytes()).unwrap_or_default(), stored_column(raw.column)))
            .collect();
        let Some(results) = scan.aggregate(caller, filters(nodes), &wanted)? else { return Ok(false) };
        for (aggregate, result) in aggregates.iter_mut().zip(&results) {
            let RawScalar { kind, low, high, real, .. } = RawScalar::new(result);
            // Borrowed bytes would not outlive this call.
            if matches!(kind, ScalarKind::Bytes) {
                return Ok(false);
            }
            aggregate.result = RawScalar { kind, low, high, real, bytes: Text::new(&[]) };
        }
        Ok(true)
    })
}

/// # Safety
/// Each pointer refers to an array of the length that follows it.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_scan_start(
    call: &Call<'_>,
    scan: &Scan,
    nodes: *const Node<'_>,
    node_count: usize,
    columns: *const u64,
    count: usize,
) -> Option<Box<Cursor>> {
    // SAFETY: both arrays are vectors that C++ keeps until this call returns.
    let (nodes, columns) = unsafe { (slice(nodes, node_count), slice(columns, count)) };
    let columns: Vec<usize> = columns.iter().copied().filter_map(stored_column).collect();
    call.run(|caller| scan.clone().start(caller, filters(nodes), &columns).map(Some)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_free(_: Option<Box<Scan>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_cursor_threads(cursor: &Cursor) -> u64 {
    cursor.threads().max(1)
}

#[unsafe(no_mangle)]
extern "C" fn cf_cursor_omit_filter_column(cursor: &mut Cursor, column: u64) -> bool {
    stored_column(column).is_some_and(|column| cursor.omit_filter_column(column))
}

/// # Safety
/// `boundaries` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_cursor_next(
    call: &Call<'_>,
    cursor: &mut Cursor,
    boundaries: *const RawScalar<'_>,
    count: usize,
) -> Option<Box<File>> {
    // SAFETY: the array is a local vector of the calling C++ function.
    let boundaries: Vec<_> = unsafe { slice(boundaries, count) }.iter().map(RawScalar::value).collect();
    call.run(|caller| cursor.next(caller, &boundaries)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_cursor_free(_: Option<Box<Cursor>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_file_url(file: &File) -> Text<'_> {
    Text::new(file.url().as_bytes())
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_reader(file: &File) -> Option<Box<Reader>> {
    Some(Box::new(file.clone()))
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_constant<'a>(file: &'a File, field_id: i32, output: &mut MaybeUninit<RawScalar<'a>>) -> bool {
    file.constant(field_id).map(|value| output.write(RawScalar::new(value))).is_some()
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_stored_id(file: &File, field_id: i32) -> i32 {
    file.stored_id(field_id)
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_conversions(file: &File, field_id: i32) -> Option<Box<Conversions>> {
    let steps = file.conversions(field_id);
    (!steps.is_empty()).then(|| Box::new(Conversions(steps)))
}

#[unsafe(no_mangle)]
extern "C" fn cf_conversions_apply(conversions: &Conversions, text: Text<'_>, output: Output) {
    output.set(&conversion::apply_all(&conversions.0, &text.string()));
}

#[unsafe(no_mangle)]
extern "C" fn cf_conversions_free(_: Option<Box<Conversions>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_file_has_deletes(file: &File) -> bool {
    file.skipped_rows().is_some()
}

/// Writes the offsets from `first` of the rows that are not skipped, and returns their number.
///
/// # Safety
/// `rows` has room for `count` values, and `count` is not zero.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_file_live_rows(file: &File, first: u64, count: usize, rows: *mut MaybeUninit<u32>) -> usize {
    // SAFETY: C++ allocated a selection vector for a full chunk, and `count` is the size of a chunk.
    let rows = unsafe { std::slice::from_raw_parts_mut(rows, count) };
    // Bloom filters and vector searches skip whole row groups, which must not cost a step for each row.
    let skips_all = |skipped: &RoaringTreemap| {
        skipped.contains(first) && skipped.rank(first + count as u64 - 1) - skipped.rank(first) + 1 == count as u64
    };
    if file.skipped_rows().is_some_and(skips_all) {
        return 0;
    }
    let skipped = file.skipped_rows().into_iter().flat_map(|skipped| {
        let mut positions = skipped.iter();
        positions.advance_to(first);
        positions.skip_while(move |position| *position < first).map(move |position| (position - first) as usize)
    });
    let (mut live, mut next) = (0, 0);
    for gap in skipped.take_while(|offset| *offset < count).chain([count]) {
        for (row, offset) in rows[live..].iter_mut().zip(next..gap) {
            row.write(offset as u32);
        }
        live += gap - next;
        next = gap + 1;
    }
    live
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_deferred_rows(file: &File, group: usize, first: u64) -> u64 {
    file.deferred_rows(group, first)
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_explain(call: &Call<'_>, file: &File, error: Text<'_>) {
    call.run(|_| file.explain(&Error::from_text(&error.string())).map_or(Ok(()), Err));
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_free(_: Option<Box<File>>) {}
