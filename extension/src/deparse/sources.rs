//! Deparses the tables, joins and subqueries in FROM, and the subqueries in expressions.

mod policies;

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    compare,
    constants::Known,
    expression::{Decimals, Expr, NUMERIC_TEXT, Origin, Shippable, has_wrong_bounds, not_shippable},
    joins, number,
    query::refuse_query,
    statement::{Column, ColumnScale, Source, Statement},
    template::{Piece, Template},
    time_travel,
};
use crate::{
    pg::{
        catalog,
        tree::{Tree, Walk},
    },
    tier::{self, Tiered},
};

const RECHECKED_TIERS: &str = "ungrouped rows of a tiered table, in a statement that changes or locks rows";

impl<'a> Statement<'a> {
    /// Deparses one FROM item.
    pub fn join_item(&mut self, item: Tree<'a>, at: usize) -> Shippable<Template> {
        if let Some(reference) = item.downcast::<pg_sys::RangeTblRef>() {
            return self.source(reference.rtindex(), at);
        }
        let join = item.expect_kind::<pg_sys::JoinExpr>();
        let left = self.join_item(join.larg(), at)?;
        let right = self.join_item(join.rarg(), at)?;
        let word = match join.jointype() {
            pg_sys::JoinType::JOIN_INNER => "JOIN",
            pg_sys::JoinType::JOIN_LEFT => "LEFT JOIN",
            pg_sys::JoinType::JOIN_RIGHT => "RIGHT JOIN",
            pg_sys::JoinType::JOIN_FULL => "FULL JOIN",
            _ => return not_shippable("an unsupported join type"),
        };
        self.has_outer_join |= join.jointype() != pg_sys::JoinType::JOIN_INNER;
        if join.quals().is_some() && joins::has_unsupported_sublink(join) {
            return not_shippable("a subquery in the condition of an outer join");
        }
        let condition = match joins::condition(join) {
            None => Template::text("TRUE"),
            Some(condition) => self.condition(condition, at)?,
        };
        Ok(Template::format(&format!("({{}} {word} {{}} ON {{}})"), &[&left, &right, &condition]))
    }

    fn source(&mut self, index: i32, at: usize) -> Shippable<Template> {
        let entry = self.levels[at].query.entry(index);
        check_entry(entry)?;
        let own_alias = self.alias('r');
        let alias = own_alias.clone();
        let (sql, source) = match entry.rtekind() {
            // An Iceberg table has become a subquery by now, so a bare foreign table is the cold tier of a tiered table.
            pg_sys::RTEKind::RTE_RELATION if entry.relkind() == b'f' => {
                if !self.options.may_read_tiers {
                    return not_shippable(RECHECKED_TIERS);
                }
                self.reads_tier = true;
                let columns = entry.column_names().len() as i16;
                let mut implied = std::mem::take(&mut self.tier_conditions);
                let (sql, source) = self.table(entry, alias, (1..=columns).collect())?;
                if entry.security_quals().is_empty() {
                    (sql, source)
                } else {
                    implied.extend(self.restrictions(index, at));
                    (self.admitted_rows((sql, &own_alias), self.levels[at].query, implied, at)?, source)
                }
            }
            pg_sys::RTEKind::RTE_RELATION => self.heap(index, alias, at)?,
            pg_sys::RTEKind::RTE_SUBQUERY => self.subquery_entry(entry, index, alias, at)?,
            pg_sys::RTEKind::RTE_FUNCTION if entry.functions().has_own_columns() => {
                self.lateral_function(entry, index, &alias, at)?
            }
            pg_sys::RTEKind::RTE_CTE => {
                let above = self.above(at, entry.ctelevelsup())?;
                let name = entry.ctename().unwrap_or_default();
                let Some((_, known_as, columns)) = self.levels[above].with.iter().find(|(with, ..)| *with == name)
                else {
                    return not_shippable("a query that refers to itself");
                };
                (Template::text(&format!("{known_as} AS {alias}")), Source::Query { alias, columns: columns.clone() })
            }
            pg_sys::RTEKind::RTE_VALUES | pg_sys::RTEKind::RTE_FUNCTION => {
                let (sql, columns) = self.local_entry(entry, index, at)?;
                (Template::format(&format!("({{}}) AS {alias}"), &[&sql]), Source::Query { alias, columns })
            }
            _ => return not_shippable("an unsupported kind of FROM item"),
        };
        self.levels[at].sources[index as usize - 1] = Some(source);
        if entry.lateral() { Ok(sql) } else { self.with_functions(sql, index, &own_alias, at) }
    }

