//! Scan keys: pushed-down comparisons of a column with a run-time value. PostgreSQL evaluates them itself to find rows in a
//! delta or in the rescan cache.

use std::hash::{DefaultHasher, Hash, Hasher};

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Datum};
use serde::{Deserialize, Serialize};

use super::node::ScanNode;
use crate::{
    deparse::{operators, table_scan::TableScan, time_bounds},
    pg::{expressions::evaluate, functions, io, tree::Tree, types},
};

/// A condition on a column, as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedKey {
    test: Test,
    /// The position of the run-time value that the column is compared with, and its type.
    value: usize,
    ty: ColumnType,
    /// This is None for a comparison with the elements of an array.
    comparison: Option<Comparison>,
}

/// An attribute, and the function that takes its value and the run-time value, in that order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Comparison {
    attribute: i16,
    function: u32,
    collation: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Test {
    Equal,
    NotEqual,
    AnyOf,
    Range,
}

/// Returns the key that a clause represents, if any. The deparser has translated the clause.
pub fn of_clause<'a>(deparser: &mut TableScan<'a>, clause: Tree<'a>) -> Option<PlannedKey> {
    if let Some(call) = clause.downcast::<pg_sys::OpExpr>() {
        let [left, right] = call.args().exactly()?;
        let test = match operators::operator(call.function()).map(|operator| operator.symbol) {
            // Equal values of different time types have different hashes.
            _ if time_bounds::parts(call).is_some() => Test::Range,
            Some("=") => Test::Equal,
            Some("<>") => Test::NotEqual,
            Some("<" | "<=" | ">" | ">=") => Test::Range,
            _ => return None,
        };
        let (column, value, operator) = match deparser.column(left) {
            Some(_) => (left, right, call.opno()),
            None => (right, left, functions::commutator(call.opno())),
        };
        let key = planned(deparser, column, value, test, value.type_oid())?;
        let column = column.unlabeled().downcast::<pg_sys::Var>().filter(|_| operator != pg_sys::InvalidOid);
        let comparison = column.map(|column| Comparison {
            attribute: column.varattno(),
            function: functions::of_operator(operator).to_u32(),
            collation: call.inputcollid().to_u32(),
        });
        return Some(PlannedKey { comparison, ..key });
    }
    let any = clause.downcast::<pg_sys::ScalarArrayOpExpr>()?;
    let [column, array] = any.args().exactly()?;
    if !any.use_or() || operators::operator(functions::of_operator(any.opno()))?.symbol != "=" {
        return None;
    }
    planned(deparser, column, array, Test::AnyOf, types::element(array.type_oid()))
}

impl PlannedKey {
    /// Returns whether [`Self::holds`] can evaluate the key.
    pub fn is_comparison(&self) -> bool {
        self.comparison.is_some()
    }

    /// Returns the type of the value, if the key tests for equality.
    pub fn equal_type(&self) -> Option<ColumnType> {
        (self.test == Test::Equal).then_some(self.ty)
    }

    pub fn attribute(&self) -> Option<i16> {
        self.comparison.map(|comparison| comparison.attribute)
    }

    /// Returns whether a column's value satisfies the condition.
    ///
    /// # Safety
    /// The datums are not NULL, and have the types that the plan compares.
    pub unsafe fn holds(&self, column: Datum, value: Datum) -> bool {
        self.comparison.is_some_and(|Comparison { function, collation, .. }| {
            // SAFETY: the datums have the function's argument types.
            let result = unsafe { pg_sys::OidFunctionCall2Coll(function.into(), collation.into(), column, value) };
            result.value() != 0
        })
    }
}

/// Returns the current values of the keys, or None if one is NULL, in which case no row matches.
pub fn values(keys: &[PlannedKey], node: &ScanNode) -> Option<Vec<Datum>> {
    keys.iter().map(|key| node.value(key.value)).collect()
}

/// Hashes values so that equal integers of different widths agree. Returns None if one is NULL.
///
/// # Safety
/// Each datum has the type beside it, which is one that a key can have.
pub unsafe fn digest(values: impl Iterator<Item = Option<(ColumnType, Datum)>>) -> Option<u64> {
    use ColumnType::*;
    let mut hasher = DefaultHasher::new();
    for value in values {
        match value? {
            (Int2, value) => hasher.write_i64((value.value() as i16).into()),
            (Int4 | Date, value) => hasher.write_i64((value.value() as i32).into()),
            (Int8 | Timestamp | Timestamptz, value) => hasher.write_i64(value.value() as i64),
            // SAFETY: the datum is a uuid.
            (Uuid, value) => unsafe { io::uuid_bytes(value) }.hash(&mut hasher),
            // SAFETY: the remaining key types are text and bytea, which are varlenas.
            (_, value) => unsafe { io::with_varlena(value, |bytes| bytes.hash(&mut hasher)) },
        }
    }
    Some(hasher.finish())
}

fn planned<'a>(
    deparser: &mut TableScan<'a>,
    column: Tree<'a>,
    value: Tree<'a>,
    test: Test,
    type_oid: pg_sys::Oid,
) -> Option<PlannedKey> {
    use ColumnType::*;
    let (_, column_type) = deparser.column(column)?;
    let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok()?;
    let is_supported = match column_type {
        Int2 | Int4 | Int8 => matches!(ty, Int2 | Int4 | Int8),
        Date | Timestamp | Timestamptz => ty == column_type || test == Test::Range,
        Text | Uuid | Bytea => ty == column_type && test != Test::Range,
        _ => false,
    };
    if !is_supported {
        return None;
    }
    let value = deparser.value(value)?;
    Some(PlannedKey { test, value, ty, comparison: None })
}

/// Builds the scan keys for a heap table with the same columns, in the current memory context. `columns` pairs the zero-based
/// position of each column here with its position there.
///
/// # Safety
/// `values` were initialized for the node that owns `econtext`.
pub unsafe fn for_heap(
    keys: &[PlannedKey],
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
    columns: &[(usize, usize)],
) -> Vec<pg_sys::ScanKeyData> {
    let one = |key: &PlannedKey| {
        let comparison = key.comparison?;
        let (_, position) = columns.iter().find(|(here, _)| *here + 1 == comparison.attribute as usize)?;
        // SAFETY: the expression was initialized for this context, and the entry is filled before it is read.
        unsafe {
            let (value, is_null) = evaluate(values[key.value], econtext);
            let mut entry: pg_sys::ScanKeyData = std::mem::zeroed();
            pg_sys::ScanKeyEntryInitialize(
                &raw mut entry,
                if is_null { pg_sys::SK_ISNULL as i32 } else { 0 },
                *position as i16 + 1,
                0,
                pg_sys::InvalidOid,
                pg_sys::Oid::from(comparison.collation),
                pg_sys::Oid::from(comparison.function),
                value,
            );
            Some(entry)
        }
    };
    keys.iter().filter_map(one).collect()
}
