//! Deparses the ORDER BY clause of the outermost pushed-down query, which PostgreSQL can also apply itself.

use pgrx::pg_sys;

use crate::{
    deparse::{
        constants,
        expression::{Expr, Shippable, has_wrong_bounds, not_shippable},
        linguistic,
        statement::Statement,
        template::Template,
    },
    pg::tree::{Tree, Walk},
};

impl<'a> Statement<'a> {
    /// Returns the ORDER BY clause of the outermost query. With DISTINCT, the sort
    /// keys must be output columns, so they are written as column numbers. `first` replaces the first key.
    pub(super) fn order_by(
        &mut self,
        query: Tree<'a, pg_sys::Query>,
        at: usize,
        distinct: Option<&[(Tree<'a>, usize)]>,
        first: Option<&Template>,
    ) -> Shippable<Template> {
        let (mut sql, mut terms) = (Template::default(), 0);
        if let Some(first) = first {
            (sql, terms) = (Template::format(" ORDER BY {}", &[first]), 1);
        }
        for clause in query.sort_clause().iter().skip(terms) {
            let expression = clause.target_in(query.target_list()).expr();
            if constants::is_known(expression) {
                if expression.has_volatile_functions() {
                    return not_shippable("a volatile function");
                }
                continue;
            }
            let mut key = self.expression(expression, at)?;
            // A grouping key is a Var even if it is constant. The engine would read it as a column number.
            if key.is_known() {
                continue;
            }
            // Groups are usually few, so sorting all of them is not worth the risk of a fallback.
            let returns_all_groups =
                (query.has_aggs() || !query.group_clause().is_empty()) && query.limit_count().is_none();
            if linguistic::applies(key.ty, expression.collation())
                && (returns_all_groups || !query.distinct_clause().is_empty())
            {
                return not_shippable(linguistic::REASON);
            }
            if let Some(columns) = distinct {
                let selected = columns.iter().find(|(known, _)| known.equals(expression));
                // A floating-point key must not be a bare output column.
                let Some((_, column)) = selected.filter(|_| !has_wrong_bounds(key.ty)) else {
                    return not_shippable("DISTINCT");
                };
                key = Expr::computed(Template::text(&(column + 1).to_string()), key.ty);
            }
            sql.push(if terms == 0 { " ORDER BY " } else { ", " });
            terms += 1;
            sql.append(self.order(clause, at, key)?);
        }
        Ok(sql)
    }
}
