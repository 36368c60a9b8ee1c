//! Applies the policies of row security to cold rows in the engine.
//!
//! The planner has moved them to the entry of the foreign table. The query's own expressions must never see a row that they
//! hide. An error would not be shown, but a role could still tell from the fallback whether `1 / (salary - 5000)` has failed,
//! and so find any value. As in PostgreSQL, only leakproof conditions are therefore evaluated together with the policies.

use pgrx::pg_sys;

use crate::{
    deparse::{
        constants::Known,
        correlation::is_correlated,
        expression::{Expr, Origin, Shippable},
        statement::{Source, Statement, value_type},
        template::{Piece, Template},
    },
    pg::tree::{Tree, Walk},
};

/// The engine reorders conditions freely, but moves none below a sample. A sample of all rows passes on each batch as it is,
/// whereas the other operators that stop conditions run on a single thread.
const BARRIER: &str = "(SELECT * FROM (SELECT * FROM {} WHERE {}) USING SAMPLE 100 PERCENT (system))";

impl<'a> Statement<'a> {
    /// Returns the rows of `table` that its policies admit, under the same alias. `table` is the SQL for the only entry of
    /// `scan`, and `implied` are conditions on that entry which the statement applies later.
    pub(super) fn admitted_rows(
        &mut self,
        (table, alias): (Template, &str),
        scan: Tree<'a, pg_sys::Query>,
        implied: Vec<Tree<'a>>,
        parent: usize,
    ) -> Shippable<Template> {
        let (entry, at) = (scan.entry(1), self.enter(scan, Some(parent)));
        let attributes = (1..=entry.column_names().len() as i16).collect();
        self.levels[at].sources[0] =
            Some(Source::Table { alias: alias.to_owned(), relation: entry.relid(), attributes });
        let policies = scan.builder().and(entry.security_quals().iter().flatten());
        let conditions = self.condition(policies, at).map(|mut sql| {
            // These let the engine skip files.
            for condition in implied.into_iter().filter(|condition| !condition.leaks_columns()) {
                if let Some(condition) = self.infallible(condition, at) {
                    sql = Template::format("{} AND {}", &[&sql, &condition]);
                }
            }
            sql
        });
        // The caller counts the table among the sources.
        self.levels[at].sources[0] = None;
        Ok(Template::format(&format!("{BARRIER} AS {alias}"), &[&table, &conditions?]))
    }

    /// Deparses a condition unless the engine could fail on it.
    fn infallible(&mut self, condition: Tree<'a>, at: usize) -> Option<Template> {
        let before = (std::mem::take(&mut self.may_fail), std::mem::take(&mut self.is_fallible));
        let sql = self.condition(condition, at).ok().filter(|_| !self.may_fail && !self.is_fallible);
        (self.may_fail, self.is_fallible) = before;
        sql
    }

    /// Returns the query of a sublink that is part of a policy at level `at`, if its result is the same for all rows.
    fn policy_query(&self, link: Tree<'a, pg_sys::SubLink>, at: usize) -> Option<Tree<'a, pg_sys::Query>> {
        let policies = self.levels.get(at)?.query.rtable().first()?.security_quals();
        let query = link.subselect().downcast::<pg_sys::Query>()?;
        let is_constant = !is_correlated(query) && !query.has_volatile_functions();
        (is_constant && policies.has_node(|found| found == link.node())).then_some(query)
    }

    /// Like [`Self::as_known`], but also finds the expression in a policy's `(SELECT current_tenant())`. The scan can try
    /// that, and leave the query to PostgreSQL if it fails.
    pub fn as_known_in_policy(&self, expression: Tree<'a>, at: usize) -> Option<Known<'a>> {
        let Some(link) = expression.downcast::<pg_sys::SubLink>() else { return self.as_known(expression) };
        (link.sub_link_type() == pg_sys::SubLinkType::EXPR_SUBLINK).then_some(())?;
        Known::check(only_value(self.policy_query(link, at)?)?)
    }

    /// Lets PostgreSQL run a scalar or `ARRAY` subquery of a policy in advance, and returns the number of its value.
    pub fn policy_result(&mut self, link: Tree<'a, pg_sys::SubLink>, at: usize) -> Option<usize> {
        let kinds = [pg_sys::SubLinkType::EXPR_SUBLINK, pg_sys::SubLinkType::ARRAY_SUBLINK];
        // PostgreSQL might never run a guarded one, so it must not be able to fail.
        if !kinds.contains(&link.sub_link_type()) || self.shape.is_guarded(self.policy_query(link, at)?) {
            return None;
        }
        self.values.push(link.node().copy());
        self.has_new_sub_selects = true;
        Some(self.values.len() - 1)
    }

    /// Lets PostgreSQL evaluate a scalar subquery, if it is part of a policy at level `at`. The engine can skip files by its
    /// value, and need not support what it contains.
    pub(super) fn policy_value(&mut self, link: Tree<'a, pg_sys::SubLink>, at: usize) -> Option<Expr> {
        (link.sub_link_type() == pg_sys::SubLinkType::EXPR_SUBLINK).then_some(())?;
        if let Some(known) = self.as_known_in_policy(link.node(), at) {
            return self.known(known).ok();
        }
        let ty = value_type(link.node().type_oid())?;
        let number = self.policy_result(link, at)?;
        self.exact_values.push((number, ty));
        let value = Expr::computed(Template::from(Piece::Value(number, ty)), ty).needing_cast();
        Some(Expr { origin: Origin::Value(number), ..value })
    }
}

/// Returns the expression of a query such as `SELECT current_tenant()`, which has no other clause.
fn only_value(query: Tree<pg_sys::Query>) -> Option<Tree> {
    let [value] = query.target_list().exactly()?;
    let clauses = [query.where_clause(), query.having_qual(), query.limit_count(), query.limit_offset()];
    let is_plain = query.rtable().is_empty() && !query.has_target_srfs() && clauses.iter().all(Option::is_none);
    is_plain.then(|| value.expr())
}
