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
    pg_sys::{self, Node, Oid, Query, RangeTblEntry, TargetEntry},
};

use super::{bucket::Bucket, conditions};
use crate::{
    pg::{
        catalog, compat,
        node::{self, Step},
        node_tags::Tagged,
        privilege,
        tree::Tree,
    },
    validity::Basis,
};

/// The nodes of such a view, before or after rewriting.
pub struct Shape {
    /// The entry for the first branch of the union.
    pub stored: *mut RangeTblEntry,
    /// The second branch of the union.
    pub branch: *mut Query,
    /// Its entry for the query.
    pub live: *mut RangeTblEntry,
    pub in_buckets: *mut pg_sys::FuncExpr,
    pub live_buckets: *mut pg_sys::FuncExpr,
    bucket_column: i16,
}

unsafe fn nth<T: Tagged>(list: *mut pg_sys::List, at: usize) -> Option<*mut T> {
    // SAFETY: the list holds nodes.
    unsafe { node::cast(*node::members::<Node>(list).get(at)?) }
}

impl Shape {
    /// Returns the table that the view names as its stored table.
    pub fn stored_table(&self) -> Option<Oid> {
        // SAFETY: the call has one argument, which is a regclass.
        let table = unsafe { &*nth::<pg_sys::Const>((*self.live_buckets).args, 0)? };
        Some((table.constvalue.value() as u32).into())
    }

    /// # Safety
    /// `view` is a valid query tree.
    pub unsafe fn of(view: *mut Query) -> Option<Self> {
        // SAFETY: each cast follows a check of the tag.
        unsafe {
            let filter = node::cast::<pg_sys::OpExpr>((*view).jointree.as_ref()?.quals)?;
            let in_buckets = nth::<pg_sys::FuncExpr>((*filter).args, 1)?;
            let bucket_column = (*nth::<pg_sys::Var>((*in_buckets).args, 0)?).varattno;
            let select = (*nth::<pg_sys::SubLink>((*in_buckets).args, 1)?).subselect.cast::<Query>();
            let target = nth::<TargetEntry>((*select).targetList, 0)?;
            let live_buckets = node::cast::<pg_sys::FuncExpr>((*target).expr)?;
            // The query is planned by itself, so it must not refer to its surroundings.
            let subquery = |query: *mut Query, at| {
                nth::<RangeTblEntry>((*query).rtable, at).filter(|it| !(**it).subquery.is_null() && !(**it).lateral)
            };
            let union = (*subquery(view, 0)?).subquery;
            let (stored, branch) = (subquery(union, 0)?, (*subquery(union, 1)?).subquery);
            let shape = Self { stored, branch, live: subquery(branch, 0)?, in_buckets, live_buckets, bucket_column };
            let expected = catalog::installed_function(c"_live_buckets", &[pg_sys::REGCLASSOID]);
            (Some((*live_buckets).funcid) == expected && is_in_buckets((*in_buckets).funcid)).then_some(shape)
        }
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
    /// The query and its bucket, as `nodeToString` writes them.
    trees: [CString; 2],
}

impl Definition {
    /// # Safety
    /// `view` is a query tree that has not been rewritten, and may be modified.
    pub unsafe fn of(view: *mut Query) -> Option<Self> {
        // SAFETY: the tree is valid, and a query without an obstacle has one relation with its permissions.
        unsafe {
            let Shape { live, bucket_column, .. } = Shape::of(view)?;
            let query = compat::flatten_groups((*live).subquery).filter(|query| obstacle(*query).is_none())?;
            let keys = grouping_keys(query);
            let access = nth::<pg_sys::RTEPermissionInfo>((*query).rteperminfos, 0)?;
            let plain = |(number, key): &(i16, *mut Node)| {
                Some((*number, (*conditions::column(*key).filter(|column| column.cast() == *key)?).varattno))
            };
            let bucket = keys.iter().find(|(number, _)| *number == bucket_column)?.1;
            Some(Self {
                source: (*access).relid,
                reads_children: (*nth::<RangeTblEntry>((*query).rtable, 0)?).inh,
                trees: [query.cast(), bucket].map(|tree| CStr::from_ptr(pg_sys::nodeToString(tree.cast())).to_owned()),
                bucket: Bucket::of(bucket)?,
                bucket_column,
                groups: keys.iter().filter_map(plain).collect(),
                columns: privilege::column_numbers((*access).selectedCols),
                functions: functions(query)
                    .into_iter()
                    .filter(|it| it.to_u32() >= pg_sys::FirstNormalObjectId)
                    .collect(),
            })
        }
    }

