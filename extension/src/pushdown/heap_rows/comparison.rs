//! Tests the commonest conditions of a scan without PostgreSQL's expression interpreter, which takes ten times as long.
//!
//! These comparisons are leakproof and cannot fail for any row, so they may precede the policies of row security.

use std::ops::{Range, RangeInclusive};

use coldfront_core::{
    block_ranges,
    epoch::{EPOCH_DAYS, EPOCH_MICROS},
    types::ColumnType,
};
use pgrx::pg_sys::{self, DATEOID, Datum, INT2OID, INT4OID, INT8OID, Oid, TIMESTAMPOID, TIMESTAMPTZOID};
use uuid::Uuid;

use crate::{
    pg::{collation, functions, io, tree::Tree},
    scan::comparisons,
};

/// PostgreSQL searches a longer list with a hash table.
const LIST_MAX: usize = 8;
/// The B-tree family `datetime_ops`, for which PostgreSQL's headers have no name.
const DATETIME_FAMILY: u32 = 434;
/// The finite dates, as days since 2000.
const DATES: (i128, i128) = (-2_451_545, 2_145_031_948);

/// A condition `column operator value`, or `column = ANY (constants)`.
pub struct Comparison<'a> {
    pub attribute: i16,
    operator: Oid,
    kind: Kind,
    values: Vec<Tree<'a>>,
}

#[derive(Clone, Copy)]
enum Kind {
    /// The column is stored as a signed integer of this many bits, and the operator belongs to this B-tree family.
    Ordered(u32, Oid),
    Text,
    Uuid,
}

/// The values of the column that pass.
pub enum Test {
    Within(u32, Vec<RangeInclusive<i64>>),
    Text(Vec<Vec<u8>>),
    Uuid(Vec<[u8; 16]>),
}

fn ordered(ty: Oid) -> Option<(u32, Oid)> {
    let (integers, times) = (pg_sys::INTEGER_BTREE_FAM_OID, DATETIME_FAMILY.into());
    Some(match ty {
        INT2OID => (16, integers),
        INT4OID => (32, integers),
        INT8OID => (64, integers),
        DATEOID => (32, times),
        TIMESTAMPOID | TIMESTAMPTZOID => (64, times),
        _ => return None,
    })
}

#[inline(always)]
fn signed(value: Datum, bits: u32) -> i64 {
    (value.value() as i64) << (64 - bits) >> (64 - bits)
}

impl<'a> Comparison<'a> {
    /// Returns `None` for any other condition on the range table entry `relid`.
    pub fn of(condition: Tree<'a>, relid: pg_sys::Index) -> Option<Self> {
        comparisons::is_repeatable(condition, relid).then_some(())?;
        let (attribute, operator, collation, values) = match condition.downcast::<pg_sys::ScalarArrayOpExpr>() {
            Some(any) => {
                let [column, array] = any.args().exactly().filter(|_| any.use_or())?;
                let array = array.downcast::<pg_sys::Const>()?;
                array.element_values().filter(|all| all.len() <= LIST_MAX)?;
                let values = array.elements()?.into_iter().map(Tree::node).collect();
                (comparisons::own_column(column.unlabeled(), relid)?, any.opno(), any.inputcollid(), values)
            }
            None => comparisons::equality(condition, relid)
                .map(|it| (it.attribute, it.operator, it.collation, vec![it.value]))?,
        };
        (1..pg_sys::FirstGenbkiObjectId).contains(&operator.to_u32()).then_some(())?;
        let kind = match (functions::of_operator(operator).to_u32(), functions::input_types(operator)) {
            (pg_sys::F_TEXTEQ, _) => {
                (collation != Oid::INVALID && collation::is_deterministic(collation)).then_some(Kind::Text)?
            }
            (pg_sys::F_UUID_EQ, _) => Kind::Uuid,
            // Around a change of the clocks, a later local time can be an earlier moment.
            (_, (TIMESTAMPOID, TIMESTAMPTZOID)) => return None,
            (_, (column, _)) => {
                let (bits, family) = ordered(column)?;
                (functions::strategy(operator, family) != 0).then_some(Kind::Ordered(bits, family))?
            }
        };
        Some(Self { attribute, operator, kind, values })
    }

    pub fn is_constant(&self) -> bool {
        self.values.iter().all(|value| value.is::<pg_sys::Const>())
    }

