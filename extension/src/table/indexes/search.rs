//! Matches conditions and an order to the columns of an index.
//!
//! PostgreSQL's own index conditions do not fit, because a run orders text by bytes and enums by label. It therefore
//! serves fewer ranges than its B-tree, but the prefixes of LIKE under any deterministic collation.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Oid};

use super::{
    encoding::{Encoding, End},
    expressions,
    part::Part,
};
use crate::{
    pg::{io, node},
    table::scan::{comparisons, sort_keys::SortKey},
};

/// An expression that does not depend on the row, and the type as which its operator takes it.
#[derive(Clone, Copy)]
pub struct Operand {
    pub value: *mut Node,
    pub ty: Oid,
}

/// What a condition says about a key column.
pub enum Test {
    Equals(Operand),
    IsNull,
    /// The value is an array.
    IsAmong(Operand),
    IsNotNull,
    /// A row comparison has operands for the following columns too.
    Bound {
        end: End,
        is_inclusive: bool,
        operands: Vec<Operand>,
    },
    Prefix {
        text: Operand,
        is_pattern: bool,
    },
}

#[derive(Default)]
pub struct Search {
    /// For each of the first columns, a test that lists its values.
    pub listed: Vec<Test>,
    /// The tests of the next column.
    pub bounds: Vec<Test>,
    /// The conditions that have supplied the tests.
    pub conditions: Vec<*mut Node>,
}

impl Test {
    pub fn has_one_value(&self) -> bool {
        matches!(self, Self::Equals(_) | Self::IsNull)
    }

    pub fn operands(&self) -> &[Operand] {
        match self {
            Self::Equals(one) | Self::IsAmong(one) | Self::Prefix { text: one, .. } => std::slice::from_ref(one),
            Self::Bound { operands, .. } => operands,
            Self::IsNull | Self::IsNotNull => &[],
        }
    }
}

impl Search {
    /// # Safety
    /// The conditions are [repeatable](comparisons::is_repeatable), and refer to the table as `relid`.
    pub unsafe fn new(parts: &[Part], relid: pg_sys::Index, conditions: &[*mut Node]) -> Self {
        let mut search = Self::default();
        for at in 0..parts.len() {
            // SAFETY: the arguments are passed on unchanged.
            let test = |condition: &*mut Node| Some((unsafe { test(&parts[at..], relid, *condition) }?, *condition));
            let mut tests: Vec<_> = conditions.iter().filter_map(test).collect();
            let list = || tests.iter().position(|(test, _)| matches!(test, Test::IsAmong(_)));
            let Some(best) = tests.iter().position(|(test, _)| test.has_one_value()).or_else(list) else {
                search.conditions.extend(tests.iter().map(|(_, condition)| condition));
                search.bounds.extend(tests.into_iter().map(|(test, _)| test));
                break;
            };
            let (test, condition) = tests.swap_remove(best);
            search.listed.push(test);
            search.conditions.push(condition);
        }
        search
    }

    pub fn operands(&self) -> impl Iterator<Item = &Operand> {
        self.listed.iter().chain(&self.bounds).flat_map(Test::operands)
    }

    /// Returns whether the index has to be read backward for an order, or `None` if it does not have that order.
    pub fn direction(&self, parts: &[Part], order: &[SortKey]) -> Option<bool> {
        let is_fixed = |at: usize| self.listed.get(at).is_some_and(Test::has_one_value);
        let mut varying = parts.iter().enumerate().filter(|(at, _)| !is_fixed(*at));
        let mut direction = None;
        for key in order {
            let (_, part) = varying.next()?;
            let is_backward = key.is_descending != part.order.is_descending;
            // SAFETY: both expressions are null or valid.
            let is_same = |wanted| unsafe { expressions::is_same(part.expression, wanted, 1) };
            let fits = part.has_default_order
                && key.expression().is_none_or(is_same)
                && (part.attribute, part.collation.to_u32()) == (key.attribute, key.collation)
                && is_backward == (key.nulls_first != part.order.nulls_first)
                && is_backward == *direction.get_or_insert(is_backward);
            fits.then_some(())?;
        }
        Some(direction.unwrap_or_default())
    }
}

