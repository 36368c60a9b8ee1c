//! Matches conditions and an order to the columns of an index.
//!
//! PostgreSQL's own index conditions do not fit, because a run orders text by bytes and enums by label. It therefore
//! serves fewer ranges than its B-tree, but the prefixes of LIKE under any deterministic collation.

use pgrx::pg_sys::{self, Oid};

use super::{
    encoding::{Encoding, End},
    expressions,
    part::Part,
};
use crate::{
    pg::{
        functions,
        tree::{Kind, Tree},
    },
    scan::comparisons,
    table::scan::sort_keys::SortKey,
};

/// An expression that does not depend on the row, and the type as which its operator takes it.
#[derive(Clone, Copy)]
pub struct Operand<'a> {
    pub value: Tree<'a>,
    pub ty: Oid,
}

/// What a condition says about a key column.
pub enum Test<'a> {
    Equals(Operand<'a>),
    IsNull,
    /// The value is an array.
    IsAmong(Operand<'a>),
    IsNotNull,
    /// A row comparison has operands for the following columns too.
    Bound {
        end: End,
        is_inclusive: bool,
        operands: Vec<Operand<'a>>,
    },
    Prefix {
        text: Operand<'a>,
        is_pattern: bool,
    },
}

#[derive(Default)]
pub struct Search<'a> {
    /// For each of the first columns, a test that lists its values.
    pub listed: Vec<Test<'a>>,
    /// The tests of the next column.
    pub bounds: Vec<Test<'a>>,
    /// The conditions that have supplied the tests.
    pub conditions: Vec<Tree<'a>>,
}

impl<'a> Test<'a> {
    pub fn has_one_value(&self) -> bool {
        matches!(self, Self::Equals(_) | Self::IsNull)
    }

    pub fn operands(&self) -> &[Operand<'a>] {
        match self {
            Self::Equals(one) | Self::IsAmong(one) | Self::Prefix { text: one, .. } => std::slice::from_ref(one),
            Self::Bound { operands, .. } => operands,
            Self::IsNull | Self::IsNotNull => &[],
        }
    }
}

