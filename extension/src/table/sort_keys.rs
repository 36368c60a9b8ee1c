//! The order in which a scan of a real table returns its rows.

use pgrx::pg_sys::{self, NodeTag as Tag};
use serde::{Deserialize, Serialize};

use super::cold_bounds::{ColdBounds, ColumnBound};
use crate::pg::{compat, node};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct SortKey {
    pub attribute: i16,
    ty: u32,
    pub collation: u32,
    pub operator: u32,
    pub is_descending: bool,
    pub nulls_first: bool,
}

impl SortKey {
    /// Returns `None` unless a path key is a column of the relation, in the default order of that column.
    ///
    /// # Safety
    /// The path key is valid.
    pub unsafe fn of(key: &pg_sys::PathKey, relid: pg_sys::Index) -> Option<Self> {
        // SAFETY: a class has a list of members, each cast follows a check of the tag, and the type cache frees nothing.
        unsafe {
            let class = &*key.pk_eclass;
            let column = compat::members_of_class(key.pk_eclass, relid).into_iter().find_map(|member| {
                let value = (*member).em_expr;
                let value =
                    node::cast::<pg_sys::RelabelType, _>(value, Tag::T_RelabelType).map_or(value, |it| (*it).arg);
                node::cast::<pg_sys::Var, _>(value, Tag::T_Var)?.as_ref().filter(|var| var.varno == relid as i32)
            })?;
            let flags = pg_sys::TYPECACHE_BTREE_OPFAMILY | pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR;
            let (ty, is_descending) =
                (&*pg_sys::lookup_type_cache(column.vartype, flags as i32), compat::descends(key));
            let is_default = ty.btree_opf == key.pk_opfamily && column.varcollid == class.ec_collation;
            (is_default && column.varattno > 0).then(|| Self {
                attribute: column.varattno,
                ty: column.vartype.to_u32(),
                collation: column.varcollid.to_u32(),
                operator: if is_descending { ty.gt_opr } else { ty.lt_opr }.to_u32(),
                is_descending,
                nulls_first: key.pk_nulls_first,
            })
        }
    }

    /// Returns a bound whose value sorts before all cold rows.
    pub fn before_cold_rows(&self, bounds: &ColdBounds) -> Option<ColumnBound> {
        let bound = bounds.of_column(self.attribute, self.ty.into())?;
        (self.is_descending && !(self.nulls_first && bound.has_nulls)).then_some(bound)
    }

    /// Whether a row sorts no later than a result of [`Self::before_cold_rows`].
    ///
    /// # Safety
    /// The slot has a row of the table.
    pub unsafe fn precedes(&self, row: *mut pg_sys::TupleTableSlot, bound: &ColumnBound) -> bool {
        let mut is_null = false;
        // SAFETY: the attribute has the type of its bound.
        unsafe {
            let value = pg_sys::slot_getattr(row, self.attribute.into(), &raw mut is_null);
            if is_null { self.nulls_first } else { !bound.above.exceeds(value) }
        }
    }
}

/// Compares rows of a table.
pub struct Comparator(Vec<pg_sys::SortSupportData>);

impl Comparator {
    /// # Safety
    /// The memory context outlives the result.
    pub unsafe fn new(keys: &[SortKey], memory: pg_sys::MemoryContext) -> Self {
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
        Self(keys.iter().map(support).collect())
    }

    /// # Safety
    /// Both slots have rows of the table.
    pub unsafe fn is_before(&mut self, one: *mut pg_sys::TupleTableSlot, other: *mut pg_sys::TupleTableSlot) -> bool {
        // SAFETY: the rows have each attribute.
        unsafe {
            let value = |row, attribute: i16| {
                let mut is_null = false;
                Some(pg_sys::slot_getattr(row, attribute.into(), &raw mut is_null)).filter(|_| !is_null)
            };
            self.compare(|attribute| [one, other].map(|row| value(row, attribute))).is_lt()
        }
    }

    /// # Safety
    /// `values` returns the values of an attribute in two rows of the table.
    pub unsafe fn compare(&mut self, values: impl Fn(i16) -> [Option<pg_sys::Datum>; 2]) -> std::cmp::Ordering {
        let compare = |support: &mut pg_sys::SortSupportData| {
            let ([left, right], null) = (values(support.ssup_attno), pg_sys::Datum::null());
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
        self.0.iter_mut().map(compare).find(|order| *order != 0).unwrap_or(0).cmp(&0)
    }
}
