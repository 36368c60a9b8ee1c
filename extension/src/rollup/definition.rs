//! Takes the view of a rollup apart. The view is the only record of its query:
//!
//! ```sql
//! SELECT … FROM (SELECT …, true FROM stored UNION ALL SELECT …, false FROM (query) AS live) AS parts (…, is_stored)
//!  WHERE is_stored <> coldfront._in_buckets(bucket, (SELECT coldfront._live_buckets('stored')))
//! ```
//!
//! The planner would test an equality after the conditions of a user that cost the same.

use std::ffi::{CStr, CString, c_void};

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid, Query, RangeTblEntry},
};

use super::{bucket::Bucket, conditions};
use crate::{
    pg::{
        catalog,
        node::{self, Step},
        node_tags::Tagged,
        privilege,
        tree::{List, Tree},
    },
    validity::Basis,
};

/// The nodes of such a view, before or after rewriting.
pub struct Shape<'a> {
    /// The entry for the first branch of the union.
    pub stored: Tree<'a, RangeTblEntry>,
    /// The second branch of the union.
    pub branch: Tree<'a, Query>,
    /// Its entry for the query.
    pub live: Tree<'a, RangeTblEntry>,
    pub in_buckets: Tree<'a, pg_sys::FuncExpr>,
    pub live_buckets: Tree<'a, pg_sys::FuncExpr>,
    bucket_column: i16,
}

fn nth<T: Tagged>(list: List, at: usize) -> Option<Tree<T>> {
    list.get(at)?.downcast()
}

impl<'a> Shape<'a> {
    /// Returns the table that the view names as its stored table.
    pub fn stored_table(&self) -> Option<Oid> {
        let table = nth::<pg_sys::Const>(self.live_buckets.args(), 0)?;
        Some((table.constvalue().value() as u32).into())
    }

    pub fn of(view: Tree<'a, Query>) -> Option<Self> {
        let filter = view.where_clause()?.downcast::<pg_sys::OpExpr>()?;
        let in_buckets = nth::<pg_sys::FuncExpr>(filter.args(), 1)?;
        let bucket_column = nth::<pg_sys::Var>(in_buckets.args(), 0)?.varattno();
        let select = nth::<pg_sys::SubLink>(in_buckets.args(), 1)?.subselect().downcast::<Query>()?;
        let live_buckets = select.target_list().first()?.expr().downcast::<pg_sys::FuncExpr>()?;
        // The query is planned by itself, so it must not refer to its surroundings.
        let entry =
            |query: Tree<'a, Query>, at| query.rtable().get(at).filter(|it| it.subquery().is_some() && !it.lateral());
        let union = entry(view, 0)?.subquery()?;
        let (stored, branch) = (entry(union, 0)?, entry(union, 1)?.subquery()?);
        let shape = Self { stored, branch, live: entry(branch, 0)?, in_buckets, live_buckets, bucket_column };
        let expected = catalog::installed_function(c"_live_buckets", &[pg_sys::REGCLASSOID]);
        (Some(live_buckets.funcid()) == expected && is_in_buckets(in_buckets.funcid())).then_some(shape)
    }
}

pub fn is_in_buckets(function: Oid) -> bool {
    Some(function) == catalog::installed_function(c"_in_buckets", &[pg_sys::ANYELEMENTOID, pg_sys::BYTEAOID])
}

pub struct Definition {
    pub source: Oid,
    pub bucket: Bucket,
    /// The number of the bucket among the output columns.
    pub bucket_column: i16,
    /// Each output column that is a grouped column of the source, and that column.
    pub groups: Vec<(i16, i16)>,
    /// The columns that the query reads.
    pub columns: Vec<i16>,
    /// The functions that are not built in.
    pub functions: Vec<Oid>,
    /// The query reads the children of its source too.
    pub reads_children: bool,
    query: SavedTree,
    /// The expression of the bucket.
    expression: SavedTree,
}

/// A tree as `nodeToString` writes it, which outlives any memory context.
struct SavedTree(CString);

impl SavedTree {
    fn of(tree: Tree) -> Self {
        // SAFETY: the function returns a C string for a valid node.
        Self(unsafe { CStr::from_ptr(pg_sys::nodeToString(tree.as_ptr().cast())) }.to_owned())
    }

