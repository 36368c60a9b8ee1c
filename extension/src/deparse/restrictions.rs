//! Finds the conditions by which the rows of one FROM item can be filtered before they are sent to the engine.

use pgrx::pg_sys::{self, BoolExprType, JoinType};

use super::{
    constants::is_known,
    joins,
    raising::{self, Values},
    statement::Statement,
};
use crate::pg::{
    subxact,
    tree::{Tree, Walk},
};

impl<'a> Statement<'a> {
    /// Returns copies of the conditions that refer only to the entry `index`, with 1 in place of that index. The engine
    /// applies them again.
    pub fn restrictions(&self, index: i32, at: usize) -> Vec<Tree<'a>> {
        let conditions = self.implied_by_all(required_of(self.levels[at].query, index), index, Values::Trusted);
        conditions.into_iter().map(|condition| condition.renumbered(index, 1)).collect()
    }

    /// Returns conditions on the entry `index` alone that are true whenever all of `conditions` are.
    fn implied_by_all(&self, conditions: Vec<Tree<'a>>, index: i32, values: Values) -> Vec<Tree<'a>> {
        // The scan checks in advance that the run-time values of the engine's SQL can be evaluated. That SQL omits
        // what follows a constant condition.
        let values = if conditions.iter().any(|one| is_known(*one)) { Values::Examined } else { values };
        conditions.into_iter().filter_map(|one| self.implied_by(one, index, values)).collect()
    }

    /// Like [`Self::implied_by_all`], for one condition. From `(a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)`, it derives
    /// `a.x = 1 OR a.x = 3`.
    fn implied_by(&self, condition: Tree<'a>, index: i32, values: Values) -> Option<Tree<'a>> {
        let is_column = |var: &Tree<pg_sys::Var>| var.varattno() > 0 && var.varnullingrels().is_empty();
        if joins::reads_only(condition, &[index])
            && condition.own_nodes::<pg_sys::Var>().iter().all(is_column)
            && !raising::may_raise(condition, values)
            && self.can_be_estimated(condition)
        {
            return Some(condition);
        }
        let either =
            condition.downcast::<pg_sys::BoolExpr>().filter(|either| either.boolop() == BoolExprType::OR_EXPR)?;
        let of_arm = |arm| {
            let implied = self.implied_by_all(joins::conjuncts(arm), index, values);
            (!implied.is_empty()).then(|| condition.builder().and(implied))
        };
        let arms = either.args().iter().map(of_arm).collect::<Option<Vec<_>>>()?;
        Some(condition.builder().or(arms))
    }

    /// Whether the planner can evaluate the stable functions of a condition, as it does to estimate its selectivity.
    fn can_be_estimated(&self, condition: Tree<'a>) -> bool {
        !raising::may_raise(condition, Values::Examined)
            || (!condition.has_volatile_functions() && subxact::attempt(|| condition.estimated(self.root)).is_some())
    }
}

/// Returns the conditions of WHERE and ON that discard a row of the entry `index` if it fails them.
pub fn required_of(query: Tree<pg_sys::Query>, index: i32) -> Vec<Tree> {
    let mut conditions = joins::conjuncts(query.where_clause());
    for join in query.jointree().own_nodes::<pg_sys::JoinExpr>() {
        let restricts = match join.jointype() {
            JoinType::JOIN_INNER => true,
            JoinType::JOIN_LEFT => joins::relations(join.rarg()).contains(&index),
            JoinType::JOIN_RIGHT => joins::relations(join.larg()).contains(&index),
            _ => false,
        };
        conditions.extend(joins::conjuncts(join.quals()).into_iter().filter(|_| restricts));
    }
    conditions
}