/// Returns the text with which all matches of a LIKE pattern begin.
pub fn prefix_of(pattern: &[u8]) -> Vec<u8> {
    let mut bytes = pattern.iter().copied();
    let next = || match bytes.next()? {
        b'%' | b'_' => None,
        b'\\' => bytes.next(),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

unsafe fn is_column(part: &Part, relid: pg_sys::Index, expression: *mut Node) -> bool {
    // SAFETY: both expressions are valid.
    unsafe {
        match part.attribute {
            0 => expressions::is_same(part.expression, node::unlabeled(expression), relid),
            attribute => comparisons::own_column(node::unlabeled(expression), relid) == Some(attribute),
        }
    }
}

/// Returns the B-tree strategy and the other operand if an operator compares the column in a way that its keys serve.
unsafe fn comparison(
    column: (&Part, pg_sys::Index),
    operator: (Oid, Oid),
    operands: [*mut Node; 2],
) -> Option<(u32, Operand)> {
    // SAFETY: the arguments are passed on unchanged.
    let found = unsafe { operation(column, operator, operands) };
    found.filter(|(strategy, _)| *strategy == pg_sys::BTEqualStrategyNumber || column.0.is_ordered)
}

/// Returns the strategy and the other operand if an operator of the column's family is applied to the column.
///
/// # Safety
/// The operands are those of the operator, and refer to the table as `relid`.
pub(super) unsafe fn operation(
    (part, relid): (&Part, pg_sys::Index),
    (operator, collation): (Oid, Oid),
    [left, right]: [*mut Node; 2],
) -> Option<(u32, Operand)> {
    // SAFETY: the operands are valid, and a member of a family has input types.
    unsafe {
        let (operator, value) = match is_column(part, relid, left) {
            true => (operator, right),
            false => is_column(part, relid, right).then(|| (pg_sys::get_commutator(operator), left))?,
        };
        let strategy = pg_sys::get_op_opfamily_strategy(operator, part.family) as u32;
        let has_collation = part.collation == Oid::INVALID || part.collation == collation;
        (strategy != 0 && has_collation && !comparisons::uses_row(value, relid)).then(|| {
            let (mut own, mut ty) = (Oid::INVALID, Oid::INVALID);
            pg_sys::op_input_types(operator, &raw mut own, &raw mut ty);
            (strategy, Operand { value, ty })
        })
    }
}

/// A row comparison of which some fields are left out must include the rows whose other fields are equal.
fn bound(strategy: u32, operands: Vec<Operand>, is_whole: bool) -> Test {
    let is_strict = [pg_sys::BTLessStrategyNumber, pg_sys::BTGreaterStrategyNumber].contains(&strategy);
    let end = if strategy < pg_sys::BTEqualStrategyNumber { End::Upper } else { End::Lower };
    Test::Bound { end, is_inclusive: !(is_strict && is_whole), operands }
}

unsafe fn prefix(
    (part, relid): (&Part, pg_sys::Index),
    (function, collation): (Oid, Oid),
    [column, value]: [*mut Node; 2],
) -> Option<Test> {
    let is_pattern = function.to_u32() == pg_sys::F_TEXTLIKE;
    // SAFETY: both functions take two values of type text.
    unsafe {
        let is_empty =
            |text: &pg_sys::Const| text.constisnull || io::with_varlena(text.constvalue, prefix_of).is_empty();
        let is_served = (is_pattern || function.to_u32() == pg_sys::F_STARTS_WITH)
            && (part.encoding, part.collation) == (Encoding::Text, collation)
            && is_column(part, relid, column)
            && !comparisons::uses_row(value, relid)
            && !node::cast::<pg_sys::Const>(value).is_some_and(|text| is_empty(&*text));
        is_served.then_some(Test::Prefix { text: Operand { value, ty: pg_sys::TEXTOID }, is_pattern })
    }
}

/// Returns what a condition says about the first of the columns.
unsafe fn test(parts: &[Part], relid: pg_sys::Index, condition: *mut Node) -> Option<Test> {
    const EQUAL: u32 = pg_sys::BTEqualStrategyNumber;
    let part = &parts[0];
    // SAFETY: each cast follows a check of the tag, and the lists of a row comparison are parallel.
    unsafe {
        let pair = |list| <[*mut Node; 2]>::try_from(node::members(list)).ok();
        let equals = |value| Test::Equals(Operand { value: pg_sys::makeBoolConst(value, false), ty: pg_sys::BOOLOID });
        let exact = |operand: Operand| part.encoding.has_one_key_for(operand.ty).then_some(operand);
        match (*condition).type_ {
            _ if is_column(part, relid, condition) => Some(equals(true)),
            Tag::T_BoolExpr => {
                let call = &*condition.cast::<pg_sys::BoolExpr>();
                let is_negation = call.boolop == pg_sys::BoolExprType::NOT_EXPR;
                (is_negation && is_column(part, relid, node::members(call.args)[0])).then(|| equals(false))
            }
            Tag::T_NullTest => {
                let test = &*condition.cast::<pg_sys::NullTest>();
                (!test.argisrow && is_column(part, relid, test.arg.cast())).then_some(())?;
                Some(if test.nulltesttype == pg_sys::NullTestType::IS_NULL { Test::IsNull } else { Test::IsNotNull })
            }
            Tag::T_OpExpr => {
                let call = &*condition.cast::<pg_sys::OpExpr>();
                let operands = pair(call.args)?;
                match comparison((part, relid), (call.opno, call.inputcollid), operands) {
                    Some((EQUAL, operand)) => exact(operand).map(Test::Equals),
                    Some((strategy, operand)) => Some(bound(strategy, vec![operand], true)),
                    None => prefix((part, relid), (call.opfuncid, call.inputcollid), operands),
                }
            }
            Tag::T_FuncExpr => {
                let call = &*condition.cast::<pg_sys::FuncExpr>();
                prefix((part, relid), (call.funcid, call.inputcollid), pair(call.args)?)
            }
            Tag::T_ScalarArrayOpExpr => {
                let call = &*condition.cast::<pg_sys::ScalarArrayOpExpr>();
                let operands = pair(call.args).filter(|[left, _]| call.useOr && is_column(part, relid, *left))?;
                let (strategy, array) = comparison((part, relid), (call.opno, call.inputcollid), operands)?;
                exact(array).filter(|_| strategy == EQUAL).map(Test::IsAmong)
            }
            Tag::T_RowCompareExpr => {
                let row = &*condition.cast::<pg_sys::RowCompareExpr>();
                let operators = node::oids(row.opnos).into_iter().zip(node::oids(row.inputcollids));
                let (count, mut common) = (operators.len(), None);
                let fields = node::members::<Node>(row.largs).into_iter().zip(node::members::<Node>(row.rargs));
                let operands = parts.iter().zip(operators.zip(fields)).map_while(|(next, (operator, fields))| {
                    let (strategy, operand) = comparison((next, relid), operator, fields.into())?;
                    let is_alike = next.order.is_descending == part.order.is_descending;
                    (is_alike && strategy == *common.get_or_insert(strategy)).then_some(operand)
                });
                let operands: Vec<_> = operands.collect();
                let is_whole = operands.len() == count;
                Some(bound(common?, operands, is_whole))
            }
            _ => None,
        }
    }
}
