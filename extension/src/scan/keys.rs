//! Conditions by which the engine can choose the files of a table itself: comparisons of a column with what is known when the
//! statement runs. They are among those that the engine checks for each row, so that they only save it work.

use std::hash::{DefaultHasher, Hash, Hasher};

use coldfront_core::{
    epoch::{EPOCH_DAYS, EPOCH_MICROS},
    pick::{Key, Pick, Wanted},
    types::ColumnType,
};
use pgrx::pg_sys::{self, Datum, NodeTag as Tag};
use serde::{Deserialize, Serialize};

use super::plan::ScanPlan;
use crate::{
    delta::Source,
    deparse::{operators, table_scan::Deparser},
    engine::version::Version,
    pg::{expressions::evaluate, io, node},
};

/// A condition on a column, as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedKey {
    column: String,
    test: Test,
    /// Number of the executor's value that the column is compared with, and its type.
    value: usize,
    ty: ColumnType,
    /// PostgreSQL's comparison, where it is one.
    comparison: Option<Comparison>,
}

/// A column by its number, and the function that compares it with the value, in this order, under a collation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Comparison {
    attribute: i16,
    function: u32,
    collation: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Test {
    Equal,
    AnyOf,
    AtLeast,
    AtMost,
    /// It leaves out no file.
    Differs,
}

/// What a condition that the engine checks says about a key.
///
/// # Safety
/// A clause of the planner that the deparser has turned into SQL.
pub unsafe fn of_clause(deparser: &mut Deparser, clause: *mut pg_sys::Node) -> Option<PlannedKey> {
    // SAFETY: tags are checked before the casts; both kinds of node have two arguments here.
    unsafe {
        if let Some(comparison) = node::cast::<pg_sys::OpExpr, _>(clause, Tag::T_OpExpr) {
            let [left, right] = node::members::<pg_sys::Node>((*comparison).args)[..] else { return None };
            let symbol = operators::operator(pg_sys::get_opcode((*comparison).opno))?.symbol;
            let (column, value, test) = match (deparser.column(left), symbol) {
                (Some(column), "=") => (column, right, Test::Equal),
                (Some(column), "<>") => (column, right, Test::Differs),
                (Some(column), ">" | ">=") => (column, right, Test::AtLeast),
                (Some(column), "<" | "<=") => (column, right, Test::AtMost),
                (None, "=") => (deparser.column(right)?, left, Test::Equal),
                (None, "<>") => (deparser.column(right)?, left, Test::Differs),
                (None, ">" | ">=") => (deparser.column(right)?, left, Test::AtMost),
                (None, "<" | "<=") => (deparser.column(right)?, left, Test::AtLeast),
                _ => return None,
            };
            let (column_node, operator) = match std::ptr::eq(value, right) {
                true => (left, (*comparison).opno),
                false => (right, pg_sys::get_commutator((*comparison).opno)),
            };
            let key = planned(deparser, column, value, test, pg_sys::exprType(value))?;
            let comparison = attribute(column_node).filter(|_| operator != pg_sys::InvalidOid).map(|attribute| {
                let (function, collation) = (pg_sys::get_opcode(operator), (*comparison).inputcollid);
                Comparison { attribute, function: function.to_u32(), collation: collation.to_u32() }
            });
            return Some(PlannedKey { comparison, ..key });
        }
        let any: *mut pg_sys::ScalarArrayOpExpr = node::cast(clause, Tag::T_ScalarArrayOpExpr)?;
        let [left, array] = node::members::<pg_sys::Node>((*any).args)[..] else { return None };
        if !(*any).useOr || operators::operator(pg_sys::get_opcode((*any).opno))?.symbol != "=" {
            return None;
        }
        let column = deparser.column(left)?;
        planned(deparser, column, array, Test::AnyOf, pg_sys::get_element_type(pg_sys::exprType(array)))
    }
}

impl PlannedKey {
    /// Whether PostgreSQL can compare the column with the value, too.
    pub fn is_comparison(&self) -> bool {
        self.comparison.is_some()
    }

