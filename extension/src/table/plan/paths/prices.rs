//! What the ways of reading cold rows cost, in the units of PostgreSQL's planner (`docs/internals/plans.md`).
//!
//! One unit stands for about 5 µs, which is what it means for a cached heap. The constants were fitted with
//! `make bench WHAT=plans`. No result depends on them, and nothing here asks the engine.

use std::{cell::RefCell, rc::Rc};

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Node, PlannerInfo, RelOptInfo},
};

use super::statistics;
use crate::{
    fdw::{QUERY_COST, estimate},
    pg::{
        catalog,
        tree::{Kind, Tree, Walk},
    },
    scan::comparisons::{self, attributes},
    table::{
        indexes::{description::Indexes, observations},
        lake::Lake,
    },
};

const US_PER_UNIT: f64 = 5.0;

/// A round trip to an index, and a key that shares one with others.
pub const SEEK_COST: f64 = 10.0;
pub const BATCHED_KEY_COST: f64 = 1.0;
/// A row from an index entry or from cached pages.
pub const CACHED_ROW_COST: f64 = 0.27;
/// A row of which only the keys are fetched, because an OFFSET discards it.
pub const SKIPPED_ROW_COST: f64 = 0.1;
/// A position in a posting list, and in an entry of its own.
pub const POSTING_COST: f64 = 0.005;
pub const ENTRY_COST: f64 = 0.025;
/// A Parquet page of one column, and each of its bytes.
const PAGE_COST: f64 = 4.0;
const PAGE_BYTE_COST: f64 = 0.0002;
/// The limits of a page in a table with indexes.
const PAGE_BYTES: f64 = 8192.0;
const PAGE_ROWS: f64 = 8192.0;
/// Rows up to this size are so cheap to fetch that a sorted scan takes more than it is likely to need.
const NARROW_ROW_BYTES: f64 = 256.0;

/// A value that a query reads, and each of its bytes.
pub const READ_COST: f64 = 0.0005;
const READ_BYTE_COST: f64 = 0.00005;
/// A condition that is more than a comparison, for each row that the engine tests.
const ENGINE_TEST_COST: f64 = 0.01;
/// A row that the engine joins, aggregates or sorts.
pub const ENGINE_ROW_COST: f64 = 0.003;
/// A row that passes between the engine and PostgreSQL, and each of its values.
pub const ROW_COST: f64 = 0.04;
const VALUE_COST: f64 = 0.005;
/// Each byte of a value that PostgreSQL has to parse, such as `jsonb` or an array.
const PARSED_BYTE_COST: f64 = 0.004;

/// A query reads whole row groups, which have up to this many rows. Archived partitions have files of their own, of which
/// there are usually at least the second number.
const GROUP_ROWS: f64 = 250_000.0;
const PARTITIONS: f64 = 10.0;
/// The engine has this many requests to the store under way.
const CONCURRENT_REQUESTS: f64 = 64.0;
/// With this correlation, the bounds of the files and row groups separate the values of a column.
const CLUSTERED: f32 = 0.9;
/// Until the engine has reported otherwise, this many rows of a table are assumed to fit in its cache.
const CACHED_ROWS: f64 = 1_000_000.0;

/// A column that the scan reads.
struct Column {
    attribute: i16,
    /// The relation and the attribute under which `pg_statistic` describes it.
    statistics: (pg_sys::Oid, i16),
    bytes: f64,
    is_parsed: bool,
    is_clustered: bool,
    /// The plan above the scan uses it.
    is_output: bool,
}

impl Column {
    fn conversion_cost(&self) -> f64 {
        VALUE_COST + if self.is_parsed { self.bytes * PARSED_BYTE_COST } else { 0.0 }
    }
}

/// The prices for one scan of a real table.
pub struct Prices<'a> {
    pub root: Tree<'a, PlannerInfo>,
    pub rel: Tree<'a, RelOptInfo>,
    pub indexes: Option<Rc<Indexes>>,
    pub cold_rows: f64,
    group_rows: f64,
    columns: Vec<Column>,
    /// The share of the rows that an index has to fetch from Parquet pages that are not cached.
    uncached: f64,
    /// The cost of waiting for the store once, weighted by how often that has been necessary.
    wait: f64,
    /// The alternatives of a scan ask for the same selectivities again and again. The addresses are only compared.
    shares: RefCell<Vec<(Vec<*mut Node>, f64)>>,
}

