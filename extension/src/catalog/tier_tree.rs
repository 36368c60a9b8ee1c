//! Recognizes the parts of a tiered table.
//!
//! A tiered table is partitioned by range at its cutoff. The lower partition is a real table, and the upper one is a
//! partitioned table with the heap partitions. The bounds are the only source of the cutoff, so a cutoff that is read under
//! a lock on any of the three cannot be stale.
//!
//! A table that is tiered by rows is a single real table, whose heap part is the hot tier. Its cutoff is an option of its
//! foreign table. That cannot change while a writer has the table locked, but it can rise beside a reader.

use pgrx::pg_sys;

use super::{real_tables, table::Table};
use crate::pg::{catalog, gate::Unprivileged, handles::Slot, io, node, partition, tree::Tree, types};

const KEY_TYPES: [pg_sys::Oid; 9] = [
    pg_sys::TIMESTAMPTZOID,
    pg_sys::TIMESTAMPOID,
    pg_sys::DATEOID,
    pg_sys::INT4OID,
    pg_sys::INT8OID,
    pg_sys::UUIDOID,
    pg_sys::FLOAT4OID,
    pg_sys::FLOAT8OID,
    pg_sys::NUMERICOID,
];

/// Returns the cold and the hot partition of a locked table that has the shape of a tiered table. Statements on other
/// partitioned tables thus never wait for the registry.
pub fn tiers(table: pg_sys::Oid) -> Option<(pg_sys::Oid, pg_sys::Oid)> {
    (catalog::relation_kind(table) == b'p').then_some(())?;
    // SAFETY: the descriptor has `nparts` entries in the order of their bounds, and is read while the table is open.
    let tiers = catalog::with_relation(table, pg_sys::NoLock, |opened| unsafe {
        let partitions = Unprivileged::enter_for(opened, |token| token.partitions(opened, false));
        (partitions.nparts == 2 && *partitions.is_leaf && !*partitions.is_leaf.add(1))
            .then(|| (*partitions.oids, *partitions.oids.add(1)))
    });
    tiers.filter(|(cold, _)| real_tables::is_real_table(*cold))
}

/// All cold rows have a key below the cutoff. Unless a table is tiered by rows, no hot row does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cutoff {
    /// The attribute number of the key in the cold partition.
    pub key: i16,
    /// The type of the key, or the base type if that is a domain.
    ty: pg_sys::Oid,
    /// The datum, or the bytes of a uuid. A `numeric` is rounded down to a `bigint`, whose least value stands for `-Infinity`.
    value: [u64; 2],
}

impl Cutoff {
    /// Returns the upper bound of a real table if it is the cold partition of a tiered table.
    pub fn of(cold: pg_sys::Oid) -> Option<Self> {
        let table = Table::is_cold_partition(cold).then(|| partition::parent(cold))??;
        let name = std::ffi::CString::new(catalog::column_name(table, partition::key_column(table)?)).ok()?;
        // SAFETY: the copy of the bounds is used only within this call.
        let bound = partition::first_value(unsafe { partition::bounds(cold) }?.upperdatums())?;
        // SAFETY: the bound is a constant of the key's type.
        Some(unsafe { Self::new(catalog::column_number(cold, &name)?, bound.consttype(), bound.constvalue()) })
    }

    /// Returns the name of the partition key if a real table is the cold partition of a tiered table.
    pub fn key_name(cold: pg_sys::Oid) -> Option<String> {
        Self::of(cold).map(|cutoff| catalog::column_name(cold, cutoff.key))
    }

    /// Returns the cutoff of a table that is tiered by rows, unless it has no time column or a statement is changing that.
    pub fn of_rows(table: pg_sys::Oid) -> Option<Self> {
        let described = Table::of(table).filter(|described| described.real_table == Some(table))?;
        let (foreign_table, (name, literal)) = described.foreign_table.zip(described.row_cutoff())?;
        let column = std::ffi::CString::new(name.as_str()).ok()?;
        let ty = |relation| Some(catalog::column_type(relation, catalog::column_number(relation, &column)?));
        (ty(table)? == ty(foreign_table)?).then(|| Self::of_column(table, &name, &literal))?
    }

