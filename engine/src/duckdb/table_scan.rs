//! The interface of the table function `coldfront_scan`, which reads the Parquet files that a [`TableScan`] chooses.

use std::any::Any;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coldfront_core::conversion::Conversion;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Error;
use super::decoded::Selection;
use super::file_system::{Caller, FileReader};

/// DuckDB knows the files of a scan by names in this directory.
pub const SCAN_DIRECTORY: &str = "coldfront://scan/";

/// A value in DuckDB's physical representation, which sorts as the value does. Booleans, dates, times, unscaled decimals
/// and UUIDs are integers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Scalar {
    Integer(i128),
    Float(f64),
    Bytes(Box<[u8]>),
}

impl Scalar {
    pub fn from_uuid(uuid: u128) -> Self {
        Self::Integer(Self::uuid_integer(uuid))
    }

    /// DuckDB inverts the first bit of a UUID, so that it sorts as a signed integer.
    pub fn uuid_integer(uuid: u128) -> i128 {
        uuid.cast_signed() ^ i128::MIN
    }

    pub fn uuid_bytes(integer: i128) -> [u8; 16] {
        (integer ^ i128::MIN).to_be_bytes()
    }
}

impl PartialOrd for Scalar {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => left.partial_cmp(right),
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(right),
            (Self::Bytes(left), Self::Bytes(right)) => left.partial_cmp(right),
            _ => None,
        }
    }
}

/// A column or a nested field. A schema lists them in preorder.
pub struct Column {
    pub name: String,
    pub field_id: i32,
    pub type_id: libduckdb_sys::DUCKDB_TYPE,
    /// The precision and scale of a decimal.
    pub digits: (u8, u8),
    pub children: usize,
    /// The value in files that do not have the field.
    pub default: Option<Scalar>,
    /// The [parts](coldfront_lake::parquet::adapt::nested_default) of that value, if it is a list or a struct.
    pub nested_default: Vec<Option<Scalar>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A condition on one column. DuckDB applies it to the rows itself, so a scan uses it only for pruning.
#[derive(Debug, Clone)]
pub enum Filter {
    Compare(Comparison, Scalar),
    /// The column equals one of these values, which are sorted.
    In(Vec<Scalar>),
    IsNull,
    IsNotNull,
    And(Vec<Filter>),
    Or(Vec<Filter>),
    /// A comparison with the moving boundary of a top-N, by its position in the argument of [`FileCursor::next`].
    TopN(Comparison, usize),
    Unknown,
}

/// What a filter applies to.
#[derive(Clone, Copy)]
pub enum Target {
    /// The position of a top-level column.
    Column(usize),
    FileName,
    Other,
}

/// An aggregate function of DuckDB, and the position of the column that is its argument.
pub type Aggregate<'a> = (&'a str, Option<usize>);

/// What lies between some scans and the operator that fetches their deferred columns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Reduction {
    /// The most rows that remain, or zero if there are only filters.
    pub limit: u64,
    pub is_sorted: bool,
    /// Some filter is applied outside the scan.
    pub has_filter: bool,
}

/// A column whose values nothing needs before that operator.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct DeferredColumn {
    pub column: usize,
    /// The position among the outputs of the operator.
    pub output: usize,
    /// The output is the text of a UUID or of a list.
    pub is_text: bool,
}

/// A value other than NULL, in DuckDB's physical representation. A decimal has 16 bytes, and each element of a list is a
/// float followed by 32 bits that say whether it is NULL.
pub struct FetchedValue {
    pub output: usize,
    pub row: usize,
    pub buffer: usize,
    pub bytes: Range<usize>,
}

pub struct Fetched {
    pub rows: usize,
    pub buffers: Vec<Vec<u8>>,
    pub values: Vec<FetchedValue>,
}