    /// # Safety
    /// `evaluate` returns the value of an expression, which stays valid during this call.
    pub unsafe fn test(&self, evaluate: impl Fn(Tree<'a>) -> Option<Datum>) -> Test {
        let values = self.values.iter().filter_map(|value| evaluate(*value));
        // SAFETY: each value has the operator's right-hand type.
        unsafe {
            match self.kind {
                Kind::Ordered(bits, family) => {
                    Test::Within(bits, values.filter_map(|it| self.range(bits, family, it)).collect())
                }
                Kind::Text => Test::Text(values.map(|it| io::with_varlena(it, <[u8]>::to_vec)).collect()),
                Kind::Uuid => Test::Uuid(values.map(|it| io::uuid_bytes(it)).collect()),
            }
        }
    }

    /// Returns `None` if nothing passes.
    ///
    /// # Safety
    /// The value has the operator's right-hand type.
    unsafe fn range(&self, bits: u32, family: Oid, value: Datum) -> Option<RangeInclusive<i64>> {
        let ((left, right), all) = (functions::input_types(self.operator), -(1 << (bits - 1))..1 << (bits - 1));
        // A date or a local time stands for a moment that only PostgreSQL's operators know, so they are asked for the limits.
        let first_that_fails = |strategy| {
            let function = functions::of_operator(functions::family_member(family, left, right, strategy));
            let Range { start: mut low, end: mut high }: Range<i128> = all.clone();
            while low < high {
                let middle = (low + high) >> 1;
                let is_finite_date = left == DATEOID && middle != all.start && middle != all.end - 1;
                let tried = if is_finite_date { middle.clamp(DATES.0, DATES.1) } else { middle } as i64;
                // SAFETY: the function compares these types, and accepts the value that is tried.
                let passes = unsafe { pg_sys::OidFunctionCall2Coll(function, Oid::INVALID, tried.into(), value) };
                (low, high) = if passes.value() as u8 != 0 { (middle + 1, high) } else { (low, middle) };
            }
            low
        };
        let equal = match ordered(right) {
            Some((bits, _)) if left == right || family == pg_sys::INTEGER_BTREE_FAM_OID => {
                signed(value, bits).into()..i128::from(signed(value, bits)) + 1
            }
            _ => first_that_fails(pg_sys::BTLessStrategyNumber)..first_that_fails(pg_sys::BTLessEqualStrategyNumber),
        };
        let passing = match functions::strategy(self.operator, family) {
            pg_sys::BTLessStrategyNumber => all.start..equal.start,
            pg_sys::BTLessEqualStrategyNumber => all.start..equal.end,
            pg_sys::BTGreaterEqualStrategyNumber => equal.start..all.end,
            pg_sys::BTGreaterStrategyNumber => equal.end..all.end,
            _ => equal,
        };
        (!passing.is_empty()).then(|| passing.start as i64..=(passing.end - 1) as i64)
    }
}

/// Keeps the rows whose values are accepted. No comparison accepts NULL.
#[inline(always)]
fn retain<T: Copy>(values: &[Option<Datum>], rows: &mut Vec<T>, accepts: impl Fn(Datum) -> bool) {
    let mut kept = 0;
    for (at, value) in values.iter().enumerate() {
        rows[kept] = rows[at];
        kept += usize::from(value.is_some_and(&accepts));
    }
    rows.truncate(kept);
}

impl Test {
    /// Returns the same test for values that have been sent with this type.
    pub fn for_engine(self, ty: ColumnType) -> Option<block_ranges::Test> {
        let shifted = |ranges: Vec<RangeInclusive<i64>>, by: i64| {
            let shift = |range: &RangeInclusive<i64>| range.start().saturating_add(by)..=range.end().saturating_add(by);
            block_ranges::Test::Within(ranges.iter().map(shift).collect())
        };
        Some(match (self, ty) {
            (Self::Within(_, ranges), ColumnType::Int2 | ColumnType::Int4 | ColumnType::Int8) => shifted(ranges, 0),
            (Self::Within(_, ranges), ColumnType::Date) => shifted(ranges, EPOCH_DAYS.into()),
            (Self::Within(_, ranges), ColumnType::Timestamp | ColumnType::Timestamptz) => shifted(ranges, EPOCH_MICROS),
            (Self::Text(all), ColumnType::Text) => {
                block_ranges::Test::Text(all.into_iter().map(|it| String::from_utf8(it).ok()).collect::<Option<_>>()?)
            }
            (Self::Uuid(all), ColumnType::Uuid) => {
                block_ranges::Test::Text(all.into_iter().map(|it| Uuid::from_bytes(it).to_string()).collect())
            }
            _ => return None,
        })
    }

    /// # Safety
    /// The values are those of the compared column in these rows.
    pub unsafe fn retain<T: Copy>(&self, values: &[Option<Datum>], rows: &mut Vec<T>) {
        // SAFETY: the kind of the test follows from the type of the column.
        unsafe {
            match self {
                Self::Within(bits, ranges) if let [only] = &ranges[..] => {
                    let (low, high) = (*only.start(), *only.end());
                    retain(values, rows, |value| (low <= signed(value, *bits)) & (signed(value, *bits) <= high))
                }
                Self::Within(bits, ranges) => {
                    retain(values, rows, |value| ranges.iter().any(|range| range.contains(&signed(value, *bits))))
                }
                Self::Text(all) => retain(values, rows, |value| {
                    // A value of another length need not be fetched from the TOAST table.
                    let length = io::varlena_length(value);
                    all.iter().any(|one| one.len() == length && io::with_varlena(value, |text| one == text))
                }),
                Self::Uuid(all) => retain(values, rows, |value| all.contains(&io::uuid_bytes(value))),
            }
        }
    }
}