    /// Returns a bound for a column of any table, if a cutoff can have that column's type.
    pub fn of_column(table: pg_sys::Oid, name: &str, literal: &str) -> Option<Self> {
        let key = catalog::column_number(table, &std::ffi::CString::new(name).ok()?)?;
        let ty = Some(types::base(catalog::column_type(table, key))).filter(|ty| KEY_TYPES.contains(ty))?;
        Some(Self::parse(key, ty, literal))
    }

    fn parse(key: i16, ty: pg_sys::Oid, literal: &str) -> Self {
        // SAFETY: the input function returns a value of its type.
        unsafe { Self::new(key, ty, io::input_stored([Some(literal)].into_iter(), ty)[0]) }
    }

    /// # Safety
    /// `value` has the type `ty`, which is one of [`KEY_TYPES`].
    unsafe fn new(key: i16, ty: pg_sys::Oid, value: pg_sys::Datum) -> Self {
        let value = match ty {
            // SAFETY: the datum is a uuid, and both arrays have 16 bytes.
            pg_sys::UUIDOID => unsafe { std::mem::transmute::<[u8; 16], [u64; 2]>(io::uuid_bytes(value)) },
            // SAFETY: the datum is a numeric.
            pg_sys::NUMERICOID => unsafe {
                let whole = io::output_stored(io::call(pg_sys::numeric_floor, &[Some(value)]), ty);
                let limit = if whole.starts_with('-') { i64::MIN } else { i64::MAX };
                [whole.parse().unwrap_or(limit) as u64, 0]
            },
            _ => [value.value() as u64, 0],
        };
        Self { key, ty, value }
    }

    /// Returns the least bound above the greatest value of a column, which is a datum or the bytes of a uuid. There is none
    /// above the greatest value of a type.
    pub fn above(key: i16, ty: pg_sys::Oid, greatest: Option<[u64; 2]>) -> Option<Self> {
        let value = match (ty, greatest) {
            // Any value is a bound for a column of NULLs.
            (_, None) => [0, 0],
            (pg_sys::UUIDOID, Some(bytes)) => {
                let [high, low] = bytes.map(|half| u128::from(u64::from_be(half)));
                let next = (high << 64 | low).checked_add(1)?;
                [(next >> 64) as u64, next as u64].map(u64::to_be)
            }
            (pg_sys::INT2OID, Some([value, _])) => [(value as i16).checked_add(1)? as u64, 0],
            // Comparisons across these types need valid values, and the one after -infinity is not.
            (pg_sys::DATEOID, Some([value, _])) => [(value as i32).checked_add(1)?.max(0) as u64, 0],
            (pg_sys::INT4OID, Some([value, _])) => [(value as i32).checked_add(1)? as u64, 0],
            (pg_sys::INT8OID, Some([value, _])) => [(value as i64).checked_add(1)? as u64, 0],
            (_, Some([value, _])) => [(value as i64).checked_add(1)?.max(0) as u64, 0],
        };
        Some(Self { key, ty, value })
    }

    /// Returns a bound at a value of a column, in the form that [`Self::above`] takes.
    pub fn at_value(key: i16, ty: pg_sys::Oid, value: [u64; 2]) -> Self {
        Self { key, ty, value }
    }

    /// Returns another bound for the same column.
    pub fn at(&self, literal: &str) -> Self {
        Self::parse(self.key, self.ty, literal)
    }

    pub fn ty(&self) -> pg_sys::Oid {
        self.ty
    }

    /// Returns the value. That of a uuid points into the cutoff, and that of a `numeric` is allocated.
    pub fn datum(&self) -> pg_sys::Datum {
        match self.ty {
            pg_sys::UUIDOID => self.value.as_ptr().into(),
            pg_sys::NUMERICOID if self.is_minimum() => io::input_stored([Some("-Infinity")].into_iter(), self.ty)[0],
            // SAFETY: the function takes a bigint.
            pg_sys::NUMERICOID => unsafe { io::call(pg_sys::int8_numeric, &[Some(self.value[0].into())]) },
            _ => self.value[0].into(),
        }
    }

