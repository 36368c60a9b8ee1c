//! Deparses the clauses of a query, complete subqueries and set operations.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    constants::Known,
    correlation,
    expression::{Decimals, Expr, Shippable, TOO_LONG, has_wrong_bounds, not_shippable},
    functions, inspect, literal, number,
    sources::check_entry,
    statement::{Column, ColumnScale, Source, Statement},
    template::{Piece, Template},
};
use crate::pg::{
    tree::{List, Tree},
    types,
};

/// The engine applies the keys of a join, and the bound of a top-N sort, to the scans below LIMIT and below grouping
/// sets, which changes their result. It does not look below a window function.
const FENCE: &str = "SELECT * FROM ({}) AS f QUALIFY row_number() OVER () > 0";

impl<'a> Statement<'a> {
    /// Deparses FROM, WHERE, GROUP BY and HAVING. The query's WITH clause must have been deparsed already.
    pub fn body(&mut self, at: usize) -> Shippable<Template> {
        let query = self.levels[at].query;
        let mut sql = self.relations(at)?;
        if let Some(condition) = query.where_clause() {
            sql.push(" WHERE ");
            sql.append(self.condition(condition, at)?);
        }
        sql.append(self.group_by(at)?);
        if let Some(condition) = query.having_qual() {
            sql.push(" HAVING ");
            sql.append(self.condition(condition, at)?);
        }
        if query.has_distinct_on() {
            sql.append(self.distinct_on(at)?);
        }
        Ok(sql)
    }

    /// Deparses the FROM clause.
    pub fn relations(&mut self, at: usize) -> Shippable<Template> {
        let mut sql = Template::default();
        for (i, item) in self.levels[at].query.join_items().iter().enumerate() {
            sql.push(if i == 0 { " FROM " } else { ", " });
            sql.append(self.join_item(item, at)?);
        }
        Ok(sql)
    }

    /// Deparses one ORDER BY item. `key` is its expression or a reference to it.
    pub fn order(&mut self, clause: Tree<'a, pg_sys::SortGroupClause>, at: usize, key: Expr) -> Shippable<Template> {
        let query = self.levels[at].query;
        let expression = clause.target_in(query.target_list()).expr();
        let key = self.leading_key(clause, expression, &key, at).unwrap_or(key);
        // DISTINCT reads all its input before the sort begins.
        self.sort_term(clause, expression, key, self.has_outer_join && query.distinct_clause().is_empty())
    }

    /// Deparses a sort key with its direction. `is_above_outer_join` says that a top-N sort could reach below one.
    pub fn sort_term(
        &mut self,
        clause: Tree<'a, pg_sys::SortGroupClause>,
        expression: Tree<'a>,
        key: Expr,
        is_above_outer_join: bool,
    ) -> Shippable<Template> {
        let key = match self.enum_labels(key.ty)? {
            Some(labels) => Expr::computed(super::enumeration::rank(&labels, &key.sql), ColumnType::Int4),
            None => self.string_key(&key, expression.collation()).unwrap_or(key),
        };
        if !functions::is_orderable(key.ty, expression.collation()) {
            return not_shippable("ORDER BY on an unsupported type, or with a collation that is not bytewise");
        }
        let direction = direction(clause, expression)?;
        let nulls = if clause.nulls_first() { "FIRST" } else { "LAST" };
        if let Decimals::Packed { .. } = key.decimals {
            return Ok(Template::format(&format!("{{}} {direction} NULLS {nulls}"), &[&number::order_key(&key)?]));
        }
        // A top-N sort by a bare column filters the scan of that column, even below an outer join. The join would
        // then return NULLs in place of the filtered rows, and they would sort first.
        // The engine also prunes by a floating-point key, and restores a column from its sort key without the sign
        // of a zero.
        if (clause.nulls_first() && is_above_outer_join) || has_wrong_bounds(key.ty) {
            return Ok(Template::format(&format!("coalesce({{}}, NULL) {direction} NULLS {nulls}"), &[&key.sql]));
        }
        Ok(Template::format(&format!("{{}} {direction} NULLS {nulls}"), &[&key.sql]))
    }