impl<'a> Prices<'a> {
    /// The prices are freed with the planner's memory, so that a path can pass them on to its plan.
    pub fn of(root: Tree<'a, PlannerInfo>, rel: Tree<'a, RelOptInfo>, lake: &Lake) -> &'a Self {
        let indexes = Indexes::of(lake);
        let outputs = attributes(rel.reltarget().exprs(), rel.relid());
        let tested = attributes(rel.baserestrictinfo().actual_clauses(), rel.relid());
        // Zero stands for the whole row, and a statement that needs the `ctid` changes or locks whole rows.
        let needs_all = outputs.first().is_some_and(|attribute| *attribute <= 0);
        let column = |attribute: i16| {
            let is_output = needs_all || outputs.contains(&attribute);
            let stored = indexes.as_ref()?.column(attribute).filter(|_| is_output || tested.contains(&attribute))?;
            // SAFETY: the lookups accept any attribute and any type.
            let bytes = unsafe {
                match pg_sys::get_attavgwidth(lake.foreign_table, stored.foreign_attribute) {
                    0 => pg_sys::get_typavgwidth(catalog::column_type(lake.table, attribute), stored.typmod),
                    known => known,
                }
            };
            let statistics = (lake.foreign_table, stored.foreign_attribute);
            let is_clustered = lake.upper_bound.is_some_and(|cutoff| cutoff.key == attribute)
                || catalog::statistic_numbers(statistics, pg_sys::STATISTIC_KIND_CORRELATION)
                    .iter()
                    .any(|it| it.abs() >= CLUSTERED);
            Some(Column {
                attribute,
                bytes: bytes.into(),
                is_parsed: stored.is_parsed(),
                statistics,
                is_clustered,
                is_output,
            })
        };
        let columns = (1..=rel.max_attr()).filter_map(column).collect();
        let counted = lake.keeps_hot_rows.then(|| estimate::table_rows(&lake.cold.table)).flatten();
        let (cold_rows, cache) = (counted.unwrap_or(rel.tuples()).max(1.0), observations::cache(lake.table));
        let cached = cache.map_or(CACHED_ROWS / cold_rows, |it| f64::from(it.fitting_percent) / 100.0);
        let wait = cache.map_or(0.0, |it| f64::from(it.latency_us) / US_PER_UNIT);
        let uncached = (1.0 - cached).max(0.0);
        let group_rows = GROUP_ROWS.min(if lake.cutoff.is_some() { cold_rows / PARTITIONS } else { cold_rows });
        let prices =
            Self { root, rel, indexes, cold_rows, group_rows, columns, uncached, wait, shares: RefCell::default() };
        // SAFETY: the planner's state lies in this context, so the prices last as long as its handle.
        unsafe { &*PgMemoryContexts::For((*root.as_ptr()).planner_cxt).leak_and_drop_on_delete(prices) }
    }

    pub fn relid(&self) -> pg_sys::Index {
        self.rel.relid()
    }

    /// Returns how many rows a sorted scan can fetch ahead at little cost, up to `most`. Each wide row takes a page of its own.
    pub fn spare_rows(&self, most: f64) -> f64 {
        let bytes: f64 = self.columns.iter().filter(|it| it.is_output).map(|it| it.bytes).sum();
        (most * NARROW_ROW_BYTES / bytes.max(NARROW_ROW_BYTES)).ceil()
    }

    /// Returns the share of the cold rows that satisfy conditions.
    pub fn share(&self, conditions: &[Tree]) -> f64 {
        let addresses = || conditions.iter().map(|condition| condition.as_ptr());
        let known =
            self.shares.borrow().iter().find(|(own, _)| own.iter().copied().eq(addresses())).map(|(_, share)| *share);
        known.or(conditions.is_empty().then_some(1.0)).unwrap_or_else(|| {
            let share = statistics::cold_share(self.root, self.relid(), conditions);
            self.shares.borrow_mut().push((addresses().collect(), share));
            share
        })
    }

    pub fn is_clustered(&self, attribute: i16) -> bool {
        self.columns.iter().any(|column| column.attribute == attribute && column.is_clustered)
    }

    /// Returns the share of the rows that a key of a join finds, if an average value of the column has the share `average`.
    ///
    /// PostgreSQL assumes that all values are equally likely to be asked for. If they were asked for as often as they occur,
    /// a skewed column would give far more rows. The truth lies between, and an underestimate costs more.
    pub fn share_of_key(&self, attribute: i16, average: f64) -> f64 {
        let Some(column) = self.columns.iter().find(|column| column.attribute == attribute) else { return average };
        let frequencies = catalog::statistic_numbers(column.statistics, pg_sys::STATISTIC_KIND_MCV);
        let by_occurrence: f32 = frequencies.iter().map(|frequency| frequency * frequency).sum();
        average.max((average * f64::from(by_occurrence)).sqrt())
    }

    /// Whether the scan reads no other columns than these.
    pub fn reads_only(&self, attributes: &[i32]) -> bool {
        self.columns.iter().all(|column| attributes.contains(&column.attribute.into()))
    }

    /// Returns the number of rows among which the matches of conditions are scattered. A query reads those, because it can
    /// prune only by comparisons of clustered columns.
    pub fn span(&self, conditions: &[Tree]) -> f64 {
        let prunes = |condition: &Tree| {
            comparisons::equality(*condition, self.relid())
                .is_some_and(|comparison| self.is_clustered(comparison.attribute) && !condition.leaks_columns())
        };
        self.cold_rows * self.share(&Vec::from_iter(conditions.iter().copied().filter(prunes)))
    }

    /// The cost of a row that the scan `Iceberg Table` receives. It also needs the columns of its conditions.
    pub fn received_row(&self) -> f64 {
        ROW_COST + self.columns.iter().map(Column::conversion_cost).sum::<f64>()
    }

    /// The cost of a row that a pushed-down query returns.
    pub fn returned_row(&self) -> f64 {
        ROW_COST / 2.0 + self.columns.iter().filter(|it| it.is_output).map(Column::conversion_cost).sum::<f64>()
    }

    /// The cost of evaluating conditions for one row in PostgreSQL.
    pub fn test(&self, conditions: &[Tree]) -> f64 {
        self.root.cost_of(conditions.iter().copied()).per_tuple
    }

    /// The cost of fetching `rows` rows by their positions, if they are scattered among `span` rows. It includes
    /// [`Self::received_row`].
    pub fn fetch(&self, rows: f64, span: f64) -> f64 {
        let (mut pages, mut decoding) = (0.0, 0.0);
        for column in &self.columns {
            let page_rows = (PAGE_BYTES / column.bytes).clamp(1.0, PAGE_ROWS);
            let all_pages = (span / page_rows).max(1.0);
            let read = self.uncached * all_pages * (1.0 - (-rows / all_pages).exp());
            pages += read / self.columns.len() as f64;
            decoding += read * (PAGE_COST + page_rows * column.bytes * PAGE_BYTE_COST);
        }
        rows * (CACHED_ROW_COST + self.received_row()) + decoding + self.waiting(pages)
    }

    /// The cost of requesting this many pages or chunks of each column.
    fn waiting(&self, pieces: f64) -> f64 {
        self.wait * (pieces.min(1.0) + pieces * self.columns.len() as f64 / CONCURRENT_REQUESTS)
    }

    /// The cost of a query that finds the matches of conditions, and stops after a `fraction` of them. It does not include
    /// what happens to the matches.
    pub fn query(&self, conditions: &[Tree], fraction: f64) -> f64 {
        // One thread reads each row group, so a single one takes as long as two.
        let read = (self.span(conditions) * fraction).max(2.0 * self.group_rows).min(self.cold_rows);
        let reading: f64 = self.columns.iter().map(|column| READ_COST + column.bytes * READ_BYTE_COST).sum();
        let (plain, complex): (Vec<_>, Vec<_>) = conditions.iter().partition(|it| !it.leaks_columns());
        let testing = match complex.iter().any(|it| stays_in_postgres(*it)) {
            true => self.received_row() + self.test(&complex),
            false => complex.len() as f64 * ENGINE_TEST_COST,
        };
        let tested = if complex.is_empty() { 0.0 } else { self.cold_rows * self.share(&plain) * fraction };
        QUERY_COST + read * reading + tested * testing + self.waiting(read / self.group_rows)
    }
}

/// Guesses whether a condition cannot be pushed down, because translating it would take longer than a short statement runs.
/// The engine has neither text search nor the functions of users and extensions.
fn stays_in_postgres(condition: Tree) -> bool {
    condition.has_node(|found| {
        let (callee, arguments) = match found.kind() {
            Kind::OpExpr(call) => (call.opno(), call.args()),
            Kind::FuncExpr(call) => (call.funcid(), call.args()),
            _ => return false,
        };
        let is_search = arguments.iter().any(|it| it.type_oid() == pg_sys::TSQUERYOID);
        let is_unknown = is_search || callee.to_u32() >= pg_sys::FirstNormalObjectId;
        is_unknown && found.has_columns()
    })
}
