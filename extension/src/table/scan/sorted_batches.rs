//! Chooses the queries of a sorted scan, which does not know how many of its rows will be used.
//!
//! It asks the engine for the first rows, and for more each time that those are used up. Each batch begins with the first row
//! again, because rows with equal keys have no fixed order. The batches therefore end while they are still a small part of all
//! rows. The last query has no LIMIT, and PostgreSQL sorts its rows as it would for any other statement.

use pgrx::pg_sys;

use crate::{
    deparse::{row_lists, table_scan::TableScan},
    engine::row_set::RowSet,
    pg::{
        node,
        tree::{Tree, Walk},
    },
};

const GROWTH: i64 = 16;
/// A smaller step is not worth another pass over the keys.
const GROWTH_MIN: i64 = 4;
/// A batch has at most this share of the expected rows, unless it is cheap anyway.
const SHARE_MAX: f64 = 1.0 / 16.0;
const CHEAP_ROWS: i64 = 2_000;
/// The engine keeps a batch in memory, so none is larger. A scan that wants this many rows at first gets all of them.
pub const LARGEST_BATCH: i64 = 200_000;

pub struct Batches {
    /// The planner gets only copies of this query, which returns all rows.
    complete: *mut pg_sys::Query,
    /// The WHERE clause of a batch, unless it is that of the complete query.
    condition: Option<*mut pg_sys::Node>,
    /// Otherwise each batch reads all rows, and PostgreSQL keeps the first ones.
    engine_applies_limit: bool,
    /// This is missing for the last query.
    size: Option<i64>,
    fetched: i64,
    returned: RowSet,
}

/// The conditions of a query on a foreign table.
pub struct Conditions<'a> {
    pub required: Vec<Tree<'a>>,
    /// The reader of the scan applies these again.
    pub optional: Vec<Tree<'a>>,
}

impl Batches {
    /// With `may_widen`, a batch leaves out the optional conditions that the engine cannot apply. It could otherwise not stop
    /// at the LIMIT, and would send all rows.
    ///
    /// # Safety
    /// The query has ORDER BY and these conditions, and the parameters are null or valid. Both the query and the current memory
    /// context outlive the result.
    pub unsafe fn new<'a>(
        (query, conditions): (Tree<'a, pg_sys::Query>, Conditions<'a>),
        parameters: pg_sys::ParamListInfo,
        first_batch: i64,
        may_widen: bool,
    ) -> Self {
        // SAFETY: the state is new, and nothing changes the query through it.
        let root = unsafe {
            let root = node::planner_state(parameters);
            (*root).parse = query.as_ptr();
            Tree::new(root)
        };
        let (build, mut deparser) = (query.builder(), TableScan::new(root, 1, query.entry(1).relid(), Vec::new()));
        let engine_sorts = query.sort_clause().iter().all(|key| deparser.order(key).is_ok());
        let (mut shipped, mut has_local, mut narrows) = (conditions.required, false, false);
        // As in the planner, a false operand keeps the following ones from being evaluated.
        for condition in build.and(conditions.optional).folded(Some(root)).and_operands() {
            let is_list = row_lists::lists(condition).is_some();
            if !condition.has_columns() || (!is_list && deparser.clause(condition).is_ok()) {
                shipped.push(condition);
            } else {
                has_local = true;
                // The engine can approximate these, which probably leaves fewer rows than a batch without them would need.
                narrows |= is_list || deparser.prefilter(condition).is_some();
            }
        }
        let widens = may_widen && engine_sorts && has_local && !narrows;
        Self {
            complete: query.as_ptr(),
            condition: widens.then(|| build.and(shipped).as_ptr()),
            engine_applies_limit: engine_sorts && (widens || !has_local),
            size: (first_batch < LARGEST_BATCH).then_some(first_batch),
            fetched: 0,
            returned: RowSet::default(),
        }
    }

    /// Returns the query of the current batch, in the current memory context.
    pub fn query(&self) -> *mut pg_sys::Query {
        // SAFETY: both trees outlive this value, and only their copies are changed.
        unsafe {
            let query = node::copy(self.complete);
            if let Some(size) = self.size {
                ((*query).limitCount, (*query).limitOption) =
                    (node::bigint(size), pg_sys::LimitOption::LIMIT_OPTION_COUNT);
                if let Some(condition) = self.condition {
                    (*(*query).jointree).quals = node::copy(condition);
                }
            }
            query
        }
    }

    /// Counts a row of the current batch, and returns false if an earlier batch had it.
    pub fn is_new(&mut self, id: u64) -> bool {
        self.fetched += 1;
        if self.size.is_some() { self.returned.insert(id) } else { !self.returned.contains(id) }
    }

    /// Goes on from a batch that has ended to the next one. Returns false if there are no more rows.
    pub fn advance(&mut self, expected_rows: f64) -> bool {
        let Some(size) = self.size.filter(|size| self.fetched >= *size) else { return false };
        (self.size, self.fetched) = (next_size(size, expected_rows).filter(|_| self.engine_applies_limit), 0);
        true
    }
}

/// Returns the size of the batch that follows a full one, or `None` for all rows.
fn next_size(size: i64, expected_rows: f64) -> Option<i64> {
    let is_underestimate = size as f64 >= expected_rows;
    let most = if is_underestimate { LARGEST_BATCH } else { (expected_rows * SHARE_MAX) as i64 };
    Some((size * GROWTH).min(most.clamp(CHEAP_ROWS, LARGEST_BATCH))).filter(|next| *next >= size * GROWTH_MIN)
}
