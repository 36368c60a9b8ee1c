//! Scan keys: pushed-down comparisons of a column with a run-time value. PostgreSQL evaluates them itself to find rows in a
//! delta or in the rescan cache.

use std::hash::{DefaultHasher, Hash, Hasher};

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Datum};
use serde::{Deserialize, Serialize};

use crate::{
    deparse::{operators, table_scan::TableScan},
    pg::{expressions::evaluate, io, node, tree::Tree},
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

/// Returns the key that a clause represents, if any.
///
/// # Safety
/// `clause` is a planner expression that the deparser has translated.
pub unsafe fn of_clause(deparser: &mut TableScan, clause: *mut pg_sys::Node) -> Option<PlannedKey> {
    // SAFETY: each node's tag is checked before it is cast.
    unsafe {
        if let Some(comparison) = node::cast::<pg_sys::OpExpr>(clause) {
            let [left, right] = node::members::<pg_sys::Node>((*comparison).args)[..] else { return None };
            let test = match operators::operator(pg_sys::get_opcode((*comparison).opno))?.symbol {
                "=" => Test::Equal,
                "<>" => Test::NotEqual,
                "<" | "<=" | ">" | ">=" => Test::Range,
                _ => return None,
            };
            let (column, value, operator) = match deparser.column(Tree::new(left)) {
                Some(_) => (left, right, (*comparison).opno),
                None => (right, left, pg_sys::get_commutator((*comparison).opno)),
            };
            let key = planned(deparser, column, value, test, pg_sys::exprType(value))?;
            let comparison = attribute(column).filter(|_| operator != pg_sys::InvalidOid).map(|attribute| {
                let (function, collation) = (pg_sys::get_opcode(operator), (*comparison).inputcollid);
                Comparison { attribute, function: function.to_u32(), collation: collation.to_u32() }
            });
            return Some(PlannedKey { comparison, ..key });
        }
        let any: *mut pg_sys::ScalarArrayOpExpr = node::cast::<pg_sys::ScalarArrayOpExpr>(clause)?;
        let [column, array] = node::members::<pg_sys::Node>((*any).args)[..] else { return None };
        if !(*any).useOr || operators::operator(pg_sys::get_opcode((*any).opno))?.symbol != "=" {
            return None;
        }
        planned(deparser, column, array, Test::AnyOf, pg_sys::get_element_type(pg_sys::exprType(array)))
    }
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
///
/// # Safety
/// `values` were initialized for the node that owns `econtext`.
pub unsafe fn values(
    keys: &[PlannedKey],
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
) -> Option<Vec<Datum>> {
    let one = |key: &PlannedKey| {
        // SAFETY: the expression was initialized for this context.
        let (value, is_null) = unsafe { evaluate(values[key.value], econtext) };
        (!is_null).then_some(value)
    };
    keys.iter().map(one).collect()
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

unsafe fn planned(
    deparser: &mut TableScan,
    column: *mut pg_sys::Node,
    value: *mut pg_sys::Node,
    test: Test,
    type_oid: pg_sys::Oid,
) -> Option<PlannedKey> {
    use ColumnType::*;
    // SAFETY: the node is an argument of a planner expression.
    let (_, column_type) = unsafe { deparser.column(Tree::new(column)) }?;
    let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok()?;
    let is_supported = match column_type {
        Int2 | Int4 | Int8 => matches!(ty, Int2 | Int4 | Int8),
        Date | Timestamp | Timestamptz => ty == column_type,
        Text | Uuid | Bytea => ty == column_type && test != Test::Range,
        _ => false,
    };
    if !is_supported {
        return None;
    }
    // SAFETY: the node is an argument of a planner expression.
    let value = unsafe { deparser.value(Tree::new(value)) }?;
    Some(PlannedKey { test, value, ty, comparison: None })
}

/// Returns the attribute number of a column, which may be relabeled.
unsafe fn attribute(column: *mut pg_sys::Node) -> Option<i16> {
    // SAFETY: each node's tag is checked before it is cast.
    unsafe {
        let column = match node::cast::<pg_sys::RelabelType>(column) {
            Some(relabeled) => (*relabeled).arg.cast(),
            None => column,
        };
        node::cast::<pg_sys::Var>(column).map(|column| (*column).varattno)
    }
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