    pub fn basis(&self) -> Basis {
        // SAFETY: the text is that of a query.
        unsafe { Basis::of(Tree::new(pg_sys::stringToNode(self.trees[0].as_ptr()).cast())) }
    }

    /// Returns a new expression in which the source is the first range table entry.
    pub fn bucket_expression(&self) -> *mut Node {
        // SAFETY: the text is that of an expression.
        unsafe { pg_sys::stringToNode(self.trees[1].as_ptr()).cast() }
    }
}

/// Returns the number and the expression of each output column by which a query groups.
///
/// # Safety
/// The query's groups have been flattened.
pub unsafe fn grouping_keys(query: *mut Query) -> Vec<(i16, *mut Node)> {
    // SAFETY: the lists hold nodes of these types.
    unsafe {
        let clauses = node::members::<pg_sys::SortGroupClause>((*query).groupClause);
        let keys = clauses.into_iter().map(|clause| &*pg_sys::get_sortgroupclause_tle(clause, (*query).targetList));
        keys.filter(|key| !key.resjunk).map(|key| (key.resno, key.expr.cast())).collect()
    }
}

/// Returns what keeps a query from being computed bucket by bucket, and a hint.
///
/// # Safety
/// The query's groups have been flattened.
pub unsafe fn obstacle(query: *mut Query) -> Option<(&'static str, &'static str)> {
    const OUTSIDE: &str = "Use it in the queries that read the rollup.";
    const ONE_SOURCE: &str = "Aggregate one table or rollup, and join other tables to the result.";
    // SAFETY: the tree is valid.
    let (query, sources) = unsafe { (&*query, node::members::<RangeTblEntry>((*query).rtable)) };
    // SAFETY: the entry is valid.
    let source = sources.first().map(|source| unsafe { &**source });
    [
        (!query.setOperations.is_null(), "UNION, INTERSECT or EXCEPT", OUTSIDE),
        (!query.cteList.is_null() || query.hasSubLinks, "a subquery", ONE_SOURCE),
        (sources.len() > 1, "a join", ONE_SOURCE),
        (source.is_none_or(|it| it.rtekind != pg_sys::RTEKind::RTE_RELATION), "this kind of FROM clause", ONE_SOURCE),
        (source.is_some_and(|it| !it.tablesample.is_null()), "TABLESAMPLE", "Read all rows."),
        (!query.groupingSets.is_null(), "GROUPING SETS, ROLLUP or CUBE", OUTSIDE),
        (query.hasWindowFuncs, "a window function", OUTSIDE),
        (query.hasTargetSRFs, "a set-returning function", OUTSIDE),
        (!query.distinctClause.is_null(), "SELECT DISTINCT", OUTSIDE),
        (!query.sortClause.is_null(), "ORDER BY", OUTSIDE),
        (!query.limitCount.is_null() || !query.limitOffset.is_null(), "LIMIT or OFFSET", OUTSIDE),
    ]
    .into_iter()
    .find_map(|(is_used, what, hint)| is_used.then_some((what, hint)))
}

/// Returns the functions and aggregates that a query calls.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn functions(query: *mut Query) -> Vec<Oid> {
    #[pg_guard]
    unsafe extern "C-unwind" fn add(function: Oid, all: *mut c_void) -> bool {
        // SAFETY: the context is the vector below.
        unsafe { (*all.cast::<Vec<Oid>>()).push(function) };
        false
    }
    let mut all = Vec::<Oid>::new();
    // SAFETY: the tree is valid, and the vector outlives the walk.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            pg_sys::check_functions_in_node(found, Some(add), (&raw mut all).cast());
            Step::Into
        });
    }
    all
}