    /// Returns ` LIMIT n OFFSET m` if `with_offset` is set. Otherwise returns ` LIMIT n`, where `n` includes the rows
    /// that OFFSET skips.
    pub fn limit(&mut self, query: Tree<'a, pg_sys::Query>, with_offset: bool) -> Shippable<Template> {
        if query.limit_option() == pg_sys::LimitOption::LIMIT_OPTION_WITH_TIES {
            return not_shippable("WITH TIES");
        }
        let (count, offset) = (inspect::row_count(query.limit_count())?, inspect::row_count(query.limit_offset())?);
        let (included, skipped) = if with_offset { (None, offset) } else { (offset, None) };
        let mut sql = match (count, self.constant_count(count)?, self.constant_count(included)?) {
            (None, ..) => Template::default(),
            (_, Some(count), Some(offset)) => match literal::limit(count, offset) {
                Ok(clause) => Template::text(&clause),
                Err(_) => return not_shippable("a negative LIMIT or OFFSET"),
            },
            (Some(count), ..) => {
                let count = self.run_time_value(count)?;
                let offset = included.map(|offset| self.run_time_value(offset)).transpose()?;
                Template::from(Piece::Limit { count, offset })
            }
        };
        match self.constant_count(skipped)? {
            Some(None) => {}
            Some(Some(rows @ 0..literal::LIMIT_MAX)) => sql.push(&format!(" OFFSET {rows}")),
            Some(Some(_)) => return not_shippable("an OFFSET that is out of range"),
            None => return not_shippable("a non-constant OFFSET in a subquery"),
        }
        Ok(sql)
    }

    /// The value of a LIMIT or OFFSET if it is constant. An absent one is NULL.
    pub fn constant_count(&self, count: Option<Known<'a>>) -> Shippable<Option<Option<i64>>> {
        let Some(count) = count else { return Ok(Some(None)) };
        let constant = self.fold(count)?.node().downcast::<pg_sys::Const>();
        Ok(constant.map(|constant| constant.datum().map(|count| count.value() as i64)))
    }

    /// Deparses the WITH clause as `WITH q1 AS (…), q2 AS (…) `.
    pub fn with_clause(&mut self, at: usize) -> Shippable<Template> {
        let query = self.levels[at].query;
        let mut sql = Template::default();
        if query.has_recursive() {
            return not_shippable("WITH RECURSIVE");
        }
        for entry in query.cte_list() {
            let Some(inner) = entry.ctequery().downcast::<pg_sys::Query>() else {
                return not_shippable("a WITH item that is not a query");
            };
            if !self.shape.is_used(inner) {
                continue;
            }
            let known_as = entry.ctename();
            self.limit_outputs(inner, &self.used_columns_of_with(query, &known_as));
            let (text, columns) = self.sub_query(inner, Some(at), true)?;
            let name = self.alias('q');
            sql.push(if self.levels[at].with.is_empty() { "WITH " } else { ", " });
            sql.push(&name);
            // Below LIMIT the engine inlines every reference, which doubles the plan at each link of a chain.
            let is_link = entry.cterefcount() > 1 && inspect::reads_with_query(inner);
            sql.push(match entry.ctematerialized() {
                _ if is_link => " AS MATERIALIZED (",
                pg_sys::CTEMaterialize::CTEMaterializeAlways => " AS MATERIALIZED (",
                pg_sys::CTEMaterialize::CTEMaterializeNever => " AS NOT MATERIALIZED (",
                _ => " AS (",
            });
            sql.append(text);
            sql.push(")");
            self.levels[at].with.push((known_as, name, columns));
        }
        if !self.levels[at].with.is_empty() {
            sql.push(" ");
        }
        Ok(sql)
    }