    /// Deparses a view or a subquery in FROM.
    fn subquery_entry(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        index: i32,
        alias: String,
        at: usize,
    ) -> Shippable<(Template, Source)> {
        let subquery = entry.expect_subquery();
        let tiered = Tiered::of_entry(entry);
        if let Some(tiered) = &tiered {
            if !self.options.may_read_tiers {
                return not_shippable(RECHECKED_TIERS);
            }
            if !tier::is_split(subquery) {
                return self.tiers(entry, index, tiered.clone(), alias, at);
            }
            if tier::may_read_sequentially(self.levels[at].query) {
                return not_shippable("a LIMIT that one tier alone may satisfy");
            }
        } else if let Some((table, attributes)) = plain_view(subquery).filter(|(of, _)| is_foreign(*of)) {
            check_entry(table)?;
            let (sql, source) = self.table(table, alias.clone(), attributes.clone())?;
            if table.security_quals().is_empty() {
                return Ok((sql, source));
            }
            let implied = self.restrictions_of(&attributes, index, at);
            return Ok((self.admitted_rows((sql, &alias), subquery, implied, at)?, source));
        }
        self.limit_outputs(subquery, &self.used_columns(self.levels[at].query, index));
        let (reads_tier, before) = (self.reads_tier, self.progress());
        let (sql, columns) = self.sub_query(subquery, Some(at), true).or_else(|why| {
            self.return_to(before);
            self.limited_entry(entry, index, at).ok_or(why)
        })?;
        self.reads_tier &= reads_tier || tiered.is_none();
        let lateral = if entry.lateral() { "LATERAL " } else { "" };
        Ok((Template::format(&format!("{lateral}({{}}) AS {alias}"), &[&sql]), Source::Query { alias, columns }))
    }

    fn table(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        alias: String,
        attributes: Vec<i16>,
    ) -> Shippable<(Template, Source)> {
        let (relation, point) = (entry.relid(), time_travel::point(entry).map(Known::check));
        if catalog::relation_kind(relation) != b'f' || !catalog::is_cold_schema(relation) {
            return not_shippable(format!("{}, which is not in Iceberg", catalog::qualified_name(relation)));
        }
        let cold = crate::catalog::table_uuid::registered_table(relation);
        let sql = match point {
            None => Piece::Source { table: cold.table.to_string(), alias: alias.clone() }.into(),
            Some(None) => return not_shippable("a time or snapshot that depends on a column or a subquery"),
            Some(Some(point)) => {
                let past = time_travel::piece(&cold, point.node(), self.run_time_value(point)?);
                Template::format(&format!("{{}} AS {alias}"), &[&past.into()])
            }
        };
        if !self.tables.contains(&cold.table) {
            self.tables.push(cold.table);
            self.relations.push(cold.relation);
            self.foreign_tables.push(relation.to_u32());
        }
        Ok((sql, Source::Table { alias, relation, attributes }))
    }