    /// Whether the value has to be the column's; then it has this type.
    pub fn equal_type(&self) -> Option<ColumnType> {
        (self.test == Test::Equal).then_some(self.ty)
    }

    /// Number of the column, where [`Self::is_comparison`] holds.
    pub fn attribute(&self) -> Option<i16> {
        self.comparison.map(|comparison| comparison.attribute)
    }

    /// Whether a column's value meets the condition.
    ///
    /// # Safety
    /// Values of the types that the plan compares.
    pub unsafe fn holds(&self, column: Datum, value: Datum) -> bool {
        self.comparison.is_some_and(|Comparison { function, collation, .. }| {
            // SAFETY: the caller's promise.
            let answer = unsafe { pg_sys::OidFunctionCall2Coll(function.into(), collation.into(), column, value) };
            answer.value() != 0
        })
    }
}

/// The values that columns are compared with now; none if one is NULL, for which no row is found.
///
/// # Safety
/// As for [`pick`].
pub unsafe fn values(
    keys: &[PlannedKey],
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
) -> Option<Vec<Datum>> {
    let one = |key: &PlannedKey| {
        // SAFETY: the caller's promise.
        let (value, is_null) = unsafe { evaluate(values[key.value], econtext) };
        (!is_null).then_some(value)
    };
    keys.iter().map(one).collect()
}

/// The same number for equal values, whichever of the types that may be compared they have; none if one is NULL.
///
/// # Safety
/// Values of these types, which a key may have.
pub unsafe fn digest(values: impl Iterator<Item = Option<(ColumnType, Datum)>>) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    for value in values {
        let (ty, value) = value?;
        match number(ty, value) {
            Some(number) => number.hash(&mut hasher),
            // SAFETY: the caller's promise.
            None => unsafe { bytes(ty, value) }.hash(&mut hasher),
        }
    }
    Some(hasher.finish())
}

/// What the engine is told with a query of a plan that is the only one to read the table in its executor.
///
/// # Safety
/// `values` were initialised for the node whose context is given.
pub unsafe fn pick(
    plan: &ScanPlan,
    version: Version,
    sql: &str,
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
) -> Option<Pick> {
    if plan.keys.is_empty() || plan.shortcut.is_some() {
        return None;
    }
    let snapshot = match version {
        Version::Head => None,
        Version::At(id) => Some(id),
        Version::Empty => return None,
    };
    let name = Source { version, overlay: None }.of(&plan.table.to_string());
    // Before it stand names of columns alone, each in quotes of its own. What a delta changes goes around it.
    let from = sql.find(&name)?;
    // SAFETY: the caller's promise.
    let keys = unsafe { wanted(&plan.keys, values, econtext) };
    (!keys.is_empty()).then(|| Pick { table: plan.table.clone(), snapshot, from, to: from + name.len(), keys })
}

unsafe fn planned(
    deparser: &mut Deparser,
    (column, of): (String, ColumnType),
    value: *mut pg_sys::Node,
    test: Test,
    type_oid: pg_sys::Oid,
) -> Option<PlannedKey> {
    use ColumnType::*;
    let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok()?;
    let is_known = match of {
        Int2 | Int4 | Int8 => matches!(ty, Int2 | Int4 | Int8),
        Date | Timestamp | Timestamptz => ty == of,
        Text | Uuid | Bytea => ty == of && matches!(test, Test::Equal | Test::AnyOf | Test::Differs),
        _ => false,
    };
    if !is_known {
        return None;
    }
    // SAFETY: the caller's expression.
    let value = unsafe { deparser.value(value) }?;
    Some(PlannedKey { column, test, value, ty, comparison: None })
}

/// The number of a column that may stand there under another name of its type.
unsafe fn attribute(column: *mut pg_sys::Node) -> Option<i16> {
    // SAFETY: the caller's expression; tags are checked before the casts.
    unsafe {
        let column = match node::cast::<pg_sys::RelabelType, _>(column, Tag::T_RelabelType) {
            Some(relabelled) => (*relabelled).arg.cast(),
            None => column,
        };
        node::cast::<pg_sys::Var, _>(column, Tag::T_Var).map(|column| (*column).varattno)
    }
}