    /// Deparses a complete subquery with the output columns `c1`, `c2` and so on. If `with_scales` is set, extra
    /// columns follow for the numerics whose display scale varies by row. Otherwise a packed number is the column itself.
    pub fn sub_query(
        &mut self,
        query: Tree<'a, pg_sys::Query>,
        parent: Option<usize>,
        with_scales: bool,
    ) -> Shippable<(Template, Vec<Column>)> {
        // The engine may evaluate a subquery even for rows that an enclosing CASE excludes.
        let case_depth = std::mem::take(&mut self.case_depth);
        let written = self.select(query, parent, with_scales).or_else(|why| self.local_query(query).map_err(|_| why));
        self.case_depth = case_depth;
        written
    }

    fn select(
        &mut self,
        query: Tree<'a, pg_sys::Query>,
        parent: Option<usize>,
        with_scales: bool,
    ) -> Shippable<(Template, Vec<Column>)> {
        let set = inspect::only_set_returning_target(query);
        refuse_clauses(query, set.is_some())?;
        let at = self.enter(query, parent);
        let mut sql = self.with_clause(at)?;
        let body = match query.set_operations().is_none() {
            true => self.body(at)?,
            false => self.set_operations(at)?,
        };
        let is_distinct = !query.distinct_clause().is_empty() && !query.has_distinct_on();
        sql.push(if is_distinct { "SELECT DISTINCT " } else { "SELECT " });
        let mut columns = Vec::new();
        let mut extra_columns = Template::default();
        for entry in query.target_list() {
            if entry.resjunk() {
                continue;
            }
            let value = match set == Some(entry) {
                true => self.set_returning(entry.expr(), at)?,
                false if self.unread_outputs.contains(&entry) => Expr::boolean(Template::text("NULL")),
                false => self.unconverted(entry.expr(), at)?.with_storage_type(),
            };
            let is_uniform = functions::is_uniform(&value);
            let is_comparable = is_uniform && functions::is_groupable(value.ty, entry.expr().collation());
            if is_distinct && !is_comparable {
                return not_shippable("DISTINCT on an unsupported type or collation");
            }
            sql.push(if columns.is_empty() { "" } else { ", " });
            let unfolded_parts = value.templates().map(|sql| sql.size().unfolded_parts).max().unwrap_or_default();
            sql.append(if with_scales { &value.sql } else { value.unrounded() }.clone());
            let display_scale = match &value.decimals {
                Decimals::Fixed => ColumnScale::Fixed,
                Decimals::ByRow(decimals) if with_scales => {
                    let column = columns.len() + 1;
                    extra_columns.append(Template::format(&format!(", {{}} AS c{column}s"), &[decimals]));
                    ColumnScale::ByRow
                }
                Decimals::Packed { exact, is_modest } if with_scales => {
                    let column = columns.len() + 1;
                    extra_columns.append(Template::format(&format!(", {{}} AS c{column}p"), &[exact]));
                    ColumnScale::Packed { is_modest: *is_modest }
                }
                Decimals::Packed { is_modest, .. } => ColumnScale::Packed { is_modest: *is_modest },
                _ => ColumnScale::Unknown,
            };
            columns.push(Column { ty: value.ty, display_scale, unfolded_parts });
            sql.push(&format!(" AS c{}", columns.len()));
        }
        sql.append(extra_columns);
        if columns.is_empty() {
            sql.push("TRUE AS c1");
        }
        sql.append(body);
        let (is_limited, keeps_order) = (inspect::is_limited(query), self.shape.keeps_order(query));
        if is_limited || keeps_order {
            sql.append(self.window_order(List::EMPTY, query.sort_clause(), at)?);
            sql.append(self.limit(query, true)?);
        }
        // The engine turns the LIMIT of a correlated query into a window function itself.
        if (is_limited || !query.grouping_sets().is_empty()) && !keeps_order && !correlation::is_correlated(query) {
            sql = Template::format(FENCE, &[&sql]);
        }
        Ok((sql, columns))
    }

