//! Finds the conditions by which the rows of one FROM item can be filtered before they are sent to the engine.

use pgrx::pg_sys::{self, BoolExprType, JoinType, Node, NodeTag as Tag};

use super::{
    constants::is_known,
    inspect::own_nodes,
    joins,
    raising::{self, Values},
    statement::Statement,
};
use crate::pg::{node, subxact};

impl Statement {
    /// Returns copies of the conditions that refer only to the entry `index`, with 1 in place of that index. The engine
    /// applies them again.
    ///
    /// # Safety
    /// The query at level `at` is a valid query tree.
    pub unsafe fn restrictions(&self, index: i32, at: usize) -> Vec<*mut Node> {
        // SAFETY: only copies are modified.
        unsafe {
            let conditions = self.implied_by_all(required_of(self.levels[at].query, index), index, Values::Trusted);
            let copies = node::copy(node::list(conditions));
            pg_sys::ChangeVarNodes(copies.cast(), index, 1, 0);
            node::members(copies)
        }
    }

    /// Returns conditions on the entry `index` alone that are true whenever all of `conditions` are.
    unsafe fn implied_by_all(&self, conditions: Vec<*mut Node>, index: i32, values: Values) -> Vec<*mut Node> {
        // SAFETY: the conditions are valid.
        unsafe {
            // The scan checks in advance that the run-time values of the engine's SQL can be evaluated. That SQL omits
            // what follows a constant condition.
            let values = if conditions.iter().any(|one| is_known(*one)) { Values::Examined } else { values };
            conditions.into_iter().filter_map(|one| self.implied_by(one, index, values)).collect()
        }
    }

    /// Like [`Self::implied_by_all`], for one condition. From `(a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)`, it derives
    /// `a.x = 1 OR a.x = 3`.
    unsafe fn implied_by(&self, condition: *mut Node, index: i32, values: Values) -> Option<*mut Node> {
        // SAFETY: only nodes with the given tag are returned, and the cast follows a check of the tag.
        unsafe {
            let is_column = |var: &*mut pg_sys::Var| (**var).varattno > 0 && (**var).varnullingrels.is_null();
            if joins::reads_only(condition, &[index])
                && own_nodes(condition, Tag::T_Var).iter().all(is_column)
                && !raising::may_raise(condition, values)
                && self.can_be_estimated(condition)
            {
                return Some(condition);
            }
            let either = node::cast::<pg_sys::BoolExpr>(condition)
                .filter(|either| (**either).boolop == BoolExprType::OR_EXPR)?;
            let of_arm = |arm| {
                let implied = self.implied_by_all(joins::conjuncts(arm), index, values);
                (!implied.is_empty()).then(|| pg_sys::make_ands_explicit(node::list(implied)))
            };
            let arms = node::members((*either).args).into_iter().map(of_arm).collect::<Option<Vec<_>>>()?;
            Some(node::connective(BoolExprType::OR_EXPR, arms))
        }
    }

    /// Whether the planner can evaluate the stable functions of a condition, as it does to estimate its selectivity.
    unsafe fn can_be_estimated(&self, condition: *mut Node) -> bool {
        // SAFETY: the condition is valid, and a copy of it is folded.
        unsafe {
            !raising::may_raise(condition, Values::Examined)
                || (!pg_sys::contain_volatile_functions(condition)
                    && subxact::attempt(|| pg_sys::estimate_expression_value(self.root, node::copy(condition)))
                        .is_some())
        }
    }
}

/// Returns the conditions of WHERE and ON that discard a row of the entry `index` if it fails them.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn required_of(query: *mut pg_sys::Query, index: i32) -> Vec<*mut Node> {
    // SAFETY: only nodes with the given tag are returned.
    unsafe {
        let tree = (*query).jointree;
        let mut conditions = joins::conjuncts((*tree).quals);
        for join in own_nodes::<pg_sys::JoinExpr>(tree.cast(), Tag::T_JoinExpr) {
            let restricts = match (*join).jointype {
                JoinType::JOIN_INNER => true,
                JoinType::JOIN_LEFT => joins::relations((*join).rarg).contains(&index),
                JoinType::JOIN_RIGHT => joins::relations((*join).larg).contains(&index),
                _ => false,
            };
            conditions.extend(joins::conjuncts((*join).quals).into_iter().filter(|_| restricts));
        }
        conditions
    }
}