    /// Lowers the cutoff to the key of a row, if that is below it. Returns the new value as text.
    pub fn lower_to(&mut self, row: Slot<'_>) -> Option<String> {
        let key = self.is_above(row).then(|| self.key_of(row))??;
        // SAFETY: the key and the datum have the type of the cutoff.
        unsafe {
            *self = Self::new(self.key, self.ty, key);
            Some(io::output_stored(self.datum(), self.ty))
        }
    }

    /// Whether a row has a key, and the cutoff is above it.
    pub fn is_above(&self, row: Slot<'_>) -> bool {
        // SAFETY: the key has the type of the cutoff.
        self.key_of(row).is_some_and(|key| unsafe { self.exceeds(key) })
    }

    /// Returns the key of a row. Its type is checked if the datum will be used as a pointer.
    fn key_of(&self, row: Slot<'_>) -> Option<pg_sys::Datum> {
        let key = row.column(self.key)?;
        if matches!(self.ty, pg_sys::UUIDOID | pg_sys::NUMERICOID) {
            let ty = row.descriptor().column(self.key).atttypid;
            assert!(ty == self.ty || types::base(ty) == self.ty, "a row's key has the type of the cutoff");
        }
        Some(key)
    }

    /// # Safety
    /// The key has the type of the cutoff.
    pub unsafe fn exceeds(&self, key: pg_sys::Datum) -> bool {
        match self.ty {
            // SAFETY: both datums are uuids.
            pg_sys::UUIDOID => unsafe { io::uuid_bytes(key) < io::uuid_bytes(self.datum()) },
            // No cutoff exceeds NaN, which PostgreSQL sorts above all numbers.
            pg_sys::FLOAT4OID => f32::from_bits(key.value() as u32) < f32::from_bits(self.value[0] as u32),
            pg_sys::FLOAT8OID => f64::from_bits(key.value() as u64) < f64::from_bits(self.value[0]),
            // SAFETY: both datums are numerics, and that of the cutoff is new.
            pg_sys::NUMERICOID => unsafe {
                let cutoff = self.datum();
                let is_below = io::call(pg_sys::numeric_lt, &[Some(key), Some(cutoff)]).value() != 0;
                pg_sys::pfree(cutoff.cast_mut_ptr());
                is_below
            },
            pg_sys::INT2OID => (key.value() as i16) < self.value[0] as i16,
            pg_sys::DATEOID | pg_sys::INT4OID => (key.value() as i32) < self.value[0] as i32,
            _ => (key.value() as i64) < self.value[0] as i64,
        }
    }

    /// Whether nothing has been archived yet. The cutoff is then the smallest value of its type (`coldfront._key_min`).
    pub fn is_minimum(&self) -> bool {
        match self.ty {
            pg_sys::UUIDOID => self.value == [0, 0],
            pg_sys::FLOAT4OID => f32::from_bits(self.value[0] as u32) == f32::NEG_INFINITY,
            pg_sys::FLOAT8OID => f64::from_bits(self.value[0]) == f64::NEG_INFINITY,
            pg_sys::DATEOID | pg_sys::INT4OID => self.value[0] as i32 == i32::MIN,
            _ => self.value[0] as i64 == i64::MIN,
        }
    }

    /// Builds `key < C` for cold rows, or `key >= C`.
    ///
    /// # Safety
    /// `key` is an expression of the key's type.
    pub unsafe fn condition<'a>(&self, key: Tree<'a>, is_cold: bool) -> Tree<'a, pg_sys::OpExpr> {
        let strategy = if is_cold { pg_sys::BTLessStrategyNumber } else { pg_sys::BTGreaterEqualStrategyNumber };
        // SAFETY: entries of the type cache are never freed, and the copy of the constant owns its value.
        unsafe {
            let ty = &*pg_sys::lookup_type_cache(self.ty, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32);
            let (value, none) = (self.datum(), pg_sys::InvalidOid);
            let cutoff = node::copy(pg_sys::makeConst(self.ty, -1, none, ty.typlen.into(), value, false, ty.typbyval));
            let operator = pg_sys::get_opfamily_member(ty.btree_opf, self.ty, self.ty, strategy as i16);
            let key = node::with_base_type(key.as_ptr());
            let condition =
                pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, key.cast(), cutoff.cast(), none, none);
            pg_sys::set_opfuncid(condition.cast());
            Tree::new(condition.cast())
        }
    }
}