/// The values that some scans have left out.
pub trait Deferral: Any + Send + Sync {
    /// Returns those of the first rows, and at least of one. The place of a row that lacks nothing is zero.
    fn fetch(&self, caller: Caller<'_>, places: &[u64]) -> Result<Fetched, String>;
}

/// One state of a table.
pub trait TableScan: Send + Sync {
    fn columns(&self) -> &[Column];
    fn estimated_rows(&self) -> u64;
    /// Returns the ID of a field that has none in its file.
    fn field_id(&self, parent: Option<i32>, name: &str) -> Option<i32>;
    /// Computes aggregates over the rows that pass the filters, if that is possible without a scan.
    fn aggregate(
        &self,
        caller: Caller<'_>,
        filters: Vec<(Target, Filter)>,
        aggregates: &[Aggregate<'_>],
    ) -> Result<Option<Vec<Option<Scalar>>>, String>;
    fn can_defer(&self, column: DeferredColumn, reduction: Reduction) -> bool;
    /// Returns a new deferral, which other scans of the query may share.
    fn deferral(&self, reduction: Reduction) -> Arc<dyn Deferral>;
    /// Starts one execution. The filters include those that DuckDB derived from the other side of a join.
    fn start(
        self: Arc<Self>,
        caller: Caller<'_>,
        filters: Vec<(Target, Filter)>,
        columns: &[usize],
    ) -> Result<Box<dyn FileCursor>, String>;
}

pub trait FileCursor: Send {
    /// Returns the largest number of threads that is useful.
    fn threads(&self) -> u64;
    /// Leaves out a column that is needed only for its filter, if all rows are known to pass that filter. Returns whether
    /// it did. This must be called before the first file is requested.
    fn omit_filter_column(&mut self, column: usize) -> bool;
    /// Allows the files to leave out some columns. This too must be called before the first file is requested.
    fn defer(&mut self, deferral: Arc<dyn Deferral>, columns: &[DeferredColumn]);
    /// Allows the files to leave out the other members of the JSON objects in a column. The same order applies.
    fn need_only_members(&mut self, column: usize, keys: Vec<String>);
    fn next(&mut self, caller: Caller<'_>, boundaries: &[Option<Scalar>]) -> Result<Option<Arc<dyn ScanFile>>, String>;
}

pub trait ScanFile: FileReader {
    fn url(&self) -> &str;
    /// Returns the value that a column has in all rows, if the file may omit that column.
    fn constant(&self, field_id: i32) -> Option<&Option<Scalar>>;
    /// Returns the ID under which the file has a top-level column. It differs if the column's type has changed since.
    fn stored_id(&self, field_id: i32) -> i32;
    /// Returns what gives the stored values of such a column its type, unless a cast does.
    fn conversions(&self, field_id: i32) -> Vec<Conversion>;
    /// Returns whether a column is left to the scan's [`Deferral`].
    fn defers(&self, field_id: i32) -> bool;
    /// Returns the place by which that knows the first row, if any column is. The other rows follow it.
    fn first_place(&self) -> Option<u64>;
    /// Returns the positions of the rows to skip.
    fn skipped_rows(&self) -> Option<&RoaringTreemap>;
    /// Returns how many rows at the end of a row group must be left to later chunks than the one that begins at `first`,
    /// which is counted from the start of the group. That chunk has at least one row.
    fn deferred_rows(&self, group: usize, first: u64) -> u64;
    /// Returns the number of its needed row groups and the IDs of its needed fields, if [`Self::select`] supplies those instead
    /// of DuckDB's reader.
    fn decoded(&self) -> Option<(usize, &[i32])>;
    /// Returns the rows of one of those row groups, unless it has none that can pass.
    fn select(&self, caller: Caller<'_>, at: usize, boundaries: &[Option<Scalar>])
    -> Result<Option<Selection>, String>;
    /// Returns a replacement for an error that DuckDB raised while it was reading this file.
    fn explain(&self, error: &Error) -> Option<String>;
}

/// Makes a scan available to SQL. A statement that has started no longer needs the registration.
pub struct RegisteredScan(Uuid);

impl RegisteredScan {
    /// The name is random, so that raw SQL cannot guess the scans of other sessions.
    pub fn new(scan: Arc<dyn TableScan>) -> Self {
        let name = Uuid::new_v4();
        registry().insert(name, scan);
        Self(name)
    }

    /// Returns the scan as an item of a FROM clause.
    pub fn sql(&self) -> String {
        format!("coldfront_scan('{}')", self.0)
    }

    pub(super) fn find(name: &str) -> Option<Arc<dyn TableScan>> {
        registry().get(&name.parse().ok()?).cloned()
    }
}

impl Drop for RegisteredScan {
    fn drop(&mut self) {
        // The binding frees the scan after the lock is released.
        let _scan = registry().remove(&self.0);
    }
}

fn registry() -> MutexGuard<'static, BTreeMap<Uuid, Arc<dyn TableScan>>> {
    static SCANS: Mutex<BTreeMap<Uuid, Arc<dyn TableScan>>> = Mutex::new(BTreeMap::new());
    SCANS.lock().unwrap_or_else(PoisonError::into_inner)
}
