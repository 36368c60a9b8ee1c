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

    /// Lets PostgreSQL evaluate a subquery such as `(SELECT current_tenant())`, if it is part of a policy at level `at`. The
    /// engine can skip files by its value, and need not support what it contains.
    pub(super) fn policy_value(&mut self, link: Tree<'a, pg_sys::SubLink>, at: usize) -> Option<Expr> {
        let policies = self.levels.get(at)?.query.rtable().first()?.security_quals();
        let query = link.subselect().downcast::<pg_sys::Query>()?;
        let is_value = link.sub_link_type() == pg_sys::SubLinkType::EXPR_SUBLINK
            && policies.has_node(|found| found == link.node())
            && !is_correlated(query)
            && !query.has_volatile_functions()
            // PostgreSQL might never run it, so it must not be able to fail.
            && !self.shape.is_guarded(query);
        is_value.then_some(())?;
        // The scan can try a plain expression, and leave the query to PostgreSQL if that fails.
        if let Some(known) = only_value(query).and_then(Known::check) {
            return self.known(known).ok();
        }
        let (ty, number) = (value_type(link.node().type_oid())?, self.values.len());
        self.values.push(link.node().copy());
        self.exact_values.push((number, ty));
        self.has_new_sub_selects = true;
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
