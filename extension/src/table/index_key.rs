//! The key that a statement looks up in an index of a real table.

use pgrx::pg_sys::{self, Datum, Relation};

use super::{
    indexes::keys::conditions::{self, Comparison},
    lake::Lake,
    scan::cold_bounds::ColdBounds,
};
use crate::{error::Result, pg::compat};

/// The values of an index's key columns, or of the first few.
pub struct Key {
    pub table: Relation,
    pub index: Relation,
    pub values: Vec<Option<Datum>>,
}

impl Key {
    /// Returns the attribute number of each key column.
    pub fn attributes(&self) -> &[i16] {
        // SAFETY: the index is open, and `indkey` begins with its key columns.
        unsafe { (*(*self.index).rd_index).indkey.values.as_slice(self.values.len()) }
    }

    /// Returns the attribute number and the type of each part of the key that is a column, and is compared like its type.
    unsafe fn plain_columns(&self) -> impl Iterator<Item = Option<(i16, pg_sys::Oid)>> {
        // SAFETY: both relations are open, and entries of the type cache are never freed.
        self.attributes().iter().enumerate().map(|(at, number)| unsafe {
            let ty =
                (*number != 0).then(|| (*compat::attribute((*self.table).rd_att, i32::from(*number) - 1)).atttypid)?;
            let family = (*pg_sys::lookup_type_cache(ty, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
            (family == *(*self.index).rd_opfamily.add(at)).then_some((*number, ty))
        })
    }

    /// Whether the newest bounds of a cold tier exclude this key.
    pub unsafe fn is_beyond(&self, lake: &Lake) -> Result<bool> {
        // SAFETY: the values have the types of the key columns.
        let excludes = |bounds: ColdBounds| unsafe {
            let mut parts = self.plain_columns().zip(&self.values);
            bounds.has_no_rows()
                || parts.any(|(column, value)| column.is_some_and(|(number, ty)| bounds.excludes(number, ty, *value)))
        };
        Ok(lake.is_tier() && (excludes(ColdBounds::of_cutoff(lake)) || excludes(ColdBounds::newest(lake)?)))
    }

    pub unsafe fn conditions(&self) -> Vec<*mut pg_sys::Node> {
        let strategy = pg_sys::BTEqualStrategyNumber as u16;
        let equalities = self.values.iter().enumerate().map(|(at, value)| Comparison { at, strategy, value: *value });
        // SAFETY: the index is open, and the values have the types of its key columns.
        unsafe { conditions::of(self.index, equalities) }
    }
}