    /// Deparses UNION, INTERSECT and EXCEPT as a FROM clause. The target list refers to the leftmost branch.
    pub fn set_operations(&mut self, at: usize) -> Shippable<Template> {
        let operations = self.levels[at].query.set_operations().expect("the query has set operations");
        let (sql, columns) = self.set_operation(operations, at)?;
        let alias = self.alias('r');
        let mut leftmost = operations;
        while let Some(operation) = leftmost.downcast::<pg_sys::SetOperationStmt>() {
            leftmost = operation.larg();
        }
        let index = leftmost.expect_kind::<pg_sys::RangeTblRef>().rtindex() as usize - 1;
        self.levels[at].sources[index] = Some(Source::Query { alias: alias.clone(), columns });
        Ok(Template::format(&format!(" FROM ({{}}) AS {alias}"), &[&sql]))
    }

    fn set_operation(&mut self, item: Tree<'a>, at: usize) -> Shippable<(Template, Vec<Column>)> {
        if let Some(leaf) = item.downcast::<pg_sys::RangeTblRef>() {
            let entry = self.levels[at].query.entry(leaf.rtindex());
            check_entry(entry)?;
            return self.sub_query(entry.expect_subquery(), Some(at), true);
        }
        let operation = item.expect_kind::<pg_sys::SetOperationStmt>();
        let (left, mut columns) = self.set_operation(operation.larg(), at)?;
        let (right, others) = self.set_operation(operation.rarg(), at)?;
        let word = match operation.op() {
            pg_sys::SetOperation::SETOP_UNION => "UNION",
            pg_sys::SetOperation::SETOP_INTERSECT => "INTERSECT",
            _ => "EXCEPT",
        };
        // INTERSECT ALL and EXCEPT ALL compare rows; only UNION ALL does not.
        let is_append = operation.all() && operation.op() == pg_sys::SetOperation::SETOP_UNION;
        let (left, right) = match is_append {
            true => (with_scale_columns(left, &columns, &others), with_scale_columns(right, &others, &columns)),
            false => (left, right),
        };
        let collations = operation.col_collations();
        let types = operation.col_types();
        for (i, (column, other)) in columns.iter_mut().zip(&others).enumerate() {
            let display_scale = combined_scale(column, other);
            let is_packed = |column: &Column| matches!(column.display_scale, ColumnScale::Packed { .. });
            if display_scale == ColumnScale::Unknown && (is_packed(column) || is_packed(other)) {
                return not_shippable(TOO_LONG);
            }
            // If equal numbers have different scales, duplicate elimination could keep either one.
            let is_same = is_append || display_scale == ColumnScale::Fixed;
            let ty = number::wider(column.ty, other.ty).filter(|_| is_same);
            let Some(ty) = ty else { return not_shippable(format!("{word} of columns with different types")) };
            *column = Column { ty, display_scale, unfolded_parts: column.unfolded_parts.max(other.unfolded_parts) };
            if !is_of_type(column, types.at(i)) {
                return not_shippable(format!("{word} of columns with different types"));
            }
            if !is_append && !functions::is_groupable(column.ty, collations.at(i)) {
                return not_shippable(format!("{word} on an unsupported type or collation"));
            }
        }
        let all = if operation.all() { " ALL" } else { "" };
        Ok((Template::format(&format!("({{}}) {word}{all} ({{}})"), &[&left, &right]), columns))
    }
}

/// Returns ASC or DESC.
pub fn direction(clause: Tree<pg_sys::SortGroupClause>, expression: Tree) -> Shippable<&'static str> {
    let (less, greater) = types::sort_operators(expression.type_oid());
    match clause.sortop() {
        operator if operator == less => Ok("ASC"),
        operator if operator == greater => Ok("DESC"),
        _ => not_shippable("ORDER BY with a non-default sort operator"),
    }
}

