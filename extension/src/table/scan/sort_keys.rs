//! The order in which a scan of a real table returns its rows.

use pgrx::{PgMemoryContexts, pg_sys};
use serde::{Deserialize, Serialize};

use super::{
    cold_bounds::{ColdBounds, ColumnBound},
    comparisons::own_column,
};
use crate::pg::{catalog, compat, expressions, node};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct SortKey {
    /// Zero for an expression.
    pub attribute: i16,
    /// An index that has the expression, and the position among its expressions.
    indexed: Option<(u32, usize)>,
    ty: u32,
    pub collation: u32,
    pub operator: u32,
    pub is_descending: bool,
    pub nulls_first: bool,
}

impl SortKey {
    /// Returns `None` unless a path key is a column or an indexed expression of the relation, in its default order.
    ///
    /// # Safety
    /// The path key is valid.
    pub unsafe fn of(key: &pg_sys::PathKey, rel: &pg_sys::RelOptInfo) -> Option<Self> {
        // SAFETY: a class has a list of members, and the type cache frees nothing.
        unsafe {
            let members = compat::members_of_class(key.pk_eclass, rel.relid);
            let values = || members.iter().map(|member| node::unlabeled((**member).em_expr.cast()));
            let column = |value| Some((value, own_column(value, rel.relid).filter(|number| *number > 0)?, None));
            let expression = |value| Some((value, 0, Some(index_with(rel, value)?)));
            let (value, attribute, indexed) = values().find_map(column).or_else(|| values().find_map(expression))?;
            let flags = pg_sys::TYPECACHE_BTREE_OPFAMILY | pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR;
            let ty = &*pg_sys::lookup_type_cache(pg_sys::exprType(value), flags as i32);
            let (collation, is_descending) = (pg_sys::exprCollation(value), compat::descends(key));
            (ty.btree_opf == key.pk_opfamily && collation == (*key.pk_eclass).ec_collation).then(|| Self {
                attribute,
                indexed,
                ty: ty.type_id.to_u32(),
                collation: collation.to_u32(),
                operator: if is_descending { ty.gt_opr } else { ty.lt_opr }.to_u32(),
                is_descending,
                nulls_first: key.pk_nulls_first,
            })
        }
    }

    pub fn is_column(&self) -> bool {
        self.indexed.is_none()
    }

    /// Returns a copy of the expression, in which the table is the first range table entry.
    pub fn expression(&self) -> Option<*mut pg_sys::Node> {
        let (index, at) = self.indexed?;
        // SAFETY: the index is open while its expressions are copied.
        let read = |opened| unsafe { node::unlabeled(node::members(pg_sys::RelationGetIndexExpressions(opened))[at]) };
        Some(catalog::with_relation(index.into(), pg_sys::AccessShareLock, read))
    }

    /// Returns a bound whose value sorts before all cold rows.
    pub fn before_cold_rows(&self, bounds: &ColdBounds) -> Option<ColumnBound> {
        let bound = bounds.of_column(self.attribute, self.ty.into())?;
        (self.is_descending && !(self.nulls_first && bound.has_nulls)).then_some(bound)
    }

    /// Whether a value sorts no later than a result of [`Self::before_cold_rows`].
    ///
    /// # Safety
    /// The value has the type of the key.
    pub unsafe fn precedes(&self, value: Option<pg_sys::Datum>, bound: &ColumnBound) -> bool {
        // SAFETY: the key has the type of its bound.
        value.map_or(self.nulls_first, |value| unsafe { !bound.above.exceeds(value) })
    }
}

/// The scan evaluates an expression before its conditions, which is safe if an index has it for all rows.
unsafe fn index_with(rel: &pg_sys::RelOptInfo, value: *mut pg_sys::Node) -> Option<(u32, usize)> {
    // SAFETY: the planner's nodes are only read.
    unsafe {
        let indexes = node::members::<pg_sys::IndexOptInfo>(rel.indexlist).into_iter().map(|index| &*index);
        let found = indexes.filter(|index| index.indpred.is_null() && !index.hypothetical).find_map(|index| {
            let is_same = |own| pg_sys::equal(node::unlabeled(own).cast(), value.cast());
            Some((index.indexoid.to_u32(), node::members(index.indexprs).into_iter().position(is_same)?))
        })?;
        let mut used = std::ptr::null_mut();
        pg_sys::pull_varattnos(value, rel.relid, &raw mut used);
        let uses_whole_row = pg_sys::bms_is_member(-pg_sys::FirstLowInvalidHeapAttributeNumber, used);
        (!uses_whole_row).then_some(found)
    }
}

