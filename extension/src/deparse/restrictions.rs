//! Finds the conditions by which the rows of one FROM item can be filtered before they are sent to the engine.

use pgrx::pg_sys::{self, JoinType, Node, NodeTag as Tag};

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
        // SAFETY: only nodes with the given tag are returned, and only copies are modified.
        unsafe {
            let tree = (*self.levels[at].query).jointree;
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
            // The scan checks in advance that the run-time values of the engine's SQL can be evaluated. That SQL omits
            // what follows a constant condition.
            let values = if conditions.iter().any(|one| is_known(*one)) { Values::Examined } else { Values::Trusted };
            let is_column = |var: &*mut pg_sys::Var| (**var).varattno > 0 && (**var).varnullingrels.is_null();
            conditions.retain(|one| {
                joins::reads_only(*one, &[index])
                    && own_nodes(*one, Tag::T_Var).iter().all(is_column)
                    && !raising::may_raise(*one, values)
                    && self.can_be_estimated(*one)
            });
            let copies = node::copy(node::list(conditions));
            pg_sys::ChangeVarNodes(copies.cast(), index, 1, 0);
            node::members(copies)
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