/// The keys for a scan of a heap table that has the same columns at other places: it passes over rows by them sooner than anybody
/// can look at these. What they refer to is left in the current memory context.
///
/// # Safety
/// As for [`pick`]; `places` are pairs of a column here and one there, counted from zero.
pub unsafe fn for_heap(
    keys: &[PlannedKey],
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
    places: &[(usize, usize)],
) -> Vec<pg_sys::ScanKeyData> {
    let one = |key: &PlannedKey| {
        let comparison = key.comparison?;
        let (_, place) = places.iter().find(|(here, _)| *here + 1 == comparison.attribute as usize)?;
        // SAFETY: the caller's promise; the entry is filled before it is read.
        unsafe {
            let (value, is_null) = evaluate(values[key.value], econtext);
            let mut entry: pg_sys::ScanKeyData = std::mem::zeroed();
            pg_sys::ScanKeyEntryInitialize(
                &raw mut entry,
                if is_null { pg_sys::SK_ISNULL as i32 } else { 0 },
                *place as i16 + 1,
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

/// The keys that the values of now stand for. A condition that is NULL says nothing here: the engine finds no row by it.
unsafe fn wanted(
    keys: &[PlannedKey],
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
) -> Vec<Key> {
    let one = |key: &PlannedKey| {
        // SAFETY: the caller's promise; the plan says which type the value has, and whether it is an array.
        unsafe {
            let (datum, is_null) = evaluate(values[key.value], econtext);
            if is_null {
                return None;
            }
            let wanted = match key.test {
                Test::Differs => return None,
                Test::AtLeast => Wanted::AtLeast(number(key.ty, datum)?),
                Test::AtMost => Wanted::AtMost(number(key.ty, datum)?),
                Test::Equal => list(key.ty, &[datum]),
                Test::AnyOf => list(key.ty, &io::array_elements(datum).into_iter().flatten().collect::<Vec<_>>()),
            };
            Some(Key { column: key.column.clone(), wanted })
        }
    };
    keys.iter().filter_map(one).collect()
}

/// In order.
unsafe fn list(ty: ColumnType, values: &[Datum]) -> Wanted {
    // SAFETY: the caller's promise.
    unsafe {
        if matches!(ty, ColumnType::Text | ColumnType::Uuid | ColumnType::Bytea) {
            let mut texts: Vec<Vec<u8>> = values.iter().map(|value| bytes(ty, *value)).collect();
            texts.sort_unstable();
            return Wanted::Bytes(texts);
        }
        let mut numbers: Vec<i64> = values.iter().filter_map(|value| number(ty, *value)).collect();
        numbers.sort_unstable();
        Wanted::Numbers(numbers)
    }
}

/// As the lake counts. Infinities are before and after all.
fn number(ty: ColumnType, value: Datum) -> Option<i64> {
    Some(match ty {
        ColumnType::Int2 => i64::from(value.value() as i16),
        ColumnType::Int4 => i64::from(value.value() as i32),
        ColumnType::Int8 => value.value() as i64,
        ColumnType::Date => match value.value() as i32 {
            i32::MIN => i64::MIN,
            i32::MAX => i64::MAX,
            days => i64::from(days) + i64::from(EPOCH_DAYS),
        },
        ColumnType::Timestamp | ColumnType::Timestamptz => match value.value() as i64 {
            i64::MIN => i64::MIN,
            micros => micros.saturating_add(EPOCH_MICROS),
        },
        _ => return None,
    })
}

unsafe fn bytes(ty: ColumnType, value: Datum) -> Vec<u8> {
    // SAFETY: the caller's promise: a uuid, or else a varlena.
    unsafe {
        match ty {
            ColumnType::Uuid => io::uuid_bytes(value).to_vec(),
            _ => io::with_varlena(value, <[u8]>::to_vec),
        }
    }
}