/// # Safety
/// The slot has a row with this attribute.
pub unsafe fn value_of(row: *mut pg_sys::TupleTableSlot, attribute: i16) -> Option<pg_sys::Datum> {
    let mut is_null = false;
    // SAFETY: the row has the attribute.
    Some(unsafe { pg_sys::slot_getattr(row, attribute.into(), &raw mut is_null) }).filter(|_| !is_null)
}

/// Compares rows of a table.
pub struct Comparator {
    keys: Vec<(pg_sys::SortSupportData, Option<*mut pg_sys::ExprState>)>,
    /// Null unless a key is an expression.
    context: *mut pg_sys::ExprContext,
}

impl Comparator {
    /// # Safety
    /// The executor outlives the result.
    pub unsafe fn new(keys: &[SortKey], estate: *mut pg_sys::EState) -> Self {
        // SAFETY: the executor is running.
        let memory = unsafe { (*estate).es_query_cxt };
        let support = |key: &SortKey| {
            let mut support = pg_sys::SortSupportData {
                ssup_cxt: memory,
                ssup_collation: key.collation.into(),
                ssup_nulls_first: key.nulls_first,
                ssup_attno: key.attribute,
                ..Default::default()
            };
            // SAFETY: the operator orders the column's type.
            unsafe { pg_sys::PrepareSortSupportFromOrderingOp(key.operator.into(), &raw mut support) };
            support
        };
        // SAFETY: the expressions of an index have no subplans, and their states live as long as the executor.
        unsafe {
            let compile = |key: &SortKey| Some(pg_sys::ExecInitExpr(key.expression()?.cast(), std::ptr::null_mut()));
            PgMemoryContexts::For(memory).switch_to(|_| Self {
                keys: keys.iter().map(|key| (support(key), compile(key))).collect(),
                context: match keys.iter().all(SortKey::is_column) {
                    true => std::ptr::null_mut(),
                    false => pg_sys::CreateExprContext(estate),
                },
            })
        }
    }

    pub fn has_expressions(&self) -> bool {
        !self.context.is_null()
    }

    /// # Safety
    /// Both slots have rows of the table.
    pub unsafe fn is_before(&mut self, one: *mut pg_sys::TupleTableSlot, other: *mut pg_sys::TupleTableSlot) -> bool {
        let context = self.context;
        // SAFETY: the rows have each attribute, and there is a context if there is an expression.
        unsafe {
            let evaluate = |state| {
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
                PgMemoryContexts::For((*context).ecxt_per_tuple_memory).switch_to(|_| {
                    [one, other].map(|row| {
                        (*context).ecxt_scantuple = row;
                        let (value, is_null) = expressions::evaluate(state, context);
                        (!is_null).then_some(value)
                    })
                })
            };
            self.compare(|attribute, state| {
                state.map_or_else(|| [one, other].map(|row| value_of(row, attribute)), evaluate)
            })
            .is_lt()
        }
    }

    /// # Safety
    /// `values` returns the values of an attribute or an expression in two rows of the table.
    pub unsafe fn compare(
        &mut self,
        values: impl Fn(i16, Option<*mut pg_sys::ExprState>) -> [Option<pg_sys::Datum>; 2],
    ) -> std::cmp::Ordering {
        let compare = |(support, state): &mut (pg_sys::SortSupportData, _)| {
            let ([left, right], null) = (values(support.ssup_attno, *state), pg_sys::Datum::null());
            // SAFETY: each comparator was prepared for its attribute.
            unsafe {
                pg_sys::ApplySortComparator(
                    left.unwrap_or(null),
                    left.is_none(),
                    right.unwrap_or(null),
                    right.is_none(),
                    support,
                )
            }
        };
        self.keys.iter_mut().map(compare).find(|order| *order != 0).unwrap_or(0).cmp(&0)
    }
}
