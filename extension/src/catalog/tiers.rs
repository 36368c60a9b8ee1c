//! Recognizes the parts of a tiered table.
//!
//! A tiered table is partitioned by range at its cutoff. The lower partition is a real table, and the upper one is a
//! partitioned table with the heap partitions. The bounds are the only source of the cutoff, so a cutoff that is read under
//! a lock on any of the three cannot be stale.

use pgrx::pg_sys;

use super::real_tables;
use crate::pg::{catalog, io, node, partition};

#[derive(Clone, Copy)]
pub struct Parts {
    pub hot: pg_sys::Oid,
    pub cold: pg_sys::Oid,
}

impl Parts {
    /// Returns the two partitions of a tiered table, which the caller has locked.
    pub fn of(table: pg_sys::Oid) -> Option<Self> {
        Self::of_shape(table).filter(|parts| real_tables::is_cold_partition(parts.cold))
    }

    /// Like [`Self::of`], without asking the registry whether the table is tiered.
    pub fn of_shape(table: pg_sys::Oid) -> Option<Self> {
        (catalog::relation_kind(table) == b'p').then_some(())?;
        // SAFETY: the descriptor has `nparts` entries in the order of their bounds, and is read while the table is open.
        let parts = catalog::with_relation(table, pg_sys::NoLock, |opened| unsafe {
            let partitions = &*pg_sys::RelationGetPartitionDesc(opened, false);
            (partitions.nparts == 2 && *partitions.is_leaf && !*partitions.is_leaf.add(1))
                .then(|| Self { cold: *partitions.oids, hot: *partitions.oids.add(1) })
        });
        parts.filter(|parts| real_tables::is_real_table(parts.cold))
    }
}

/// The lowest key of a hot row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cutoff {
    /// The attribute number of the key in the cold partition.
    pub key: i16,
    ty: pg_sys::Oid,
    /// The datum, or the bytes of a uuid.
    value: [u64; 2],
}

impl Cutoff {
    /// Returns the upper bound of a real table if it is the cold partition of a tiered table.
    pub fn of(cold: pg_sys::Oid) -> Option<Self> {
        let table = real_tables::is_cold_partition(cold).then(|| partition::parent(cold))??;
        let name = std::ffi::CString::new(catalog::column_name(table, partition::key_column(table)?)).ok()?;
        // SAFETY: the bound is a constant of the key's type, of which only uuid is passed by reference.
        unsafe {
            let bound = &*partition::first_value((*partition::bounds(cold)?).upperdatums)?;
            let value = match bound.constbyval {
                true => [bound.constvalue.value() as u64, 0],
                false => std::mem::transmute::<[u8; 16], [u64; 2]>(io::uuid_bytes(bound.constvalue)),
            };
            Some(Self { key: catalog::column_number(cold, &name)?, ty: bound.consttype, value })
        }
    }

    /// Whether nothing has been archived yet. The cutoff is then the smallest value of its type (`coldfront._key_min`).
    pub fn is_minimum(&self) -> bool {
        match self.ty {
            pg_sys::UUIDOID => self.value == [0, 0],
            pg_sys::DATEOID => self.value[0] as i32 == i32::MIN,
            _ => self.value[0] as i64 == i64::MIN,
        }
    }

    /// Builds `key < C` for cold rows, or `key >= C`.
    ///
    /// # Safety
    /// `key` is an expression of the key's type.
    pub unsafe fn condition(&self, key: *mut pg_sys::Node, is_cold: bool) -> *mut pg_sys::OpExpr {
        let strategy = if is_cold { pg_sys::BTLessStrategyNumber } else { pg_sys::BTGreaterEqualStrategyNumber };
        // SAFETY: entries of the type cache are never freed, and the copy of the constant owns its value.
        unsafe {
            let ty = &*pg_sys::lookup_type_cache(self.ty, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32);
            let value = if ty.typbyval { self.value[0].into() } else { self.value.as_ptr().into() };
            let none = pg_sys::InvalidOid;
            let cutoff = node::copy(pg_sys::makeConst(self.ty, -1, none, ty.typlen.into(), value, false, ty.typbyval));
            let operator = pg_sys::get_opfamily_member(ty.btree_opf, self.ty, self.ty, strategy as i16);
            let condition =
                pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, key.cast(), cutoff.cast(), none, none);
            pg_sys::set_opfuncid(condition.cast());
            condition.cast()
        }
    }
}
