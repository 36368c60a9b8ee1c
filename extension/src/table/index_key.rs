//! The key that a statement looks up in an index of a real table.

use pgrx::pg_sys::{self, Datum};

use super::{
    indexes::keys::conditions::{self, Comparison},
    lake::Lake,
    scan::cold_bounds::ColdBounds,
};
use crate::{
    error::Result,
    pg::{handles::Rel, tree::Tree, types},
};

/// The values of an index's key columns, or of the first few.
pub struct Key<'a> {
    pub table: Rel<'a>,
    pub index: Rel<'a>,
    pub values: Vec<Option<Datum>>,
}

impl<'a> Key<'a> {
    /// Returns the attribute number of each key column.
    pub fn attributes(&self) -> &[i16] {
        &self.index.index_attributes()[..self.values.len()]
    }

    /// Returns the attribute number and the type of each part of the key that is a column, and is compared like its type.
    fn plain_columns(&self) -> impl Iterator<Item = Option<(i16, pg_sys::Oid)>> {
        self.index.key_columns().take(self.values.len()).map(|column| {
            let ty = (column.attribute != 0).then(|| self.table.descriptor().column(column.attribute).atttypid)?;
            let family = types::cached(ty, pg_sys::TYPECACHE_BTREE_OPFAMILY).btree_opf;
            (family == column.family).then_some((column.attribute, ty))
        })
    }

    /// Whether the newest bounds of a cold tier exclude this key.
    ///
    /// # Safety
    /// The values have the types of the key columns.
    pub unsafe fn is_beyond(&self, lake: &Lake) -> Result<bool> {
        // SAFETY: the values have the types of the key columns.
        let excludes = |bounds: ColdBounds| unsafe {
            let mut parts = self.plain_columns().zip(&self.values);
            bounds.has_no_rows()
                || parts.any(|(column, value)| column.is_some_and(|(number, ty)| bounds.excludes(number, ty, *value)))
        };
        Ok(lake.is_tier() && (excludes(ColdBounds::of_cutoff(lake)) || excludes(ColdBounds::newest(lake)?)))
    }

    /// # Safety
    /// As for [`Self::is_beyond`].
    pub unsafe fn conditions(&self) -> Vec<Tree<'a>> {
        let strategy = pg_sys::BTEqualStrategyNumber as u16;
        let equalities = self.values.iter().enumerate().map(|(at, value)| Comparison { at, strategy, value: *value });
        // SAFETY: the values have the types of the key columns.
        unsafe { conditions::of(self.index, equalities) }
    }
}
