//! Deparses the order of strings under a collation that is not bytewise.
//!
//! The engine calls the same library as PostgreSQL. It may lack that library or its version, so all of this is fallible.

use coldfront_core::{quote, types::ColumnType};
use pgrx::pg_sys::{self, SortGroupClause};

use super::{
    correlation,
    expression::{Expr, Shippable, not_shippable},
    inspect,
    operators::{self, Condition},
    query::direction,
    statement::Statement,
    template::Template,
};
use crate::pg::{collation, tree::Tree};

/// Each thread of the engine keeps twice as many strings as a LIMIT needs, outside its memory limit.
const LEADERS_MAX: i64 = 20_000;

pub const REASON: &str = "a collation that is not bytewise";

pub fn applies(ty: ColumnType, collation: pg_sys::Oid) -> bool {
    matches!(ty, ColumnType::Text | ColumnType::Bpchar) && !collation::is_bytewise(collation)
}

impl<'a> Statement<'a> {
    /// Returns the argument that names a collation for the engine's functions.
    pub fn collator(&mut self, collation: pg_sys::Oid) -> Shippable<Template> {
        let Some(name) = collation::engine_name(collation) else { return not_shippable(REASON) };
        self.fallible(REASON)?;
        Ok(Template::text(&quote::literal(&name)))
    }

    /// Deparses `<`, `<=`, `>` and `>=`. Returns `None` for other operators and collations.
    pub fn compare_strings(
        &mut self,
        function: pg_sys::Oid,
        [left, right]: &[Expr; 2],
        collation: pg_sys::Oid,
    ) -> Option<Expr> {
        let operator = operators::operator(function).filter(|operator| operator.condition == Condition::Bytewise)?;
        let name = applies(left.ty, collation).then(|| self.collator(collation).ok())??;
        let pattern = format!("(coldfront_compare({{}}, {{}}, {{}}) {} 0)", operator.symbol);
        Some(Expr::boolean(Template::format(&pattern, &[&left.sql, &right.sql, &name])))
    }

    /// Returns a value whose bytes have the order of a string. Only ICU has reliable ones.
    pub fn string_key(&mut self, text: &Expr, collation: pg_sys::Oid) -> Option<Expr> {
        let name =
            (applies(text.ty, collation) && collation::is_icu(collation)).then(|| self.collator(collation).ok())??;
        Some(Expr::computed(Template::format("coldfront_sort_key({}, {})", &[&text.sql, &name]), ColumnType::Bytea))
    }

    /// Like [`Self::string_key`] for the first key below a LIMIT. Most rows then need only a comparison, and sort last.
    /// `clause` sorts by `expression`, of which `text` is the deparsed form.
    pub fn leading_key(
        &mut self,
        clause: Tree<'a, SortGroupClause>,
        expression: Tree<'a>,
        text: &Expr,
        at: usize,
    ) -> Option<Expr> {
        (self.levels[at].query.sort_clause().first() == Some(clause)).then_some(())?;
        let (key, is_outranked) = (self.string_key(text, expression.collation())?, self.is_outranked(at)?);
        let last = if direction(clause, expression).ok()? == "ASC" { "02" } else { "00" };
        let pattern = format!("CASE WHEN {{}} THEN unhex('{last}') ELSE {{}} END");
        Some(Expr::computed(Template::format(&pattern, &[&is_outranked, &key.sql]), key.ty))
    }

    /// Returns a test that is true for most rows that `ORDER BY string … LIMIT` discards, and for no others. It remembers
    /// earlier rows, so it must be evaluated exactly where the select list is.
    pub fn is_outranked(&mut self, at: usize) -> Option<Template> {
        let query = self.levels[at].query;
        (query.distinct_clause().is_empty() && !correlation::is_correlated(query)).then_some(())?;
        let count = |clause| self.constant_count(inspect::row_count(clause).ok()?).ok()?;
        let rows = count(query.limit_count())??.checked_add(count(query.limit_offset())?.unwrap_or(0))?;
        let clause = query.sort_clause().first()?;
        let expression = clause.target_in(query.target_list()).expr();
        let collation = expression.collation();
        ((1..=LEADERS_MAX).contains(&rows) && collation::is_deterministic(collation)).then_some(())?;
        let is_descending = direction(clause, expression).ok()? == "DESC";
        let text =
            self.expression(expression, at).ok().filter(|text| applies(text.ty, collation) && !text.is_known())?;
        let pattern = format!("coldfront_is_outranked({{}}, {rows}, {is_descending}, {{}})");
        Some(Template::format(&pattern, &[&text.sql, &self.collator(collation).ok()?]))
    }
}