/// Returns the display scale of a column that combines two branches of a set operation.
fn combined_scale(one: &Column, other: &Column) -> ColumnScale {
    match (one.display_scale, other.display_scale) {
        (ColumnScale::Unknown, _) | (_, ColumnScale::Unknown) => ColumnScale::Unknown,
        (ColumnScale::Packed { is_modest: one }, ColumnScale::Packed { is_modest: other }) => {
            ColumnScale::Packed { is_modest: one && other }
        }
        (packed @ ColumnScale::Packed { .. }, _) | (_, packed @ ColumnScale::Packed { .. }) => packed,
        (ColumnScale::Fixed, ColumnScale::Fixed) if number::scale(one.ty) == number::scale(other.ty) => {
            ColumnScale::Fixed
        }
        _ => ColumnScale::ByRow,
    }
}

/// Gives a UNION ALL branch exactly the extra columns of scales and packed numbers that the union needs.
fn with_scale_columns(branch: Template, columns: &[Column], others: &[Column]) -> Template {
    let mut extra = Template::default();
    for (number, (column, other)) in (1..).zip(columns.iter().zip(others)) {
        match (combined_scale(column, other), column.display_scale) {
            (ColumnScale::ByRow, ColumnScale::Fixed) => {
                extra.push(&format!(", {} AS c{number}s", number::scale(column.ty)));
            }
            (ColumnScale::ByRow, _) => extra.push(&format!(", c{number}s")),
            (ColumnScale::Packed { .. }, ColumnScale::Fixed) => {
                let packed = number::packed(&Template::text(&format!("c{number}")));
                extra.append(Template::format(&format!(", {{}} AS c{number}p"), &[&packed]));
            }
            (ColumnScale::Packed { .. }, ColumnScale::ByRow) => {
                extra.push(&format!(", coldfront_with_scale(c{number}, c{number}s) AS c{number}p"));
            }
            (ColumnScale::Packed { .. }, _) => extra.push(&format!(", c{number}p")),
            _ => {}
        }
    }
    let has_more =
        columns.iter().any(|column| !matches!(column.display_scale, ColumnScale::Fixed | ColumnScale::Unknown));
    if !has_more && extra.pieces().is_empty() {
        return branch;
    }
    let names: Vec<String> = (1..=columns.len()).map(|number| format!("c{number}")).collect();
    Template::format(&format!("SELECT {}{{}} FROM ({{}}) AS u", names.join(", ")), &[&extra, &branch])
}

fn is_of_type(column: &Column, type_oid: pg_sys::Oid) -> bool {
    match column.ty {
        ColumnType::Numeric { .. } => type_oid == pg_sys::NUMERICOID,
        ColumnType::AsText { type_oid: own } => own == type_oid.to_u32(),
        ty => ColumnType::from_postgres(type_oid.to_u32(), -1).is_ok_and(|wanted| wanted == ty),
    }
}

/// Rejects the kinds of query that are never shippable, whatever expressions they contain.
pub fn refuse_query(query: Tree<pg_sys::Query>) -> Shippable<()> {
    refuse_clauses(query, false)
}

/// Like [`refuse_query`]. If `allows_sets` is true, the caller deals with set-returning functions in the select list.
fn refuse_clauses(query: Tree<pg_sys::Query>, allows_sets: bool) -> Shippable<()> {
    if query.command_type() != pg_sys::CmdType::CMD_SELECT {
        return not_shippable("a data-modifying statement in WITH");
    }
    if !query.row_marks().is_empty() {
        return not_shippable("row locks");
    }
    if query.has_target_srfs() && !allows_sets {
        return not_shippable("a set-returning function in the select list");
    }
    if !query.constraint_deps().is_empty() {
        return not_shippable("GROUP BY that relies on functional dependence on a primary key");
    }
    Ok(())
}