    /// Returns a copy in the current memory context.
    fn read(&self) -> Tree<'_> {
        // SAFETY: the text is that of a valid tree.
        unsafe { Tree::new(pg_sys::stringToNode(self.0.as_ptr()).cast()) }
    }
}

impl Definition {
    /// Takes the query of a view that has not been rewritten, and may modify it.
    pub fn of(view: Tree<Query>) -> Option<Self> {
        let Shape { live, bucket_column, .. } = Shape::of(view)?;
        let query = live.subquery()?.flatten_groups().filter(|query| obstacle(*query).is_none())?;
        let keys = grouping_keys(query);
        let access = query.rteperminfos().first()?;
        let plain = |(number, key): &(i16, Tree)| {
            Some((*number, conditions::column(*key).filter(|column| column == key)?.varattno()))
        };
        let bucket = keys.iter().find(|(number, _)| *number == bucket_column)?.1;
        Some(Self {
            source: access.relid(),
            reads_children: query.rtable().first()?.inh(),
            query: SavedTree::of(query.node()),
            expression: SavedTree::of(bucket),
            bucket: Bucket::of(bucket)?,
            bucket_column,
            groups: keys.iter().filter_map(plain).collect(),
            columns: privilege::column_numbers(access.selected_cols()),
            functions: functions(query).into_iter().filter(|it| it.to_u32() >= pg_sys::FirstNormalObjectId).collect(),
        })
    }

    pub fn basis(&self) -> Basis {
        Basis::of(self.query.read())
    }

    /// Returns a new expression in which the source is the first range table entry.
    pub fn bucket_expression(&self) -> Tree<'_> {
        self.expression.read()
    }
}

/// Returns the number and the expression of each output column by which a query groups. Its groups must be flattened.
pub fn grouping_keys(query: Tree<Query>) -> Vec<(i16, Tree)> {
    let keys = query.group_clause().iter().map(|clause| clause.target_in(query.target_list()));
    keys.filter(|key| !key.resjunk()).map(|key| (key.resno(), key.expr())).collect()
}

/// Returns what keeps a query from being computed bucket by bucket, and a hint. Its groups must be flattened.
pub fn obstacle(query: Tree<Query>) -> Option<(&'static str, &'static str)> {
    const OUTSIDE: &str = "Use it in the queries that read the rollup.";
    const ONE_SOURCE: &str = "Aggregate one table or rollup, and join other tables to the result.";
    let source = query.rtable().first();
    [
        (query.set_operations().is_some(), "UNION, INTERSECT or EXCEPT", OUTSIDE),
        (!query.cte_list().is_empty() || query.has_sub_links(), "a subquery", ONE_SOURCE),
        (query.rtable().len() > 1, "a join", ONE_SOURCE),
        (source.is_none_or(|it| it.rtekind() != pg_sys::RTEKind::RTE_RELATION), "this kind of FROM clause", ONE_SOURCE),
        (source.is_some_and(|it| it.tablesample().is_some()), "TABLESAMPLE", "Read all rows."),
        (!query.grouping_sets().is_empty(), "GROUPING SETS, ROLLUP or CUBE", OUTSIDE),
        (query.has_window_funcs(), "a window function", OUTSIDE),
        (query.has_target_srfs(), "a set-returning function", OUTSIDE),
        (!query.distinct_clause().is_empty(), "SELECT DISTINCT", OUTSIDE),
        (!query.sort_clause().is_empty(), "ORDER BY", OUTSIDE),
        (query.limit_count().is_some() || query.limit_offset().is_some(), "LIMIT or OFFSET", OUTSIDE),
    ]
    .into_iter()
    .find_map(|(is_used, what, hint)| is_used.then_some((what, hint)))
}

/// Returns the functions and aggregates that a query calls.
pub fn functions(query: Tree<Query>) -> Vec<Oid> {
    #[pg_guard]
    unsafe extern "C-unwind" fn add(function: Oid, all: *mut c_void) -> bool {
        // SAFETY: the context is the vector below.
        unsafe { (*all.cast::<Vec<Oid>>()).push(function) };
        false
    }
    let mut all = Vec::<Oid>::new();
    // SAFETY: the tree is valid, and the vector outlives the walk.
    unsafe {
        node::walk(query.as_ptr().cast(), &mut |found, _| {
            pg_sys::check_functions_in_node(found, Some(add), (&raw mut all).cast());
            Step::Into
        });
    }
    all
}