    /// Deparses EXISTS, IN, NOT IN and scalar subqueries.
    pub fn sublink(&mut self, link: Tree<'a, pg_sys::SubLink>, at: usize) -> Shippable<Expr> {
        let Some(query) = link.subselect().downcast::<pg_sys::Query>() else {
            return not_shippable("an unsupported subquery");
        };
        if self.scanned.is_some() {
            return not_shippable("a subquery");
        }
        if let Some(value) = self.policy_value(link, at) {
            return Ok(value);
        }
        self.sub_selects += 1;
        if link.sub_link_type() == pg_sys::SubLinkType::EXISTS_SUBLINK {
            self.limit_outputs(query, &[]);
        }
        let (sql, columns) = self.sub_query(query, Some(at), false)?;
        match link.sub_link_type() {
            pg_sys::SubLinkType::EXISTS_SUBLINK => Ok(Expr::boolean(Template::format("EXISTS ({})", &[&sql]))),
            pg_sys::SubLinkType::EXPR_SUBLINK => Ok(output(&columns[0], Template::format("({})", &[&sql]))),
            pg_sys::SubLinkType::ANY_SUBLINK => {
                let [column] = &columns[..] else { return not_shippable("a multi-column IN subquery") };
                let Some(test) = link.testexpr().and_then(Tree::downcast::<pg_sys::OpExpr>) else {
                    return not_shippable("an unsupported comparison with a subquery");
                };
                let function = test.function();
                let arguments = test.args().to_vec();
                let is_equality =
                    crate::deparse::operators::operator(function).is_some_and(|found| found.symbol == "=");
                let mut right = arguments[1];
                while let Some(relabel) = right.downcast::<pg_sys::RelabelType>() {
                    right = relabel.arg();
                }
                if !is_equality || column.ty == NUMERIC_TEXT || !right.is::<pg_sys::Param>() {
                    return not_shippable("an unsupported comparison with a subquery");
                }
                let left = self.expression(arguments[0], at)?;
                let right = Expr { origin: Origin::Column, ..output(column, Template::text("x.c1")) };
                let pattern = "({} IN (SELECT {} FROM ({}) AS x))";
                if let Some(keys) = number::exact_keys(&left, &right) {
                    let [left, right] = keys?;
                    return Ok(Expr::boolean(Template::format(pattern, &[&left, &right, &sql])));
                }
                if !number::have_common_type(&left, &right) {
                    return not_shippable("IN of numbers with more than 38 digits");
                }
                // IN is shippable only if the equivalent comparison is. The SQL of that comparison is not needed.
                compare::comparison(function, test.inputcollid(), left.clone(), right.clone())?;
                let is_padded = function == pg_sys::F_BPCHAREQ.into();
                let left = if is_padded { left.without_padding() } else { left };
                let (left, right) = match column.ty {
                    ty if is_padded && ty != ColumnType::Bpchar => (left, right.without_padding()),
                    ty if has_wrong_bounds(ty) => (left.masked(), right.masked()),
                    _ => return Ok(Expr::boolean(Template::format("({} IN ({}))", &[&left.sql, &sql]))),
                };
                Ok(Expr::boolean(Template::format(pattern, &[&left.sql, &right.sql, &sql])))
            }
            _ => not_shippable("an ALL, ARRAY or row-valued subquery"),
        }
    }
}

/// Describes the output of a subquery in an expression, which has no extra columns.
fn output(column: &Column, sql: Template) -> Expr {
    match column.display_scale {
        ColumnScale::Fixed => Expr::computed(sql, column.ty),
        ColumnScale::Packed { is_modest } => Expr::packed(sql, is_modest),
        ColumnScale::ByRow | ColumnScale::Unknown => {
            Expr { decimals: Decimals::Unknown, ..Expr::computed(sql, column.ty) }
        }
    }
}

/// Rejects the range table entries that are never shippable.
pub fn check_entry(entry: Tree<pg_sys::RangeTblEntry>) -> Shippable<()> {
    if entry.security_barrier() || (entry.subquery().is_some() && !entry.security_quals().is_empty()) {
        return not_shippable("a view with security_barrier");
    }
    if entry.tablesample().is_some() && time_travel::point(entry).is_none() {
        return not_shippable("TABLESAMPLE");
    }
    Ok(())
}

fn is_foreign(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.relkind() == b'f'
}

/// If a view only selects columns from one table, returns that table and the attribute number of each column.
pub fn plain_view(query: Tree<pg_sys::Query>) -> Option<(Tree<pg_sys::RangeTblEntry>, Vec<i16>)> {
    refuse_query(query).ok()?;
    let [from] = query.join_items().exactly()?;
    let from = from.downcast::<pg_sys::RangeTblRef>()?;
    let entry = query.entry(from.rtindex());
    let is_plain = entry.rtekind() == pg_sys::RTEKind::RTE_RELATION
        && query.where_clause().is_none()
        && !query.has_aggs()
        && query.group_clause().is_empty()
        && query.grouping_sets().is_empty()
        && query.having_qual().is_none()
        && query.distinct_clause().is_empty()
        && query.sort_clause().is_empty()
        && query.limit_count().is_none()
        && query.limit_offset().is_none()
        && query.set_operations().is_none()
        && query.cte_list().is_empty();
    if !is_plain {
        return None;
    }
    let attributes = query.target_list().iter().map(|target| {
        let var = target.expr().downcast::<pg_sys::Var>()?;
        (var.varno() == from.rtindex() && var.varlevelsup() == 0 && var.varattno() > 0 && !target.resjunk())
            .then_some(var.varattno())
    });
    Some((entry, attributes.collect::<Option<Vec<i16>>>()?))
}
