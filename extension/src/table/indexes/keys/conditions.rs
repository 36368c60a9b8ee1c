//! Builds the conditions that find the cold rows which an index would return.
//!
//! The planner may evaluate conditions in any order. An index evaluates its predicate from left to right, and its
//! expressions only for the rows that pass, so anything that can fail must stand behind the same tests here.

use pgrx::pg_sys::{self, Datum, Node, NodeTag as Tag, Relation};

use crate::{
    deparse::raising::{self, Values},
    pg::{
        node::{self, Step},
        tree::Tree,
    },
    table::scan::comparisons::may_ignore_collation,
    tier,
};

/// Compares the key column with the zero-based index `at` with a value, or tests it for NULL.
pub struct Comparison {
    pub at: usize,
    pub strategy: u16,
    pub value: Option<Datum>,
}

/// Returns the column or the expression of each key column.
///
/// # Safety
/// The index is open.
pub unsafe fn operands(index: Relation) -> Vec<*mut Node> {
    // SAFETY: the index is open, and has an expression for each key column that is not a column of the table.
    unsafe {
        let form = &*(*index).rd_index;
        let mut expressions = node::members(pg_sys::RelationGetIndexExpressions(index)).into_iter();
        let operand = |number: &i16| match number {
            0 => expressions.next().expect("the index has the expression"),
            _ => node::column(1, form.indrelid, *number).cast(),
        };
        form.indkey.values.as_slice(form.indnkeyatts as usize).iter().map(operand).collect()
    }
}

unsafe fn may_raise(expression: *mut Node) -> bool {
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
    // SAFETY: the expression is valid.
    unsafe {
        node::walk(expression, &mut |found, _| if JUDGED.contains(&(*found).type_) { Step::Into } else { Step::Found })
            || raising::may_raise(Tree::new(expression), Values::Examined)
    }
}

/// Whether the expressions or the predicate of an index can fail for a row that it has never covered.
///
/// # Safety
/// The index is open.
pub unsafe fn are_fallible(index: Relation) -> bool {
    // SAFETY: the index is open, and both lists are copies.
    unsafe {
        let lists = [pg_sys::RelationGetIndexExpressions(index), pg_sys::RelationGetIndexPredicate(index)];
        lists.into_iter().flat_map(|list| node::members(list)).any(|expression| may_raise(expression))
    }
}

/// Returns the operator that a strategy number stands for in a key column.
unsafe fn operator(index: Relation, at: usize, strategy: u16) -> pg_sys::Oid {
    // SAFETY: the index is open, and each array has an entry for each key column.
    unsafe {
        // The operator of an exclusion constraint need not take the input type of the operator class.
        if (*(*index).rd_index).indisexclusion {
            let (mut operators, mut functions, mut strategies) = Default::default();
            pg_sys::RelationGetExclusionInfo(index, &raw mut operators, &raw mut functions, &raw mut strategies);
            if *strategies.add(at) == strategy {
                return *operators.add(at);
            }
        }
        let (family, input) = (*(*index).rd_opfamily.add(at), *(*index).rd_opcintype.add(at));
        pg_sys::get_opfamily_member(family, input, input, strategy as i16)
    }
}

unsafe fn compare(index: Relation, operand: *mut Node, comparison: &Comparison) -> *mut Node {
    // SAFETY: the value has the operand's type, and entries of the type cache are never freed.
    unsafe {
        let Some(value) = comparison.value else {
            let test = node::make::<pg_sys::NullTest>();
            (*test).arg = operand.cast();
            return test.cast();
        };
        let column = &*pg_sys::lookup_type_cache(pg_sys::exprType(operand), 0);
        let (input, collation) =
            (*(*index).rd_opcintype.add(comparison.at), *(*index).rd_indcollation.add(comparison.at));
        let is_polymorphic = pg_sys::get_typtype(input) as u8 == pg_sys::TYPTYPE_PSEUDO;
        let ty = if is_polymorphic { pg_sys::getBaseType(column.type_id) } else { input };
        let left = match ty == column.type_id {
            true => operand.cast(),
            false => {
                pg_sys::makeRelabelType(operand.cast(), ty, -1, collation, pg_sys::CoercionForm::COERCE_IMPLICIT_CAST)
                    .cast()
            }
        };
        let value = if column.typlen == -1 { pg_sys::pg_detoast_datum(value.cast_mut_ptr()).into() } else { value };
        let right = pg_sys::makeConst(ty, -1, collation, column.typlen.into(), value, false, column.typbyval);
        let test = |strategy: u16| {
            let (operator, [left, right]) =
                (operator(index, comparison.at, strategy), [left, right.cast()].map(|it| node::copy(it)));
            pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, left, right, pg_sys::InvalidOid, collation)
        };
        let is_key = (*(*index).rd_rel).relam == pg_sys::BTREE_AM_OID && !(*(*index).rd_index).indisexclusion;
        if is_key
            && u32::from(comparison.strategy) == pg_sys::BTEqualStrategyNumber
            && may_ignore_collation(ty, collation)
        {
            let bounds = [pg_sys::BTGreaterEqualStrategyNumber, pg_sys::BTLessEqualStrategyNumber];
            return pg_sys::make_andclause(node::list(bounds.map(|strategy| test(strategy as u16)))).cast();
        }
        test(comparison.strategy).cast()
    }
}

/// Returns the conditions on a table's attributes for the rows of an index that pass all comparisons.
///
/// # Safety
/// The index is open, and each value has the type of its key column.
pub unsafe fn of(index: Relation, comparisons: impl Iterator<Item = Comparison>) -> Vec<*mut Node> {
    // SAFETY: the index is open, and only new nodes are written to.
    unsafe {
        let (operands, predicate) = (operands(index), node::members(pg_sys::RelationGetIndexPredicate(index)));
        let (mut conditions, mut guarded) = (Vec::new(), Vec::new());
        for comparison in comparisons {
            let operand = operands[comparison.at];
            let list = if !predicate.is_empty() && may_raise(operand) { &mut guarded } else { &mut conditions };
            list.push(compare(index, node::copy(operand), &comparison));
        }
        let harmless: Vec<_> = predicate.iter().copied().filter(|test| !may_raise(*test)).collect();
        if harmless.len() < predicate.len() || !guarded.is_empty() {
            let all = |tests: Vec<*mut Node>| pg_sys::make_ands_explicit(node::copy(node::list(tests))).cast();
            conditions.push(tier::and_then(all(predicate), all(guarded)));
        }
        conditions.extend(harmless);
        conditions
    }
}
