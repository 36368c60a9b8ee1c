//! The order in which a scan of a real table returns its rows.

use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use super::cold_bounds::{ColdBounds, ColumnBound};
use crate::{
    pg::{catalog, compat, expressions, handles::Slot, tree::Tree, types},
    scan::comparisons::{attributes, own_column},
};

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
    pub fn of(key: Tree<pg_sys::PathKey>, rel: Tree<pg_sys::RelOptInfo>) -> Option<Self> {
        // SAFETY: a path key has a class with a list of members.
        unsafe {
            let key = &*key.as_ptr();
            let members = compat::members_of_class(key.pk_eclass, rel.relid());
            let values = || members.iter().map(|member| Tree::new((**member).em_expr).node().unlabeled());
            let column = |value| Some((value, own_column(value, rel.relid()).filter(|number| *number > 0)?, None));
            let expression = |value| Some((value, 0, Some(index_with(rel, value)?)));
            let (value, attribute, indexed) = values().find_map(column).or_else(|| values().find_map(expression))?;
            let flags = pg_sys::TYPECACHE_BTREE_OPFAMILY | pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR;
            let ty = types::cached(value.type_oid(), flags);
            let (collation, is_descending) = (value.collation(), compat::descends(key));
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

    /// Returns a copy of the expression in the current memory context. The table is its first range table entry.
    pub fn expression(&self) -> Option<Tree<'_>> {
        let (index, at) = self.indexed?;
        // SAFETY: the expressions are copies, which outlive the open index.
        Some(catalog::with_relation(index.into(), pg_sys::AccessShareLock, |opened| unsafe {
            Tree::new(opened.index_expressions().at(at).unlabeled().as_ptr())
        }))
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
fn index_with(rel: Tree<pg_sys::RelOptInfo>, value: Tree) -> Option<(u32, usize)> {
    let mut indexes = rel.indexlist().iter().filter(|index| index.indpred().is_empty() && !index.hypothetical());
    let found = indexes.find_map(|index| {
        Some((index.indexoid().to_u32(), index.indexprs().iter().position(|own| own.unlabeled().equals(value))?))
    })?;
    let uses_whole_row = attributes(value, rel.relid()).contains(&0);
    (!uses_whole_row).then_some(found)
}

/// Compares rows of a table.
pub struct Comparator {
    keys: Vec<(pg_sys::SortSupportData, Option<*mut pg_sys::ExprState>)>,
    /// Set if a key is an expression.
    context: Option<Tree<'static, pg_sys::ExprContext>>,
}

impl Comparator {
    /// # Safety
    /// The result only compares rows of the table for which the keys were chosen.
    pub unsafe fn new(keys: &[SortKey], estate: Tree<'static, pg_sys::EState>) -> Self {
        let prepare = |key: &SortKey| {
            let mut support = pg_sys::SortSupportData {
                ssup_cxt: estate.memory().as_ptr(),
                ssup_collation: key.collation.into(),
                ssup_nulls_first: key.nulls_first,
                ssup_attno: key.attribute,
                ..Default::default()
            };
            // SAFETY: the operator orders the column's type.
            unsafe { pg_sys::PrepareSortSupportFromOrderingOp(key.operator.into(), &raw mut support) };
            // SAFETY: the expressions of an index have no subplans, and their states live as long as the executor.
            let compile = |value: Tree| unsafe { pg_sys::ExecInitExpr(value.as_ptr().cast(), std::ptr::null_mut()) };
            (support, key.expression().map(compile))
        };
        estate.memory().run(|| Self {
            keys: keys.iter().map(prepare).collect(),
            context: (!keys.iter().all(SortKey::is_column)).then(|| estate.new_context()),
        })
    }

    pub fn has_expressions(&self) -> bool {
        self.context.is_some()
    }

    pub fn is_before(&mut self, one: Slot<'_>, other: Slot<'_>) -> bool {
        let context = self.context;
        // SAFETY: both rows belong to the table, and nothing uses the values of the previous key.
        unsafe {
            let evaluate = |state| {
                let context = context.expect("an expression has a context");
                context.row_memory().reset();
                context.row_memory().run(|| {
                    [one, other].map(|row| {
                        (*context.as_ptr()).ecxt_scantuple = row.as_ptr();
                        let (value, is_null) = expressions::evaluate(state, context.as_ptr());
                        (!is_null).then_some(value)
                    })
                })
            };
            self.compare(|attribute, state| {
                state.map_or_else(|| [one, other].map(|row| row.column(attribute)), evaluate)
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
