//! Builds the conditions that find the cold rows which an index would return.
//!
//! The planner may evaluate conditions in any order. An index evaluates its predicate from left to right, and its
//! expressions only for the rows that pass, so anything that can fail must stand behind the same tests here.

use pgrx::pg_sys::{self, Datum, NodeTag as Tag};

use crate::{
    deparse::raising::{self, Values},
    pg::{
        functions,
        handles::Rel,
        tree::{Tree, Walk},
        types,
    },
    scan::comparisons::may_ignore_collation,
    tier,
};

/// Compares the key column with the zero-based index `at` with a value, or tests it for NULL.
pub struct Comparison {
    pub at: usize,
    pub strategy: u16,
    pub value: Option<Datum>,
}

/// Returns the column or the expression of each key column.
pub fn operands(index: Rel<'_>) -> Vec<Tree<'_>> {
    let mut expressions = index.index_expressions().iter();
    let operand = |number: &i16| match number {
        0 => expressions.next().expect("the index has the expression"),
        _ => index.builder().column(1, index.index_form().table, *number).node(),
    };
    index.key_attributes().iter().map(operand).collect()
}

fn may_raise(expression: Tree) -> bool {
    // The rules of the pushdown do not judge other kinds of nodes.
    const JUDGED: [Tag; 16] = [
        Tag::T_List,
        Tag::T_Var,
        Tag::T_Const,
        Tag::T_RelabelType,
        Tag::T_OpExpr,
        Tag::T_FuncExpr,
        Tag::T_CoerceViaIO,
        Tag::T_BoolExpr,
        Tag::T_NullTest,
        Tag::T_BooleanTest,
        Tag::T_ScalarArrayOpExpr,
        Tag::T_DistinctExpr,
        Tag::T_NullIfExpr,
        Tag::T_CoalesceExpr,
        Tag::T_CaseExpr,
        Tag::T_CaseWhen,
    ];
    expression.has_node(|found| !JUDGED.contains(&found.tag())) || raising::may_raise(expression, Values::Examined)
}

/// Whether the expressions or the predicate of an index can fail for a row that it has never covered.
pub fn are_fallible(index: Rel<'_>) -> bool {
    index.index_expressions().iter().chain(index.index_predicate()).any(may_raise)
}

/// Returns the operator that a strategy number stands for in a key column.
fn operator(index: Rel<'_>, at: usize, strategy: u16) -> pg_sys::Oid {
    let column = index.key_column(at);
    // The operator of an exclusion constraint need not take the input type of the operator class.
    if index.index_form().is_exclusion {
        let (mut operators, mut functions, mut strategies) = Default::default();
        // SAFETY: each array has an entry for each key column, and `key_column` has checked the position.
        unsafe {
            pg_sys::RelationGetExclusionInfo(
                index.as_ptr(),
                &raw mut operators,
                &raw mut functions,
                &raw mut strategies,
            );
            if *strategies.add(at) == strategy {
                return *operators.add(at);
            }
        }
    }
    functions::family_member(column.family, column.input_type, column.input_type, strategy.into())
}

unsafe fn compare<'a>(index: Rel<'_>, operand: Tree<'a>, comparison: &Comparison) -> Tree<'a> {
    let build = operand.builder();
    let Some(value) = comparison.value else { return build.is_null(operand) };
    let (column, key) = (types::cached(operand.type_oid(), 0), index.key_column(comparison.at));
    let ty = if types::is_pseudo(key.input_type) { types::base(column.type_id) } else { key.input_type };
    let (collation, form) = (key.collation, pg_sys::CoercionForm::COERCE_IMPLICIT_CAST);
    // SAFETY: the value has the operand's type, which is binary coercible to the type that the class's operators take.
    let test = |strategy: u16| unsafe {
        let left = match ty == column.type_id {
            true => operand,
            false => Tree::new(pg_sys::makeRelabelType(operand.as_ptr().cast(), ty, -1, collation, form)).node(),
        };
        let value = if column.typlen == -1 { pg_sys::pg_detoast_datum(value.cast_mut_ptr()).into() } else { value };
        let right =
            Tree::new(pg_sys::makeConst(ty, -1, collation, column.typlen.into(), value, false, column.typbyval));
        build.comparison(operator(index, comparison.at, strategy), collation, left.copy(), right.copy().node())
    };
    let is_key = index.class().relam == pg_sys::BTREE_AM_OID && !index.index_form().is_exclusion;
    if is_key && u32::from(comparison.strategy) == pg_sys::BTEqualStrategyNumber && may_ignore_collation(ty, collation)
    {
        let bounds = [pg_sys::BTGreaterEqualStrategyNumber, pg_sys::BTLessEqualStrategyNumber];
        return build.and(bounds.map(|strategy| test(strategy as u16)));
    }
    test(comparison.strategy)
}

/// Returns the conditions on a table's attributes for the rows of an index that pass all comparisons.
///
/// # Safety
/// Each value has the type of its key column.
pub unsafe fn of<'a>(index: Rel<'a>, comparisons: impl Iterator<Item = Comparison>) -> Vec<Tree<'a>> {
    let (operands, predicate) = (operands(index), index.index_predicate().to_vec());
    let (mut conditions, mut guarded) = (Vec::new(), Vec::new());
    for comparison in comparisons {
        let operand = operands[comparison.at];
        let list = if !predicate.is_empty() && may_raise(operand) { &mut guarded } else { &mut conditions };
        // SAFETY: the value has the type of its key column.
        list.push(unsafe { compare(index, operand.copy(), &comparison) });
    }
    let harmless: Vec<_> = predicate.iter().copied().filter(|test| !may_raise(*test)).collect();
    if harmless.len() < predicate.len() || !guarded.is_empty() {
        let all = |tests: Vec<Tree<'a>>| index.builder().and(tests).copy();
        conditions.push(tier::and_then(all(predicate), all(guarded)));
    }
    conditions.extend(harmless);
    conditions
}