impl<'a> Search<'a> {
    /// The conditions must be [repeatable](comparisons::is_repeatable), and refer to the table as `relid`.
    pub fn new(parts: &[Part], relid: pg_sys::Index, conditions: &[Tree<'a>]) -> Self {
        let mut search = Self::default();
        for at in 0..parts.len() {
            let test = |condition: &Tree<'a>| Some((test(&parts[at..], relid, *condition)?, *condition));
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

    pub fn operands(&self) -> impl Iterator<Item = &Operand<'a>> {
        self.listed.iter().chain(&self.bounds).flat_map(Test::operands)
    }

    /// Whether the ranges can stand for all these conditions, provided that [their values](super::ranges::are_exact) do too.
    pub fn replaces(&self, parts: &[Part], conditions: &[Tree<'a>]) -> bool {
        parts.iter().all(|part| part.is_stored)
            && !self.bounds.iter().any(|test| matches!(test, Test::Prefix { .. }))
            && conditions.iter().all(|it| self.conditions.contains(it) && !it.is::<pg_sys::RowCompareExpr>())
    }

    /// Returns whether the index has to be read backward for an order, or `None` if it does not have that order.
    pub fn direction(&self, parts: &[Part], order: &[SortKey]) -> Option<bool> {
        let is_fixed = |at: usize| self.listed.get(at).is_some_and(Test::has_one_value);
        let mut varying = parts.iter().enumerate().filter(|(at, _)| !is_fixed(*at));
        let mut direction = None;
        for key in order {
            let (_, part) = varying.next()?;
            let is_backward = key.is_descending != part.order.is_descending;
            let is_same = |wanted| expressions::is_same(part.expression, wanted, 1);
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

fn is_column(part: &Part, relid: pg_sys::Index, expression: Tree) -> bool {
    match part.attribute {
        0 => expressions::is_same(part.expression, expression.unlabeled(), relid),
        attribute => comparisons::own_column(expression.unlabeled(), relid) == Some(attribute),
    }
}

/// Returns the B-tree strategy and the other operand if an operator compares the column in a way that its keys serve.
fn comparison<'a>(
    column: (&Part, pg_sys::Index),
    operator: (Oid, Oid),
    operands: [Tree<'a>; 2],
) -> Option<(u32, Operand<'a>)> {
    let found = operation(column, operator, operands);
    found.filter(|(strategy, _)| *strategy == pg_sys::BTEqualStrategyNumber || column.0.is_ordered)
}

/// Returns the strategy and the other operand if an operator of the column's family is applied to the column.
pub(super) fn operation<'a>(
    (part, relid): (&Part, pg_sys::Index),
    (operator, collation): (Oid, Oid),
    [left, right]: [Tree<'a>; 2],
) -> Option<(u32, Operand<'a>)> {
    let (operator, value) = match is_column(part, relid, left) {
        true => (operator, right),
        false => is_column(part, relid, right).then(|| (functions::commutator(operator), left))?,
    };
    let strategy = functions::strategy(operator, part.family);
    let has_collation = part.collation == Oid::INVALID || part.collation == collation;
    (strategy != 0 && has_collation && !comparisons::uses_row(value, relid)).then(|| {
        let (_, ty) = functions::input_types(operator);
        (strategy, Operand { value, ty })
    })
}

/// A row comparison of which some fields are left out must include the rows whose other fields are equal.
fn bound(strategy: u32, operands: Vec<Operand>, is_whole: bool) -> Test {
    let is_strict = [pg_sys::BTLessStrategyNumber, pg_sys::BTGreaterStrategyNumber].contains(&strategy);
    let end = if strategy < pg_sys::BTEqualStrategyNumber { End::Upper } else { End::Lower };
    Test::Bound { end, is_inclusive: !(is_strict && is_whole), operands }
}

fn prefix<'a>(
    (part, relid): (&Part, pg_sys::Index),
    (function, collation): (Oid, Oid),
    [column, value]: [Tree<'a>; 2],
) -> Option<Test<'a>> {
    let is_pattern = function.to_u32() == pg_sys::F_TEXTLIKE;
    let is_empty =
        |constant: Tree<pg_sys::Const>| constant.text().is_none_or(|text| prefix_of(text.as_bytes()).is_empty());
    let is_served = (is_pattern || function.to_u32() == pg_sys::F_STARTS_WITH)
        && (part.encoding, part.collation) == (Encoding::Text, collation)
        && is_column(part, relid, column)
        && !comparisons::uses_row(value, relid)
        && !value.downcast().is_some_and(is_empty);
    is_served.then_some(Test::Prefix { text: Operand { value, ty: pg_sys::TEXTOID }, is_pattern })
}

/// Returns what a condition says about the first of the columns.
fn test<'a>(parts: &[Part], relid: pg_sys::Index, condition: Tree<'a>) -> Option<Test<'a>> {
    const EQUAL: u32 = pg_sys::BTEqualStrategyNumber;
    let part = &parts[0];
    let equals = |value| Test::Equals(Operand { value: condition.builder().boolean(value), ty: pg_sys::BOOLOID });
    let exact = |operand: Operand<'a>| part.encoding.has_one_key_for(operand.ty).then_some(operand);
    match condition.kind() {
        _ if is_column(part, relid, condition) => Some(equals(true)),
        Kind::BoolExpr(call) => {
            let is_negation = call.boolop() == pg_sys::BoolExprType::NOT_EXPR;
            (is_negation && is_column(part, relid, call.args().at(0))).then(|| equals(false))
        }
        Kind::NullTest(test) => {
            (!test.argisrow() && is_column(part, relid, test.arg())).then_some(())?;
            Some(if test.nulltesttype() == pg_sys::NullTestType::IS_NULL { Test::IsNull } else { Test::IsNotNull })
        }
        Kind::OpExpr(call) => {
            let operands = call.args().exactly()?;
            match comparison((part, relid), (call.opno(), call.inputcollid()), operands) {
                Some((EQUAL, operand)) => exact(operand).map(Test::Equals),
                Some((strategy, operand)) => Some(bound(strategy, vec![operand], true)),
                None => prefix((part, relid), (call.opfuncid(), call.inputcollid()), operands),
            }
        }
        Kind::FuncExpr(call) => prefix((part, relid), (call.funcid(), call.inputcollid()), call.args().exactly()?),
        Kind::ScalarArrayOpExpr(call) => {
            let operands = call.args().exactly().filter(|[left, _]| call.use_or() && is_column(part, relid, *left))?;
            let (strategy, array) = comparison((part, relid), (call.opno(), call.inputcollid()), operands)?;
            exact(array).filter(|_| strategy == EQUAL).map(Test::IsAmong)
        }
        Kind::RowCompareExpr(row) => {
            let (operators, fields) = (row.opnos().iter().zip(row.inputcollids()), row.largs().iter().zip(row.rargs()));
            let mut common = None;
            let operands = parts.iter().zip(operators.zip(fields)).map_while(|(next, (operator, fields))| {
                let (strategy, operand) = comparison((next, relid), operator, fields.into())?;
                let is_alike = next.order.is_descending == part.order.is_descending;
                (is_alike && strategy == *common.get_or_insert(strategy)).then_some(operand)
            });
            let operands: Vec<_> = operands.collect();
            let is_whole = operands.len() == row.opnos().len();
            Some(bound(common?, operands, is_whole))
        }
        _ => None,
    }
}
