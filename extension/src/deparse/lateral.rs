//! Deparses the set-returning functions in FROM whose arguments come from earlier FROM items.
//!
//! The engine runs a lateral join by collecting the distinct arguments and joining the results back, which takes several
//! times as long as the same call in a select list. A function of a single FROM item is therefore computed in a subquery
//! around that item, and one constant row takes its place in the join.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, JoinType, Query, RangeTblEntry};

use super::{
    correlation,
    expression::{Expr, Shippable, not_shippable},
    joins, lists,
    statement::{Source, Statement},
    template::Template,
};
use crate::pg::tree::{Tree, Walk};

const UNSUPPORTED: &str = "a lateral function in an outer join, with ORDINALITY or with an outer reference";

impl<'a> Statement<'a> {
    /// Adds the columns of the functions that depend only on the FROM item `owner`, whose SQL is `item`.
    /// That item has been deparsed with this alias.
    pub fn with_functions(&mut self, mut item: Template, owner: i32, alias: &str, at: usize) -> Shippable<Template> {
        let query = self.levels[at].query;
        for (entry, index) in query.rtable().iter().zip(1..) {
            let Some(join) = join_with_owner(query, entry, index, owner) else { continue };
            let values = self.function_columns(entry, join, at)?;
            let (columns, source) = select_list(values, alias, &format!("_cf_f{index}_"));
            item = Template::format(&format!("(SELECT {alias}.*, {{}} FROM {{}}) AS {alias}"), &[&columns, &item]);
            self.levels[at].sources[index as usize - 1] = Some(source);
        }
        Ok(item)
    }

    /// Deparses such a function at its own place in FROM.
    pub fn lateral_function(
        &mut self,
        entry: Tree<'a, RangeTblEntry>,
        index: i32,
        alias: &str,
        at: usize,
    ) -> Shippable<(Template, Source)> {
        if let Some(source) = self.levels[at].sources[index as usize - 1].take() {
            return Ok((Template::text(&format!("(SELECT TRUE) AS {alias}")), source));
        }
        let is_inner = |item: Tree| match item.downcast::<pg_sys::JoinExpr>() {
            Some(join) => join.jointype() == JoinType::JOIN_INNER && joins::relations(join.rarg()) == [index],
            None => joins::relations(item) == [index],
        };
        if !self.levels[at].query.join_items().iter().any(is_inner) {
            return not_shippable(UNSUPPORTED);
        }
        let (columns, source) = select_list(self.function_columns(entry, JoinType::JOIN_INNER, at)?, alias, "c");
        Ok((Template::format(&format!("LATERAL (SELECT {{}}) AS {alias}"), &[&columns]), source))
    }

    /// Deparses the columns of a function for a select list, in which the engine advances all sets together.
    fn function_columns(
        &mut self,
        entry: Tree<'a, RangeTblEntry>,
        join: JoinType::Type,
        at: usize,
    ) -> Shippable<Vec<Expr>> {
        let Some([function]) = entry.functions().exactly() else {
            return not_shippable(UNSUPPORTED);
        };
        let call = function.funcexpr();
        if correlation::is_correlated(self.levels[at].query) || !call.own_nodes::<pg_sys::SubLink>().is_empty() {
            return not_shippable(UNSUPPORTED);
        }
        let argument = || call.expect_kind::<pg_sys::FuncExpr>().args().at(0);
        let is_plain = join == JoinType::JOIN_INNER && !entry.funcordinality();
        match call.downcast::<pg_sys::FuncExpr>().map(|call| call.funcid().to_u32()) {
            Some(pg_sys::F_UNNEST_ANYARRAY) if !is_plain => {
                let element = self.set_returning(call, at)?.ty;
                let Some(list) = lists::elements(&self.expression(argument(), at)?) else {
                    return not_shippable(UNSUPPORTED);
                };
                Ok(array_columns(&list, element, join, entry.funcordinality()))
            }
            _ if !is_plain => not_shippable(UNSUPPORTED),
            Some(pg_sys::F_JSONB_EACH) => self.json_members(argument(), ColumnType::Jsonb, at),
            Some(pg_sys::F_JSONB_EACH_TEXT) => self.json_members(argument(), ColumnType::Text, at),
            _ => Ok(vec![self.set_returning(call, at)?]),
        }
    }

    /// Deparses the keys of an object, and its values as `jsonb` or `text`.
    fn json_members(&mut self, object: Tree<'a>, ty: ColumnType, at: usize) -> Shippable<Vec<Expr>> {
        self.fallible("jsonb_each")?;
        let object = self.expression(object, at)?.sql;
        let conversion = if ty == ColumnType::Text { "coldfront_json_text" } else { "" };
        let keys = Template::format("unnest(coldfront_json_keys({}))", &[&object]);
        let values = Template::format(&format!("{conversion}(unnest(coldfront_json_values({{}})))"), &[&object]);
        Ok(vec![Expr::computed(keys, ColumnType::Text), Expr::computed(values, ty)])
    }
}

/// Returns the elements of a list, and their positions if those are wanted. In a left join, a list without elements gives a
/// row of NULLs.
fn array_columns(list: &Template, element: ColumnType, join: JoinType::Type, with_positions: bool) -> Vec<Expr> {
    let elements = match join {
        JoinType::JOIN_LEFT => Template::format("unnest(CASE WHEN len({}) > 0 THEN {} ELSE [NULL] END)", &[list, list]),
        _ => Template::format("unnest({})", &[list]),
    };
    let mut columns = vec![Expr::computed(elements, element)];
    if with_positions {
        columns
            .push(Expr::computed(Template::format("unnest(generate_series(1, len({})))", &[list]), ColumnType::Int8));
    }
    columns
}

/// Names the columns of a function with a prefix and their numbers, for a subquery with this alias.
fn select_list(values: Vec<Expr>, alias: &str, prefix: &str) -> (Template, Source) {
    let mut sql = Template::default();
    for (value, number) in values.iter().zip(1..) {
        sql.push(if number == 1 { "" } else { ", " });
        sql.append(Template::format(&format!("{{}} AS {prefix}{number}"), &[&value.sql]));
    }
    let types = values.iter().map(|value| value.ty).collect();
    (sql, Source::Function { prefix: format!("{alias}.{prefix}"), types })
}

/// Returns how the entry `index` is joined, if it is a function that can be computed together with the entry `owner`.
fn join_with_owner(query: Tree<Query>, entry: Tree<RangeTblEntry>, index: i32, owner: i32) -> Option<JoinType::Type> {
    let calls = entry.functions();
    // The rows that an outer join adds would miss the function.
    let is_never_nulled = |var: Tree<pg_sys::Var>| var.varnullingrels().is_empty();
    (joins::reads_only(calls, &[owner]) && calls.own_nodes::<pg_sys::Var>().into_iter().all(is_never_nulled))
        .then_some(())?;
    if query.join_items().iter().any(|item| joins::relations(item) == [index]) {
        return Some(JoinType::JOIN_INNER);
    }
    let mut all = query.jointree().own_nodes::<pg_sys::JoinExpr>().into_iter();
    let join =
        all.find(|join| joins::relations(join.rarg()) == [index] && joins::relations(join.larg()).contains(&owner))?;
    joins::is_inner_or_unconditional(join).then_some(join.jointype())
}
