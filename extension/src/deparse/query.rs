//! A query inside of the statement: FROM, WHERE, GROUP BY, and all of it for sub-queries.

use coldfront_core::types::ColumnType;
use pgrx::{is_a, pg_sys};

use super::{
    constants::Known,
    correlation,
    expression::{Decimals, Expr, Shippable, TOO_LONG, not_shippable},
    functions, inspect, literal, number,
    sources::refuse_entry,
    statement::{Column, Shown, Source, Statement},
    template::{Piece, Template},
};
use crate::pg::node;

/// The engine applies the keys of a join, and the bound of a top-N sort, to the scans below LIMIT and below grouping sets, which
/// changes their result. It does not look below a window function.
const FENCE: &str = "SELECT * FROM ({}) AS f QUALIFY row_number() OVER () > 0";

impl Statement {
    /// FROM, WHERE, GROUP BY and HAVING of the query at `at`, whose WITH clause was read.
    ///
    /// # Safety
    /// The query is the planner's.
    pub unsafe fn body(&mut self, at: usize) -> Shippable<Template> {
        // SAFETY: valid nodes of the query.
        unsafe {
            let query = self.levels[at].query;
            let mut sql = Template::default();
            for (i, item) in node::members::<pg_sys::Node>((*(*query).jointree).fromlist).into_iter().enumerate() {
                sql.push(if i == 0 { " FROM " } else { ", " });
                let item = self.source_of(item, at)?;
                sql.append(item);
            }
            if !(*(*query).jointree).quals.is_null() {
                sql.push(" WHERE ");
                sql.append(self.condition((*(*query).jointree).quals, at)?);
            }
            sql.append(self.group_by(at)?);
            if !(*query).havingQual.is_null() {
                sql.push(" HAVING ");
                sql.append(self.condition((*query).havingQual, at)?);
            }
            if (*query).hasDistinctOn {
                sql.append(self.distinct_on(at)?);
            }
            Ok(sql)
        }
    }

    /// A term of ORDER BY.
    ///
    /// # Safety
    /// A clause of the query at `at`; `key` is its expression, or stands for it.
    pub unsafe fn order(&self, clause: *mut pg_sys::SortGroupClause, at: usize, key: Expr) -> Shippable<Template> {
        // SAFETY: the caller's promise.
        unsafe {
            let entry = pg_sys::get_sortgroupclause_tle(clause, (*self.levels[at].query).targetList);
            let expression: *mut pg_sys::Node = (*entry).expr.cast();
            if !functions::is_orderable(key.ty, pg_sys::exprCollation(expression)) {
                return not_shippable("the order of texts, which is the database's and not that of bytes");
            }
            let flags = (pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR) as i32;
            let operators = pg_sys::lookup_type_cache(pg_sys::exprType(expression), flags);
            let direction = match (*clause).sortop {
                operator if operator == (*operators).lt_opr => "ASC",
                operator if operator == (*operators).gt_opr => "DESC",
                _ => return not_shippable("ORDER BY with an operator of its own"),
            };
            let nulls = if (*clause).nulls_first { "FIRST" } else { "LAST" };
            if let Decimals::Written { .. } = key.decimals {
                return Ok(Template::format(&format!("{{}} {direction} NULLS {nulls}"), &[&number::order_key(&key)?]));
            }
            // A top-N sort by a bare column filters the scan of that column, even below an outer join. The join would then return
            // NULLs in place of the filtered rows, and they would sort first. DISTINCT reads all its input before the sort begins.
            if (*clause).nulls_first && self.has_outer_join && (*self.levels[at].query).distinctClause.is_null() {
                return Ok(Template::format(&format!("coalesce({{}}, NULL) {direction} NULLS FIRST"), &[&key.sql]));
            }
            Ok(Template::format(&format!("{{}} {direction} NULLS {nulls}"), &[&key.pruning_rightly().sql]))
        }
    }

    /// ` LIMIT n`, where `n` includes the rows that OFFSET passes over, or ` LIMIT n OFFSET m`.
    ///
    /// # Safety
    /// A query of the statement.
    pub unsafe fn limit(&mut self, query: *mut pg_sys::Query, with_offset: bool) -> Shippable<Template> {
        // SAFETY: the query is valid, and each of the two expressions is null or has type bigint.
        let (count, offset) = unsafe {
            if (*query).limitOption == pg_sys::LimitOption::LIMIT_OPTION_WITH_TIES {
                return not_shippable("WITH TIES");
            }
            (inspect::row_count((*query).limitCount)?, inspect::row_count((*query).limitOffset)?)
        };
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
                Template(vec![Piece::Limit { count, offset }])
            }
        };
        match self.constant_count(skipped)? {
            Some(None) => {}
            Some(Some(rows @ 0..literal::LIMIT_MAX)) => sql.push(&format!(" OFFSET {rows}")),
            Some(Some(_)) => return not_shippable("an OFFSET that is out of range"),
            None => return not_shippable("OFFSET in a sub-query, known when the statement runs"),
        }
        Ok(sql)
    }

    /// The value of a LIMIT or OFFSET if it is constant. An absent one is NULL.
    fn constant_count(&self, count: Option<Known>) -> Shippable<Option<Option<i64>>> {
        let Some(count) = count else { return Ok(Some(None)) };
        // SAFETY: the cast follows a check of the tag, and a bigint is passed by value.
        Ok(unsafe {
            node::cast::<pg_sys::Const, _>(self.fold(count)?.node(), pg_sys::NodeTag::T_Const)
                .map(|constant| (!(*constant).constisnull).then(|| (*constant).constvalue.value() as i64))
        })
    }

    /// The WITH clause of a query: `WITH q1 AS (…), q2 AS (…) `.
    ///
    /// # Safety
    /// The query at `at` is the planner's.
    pub unsafe fn with_clause(&mut self, at: usize) -> Shippable<Template> {
        // SAFETY: valid nodes; the tag is checked before the cast.
        unsafe {
            let query = self.levels[at].query;
            let mut sql = Template::default();
            if (*query).hasRecursive {
                return not_shippable("WITH RECURSIVE");
            }
            for entry in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
                let Some(inner) = node::cast::<pg_sys::Query, _>((*entry).ctequery, pg_sys::NodeTag::T_Query) else {
                    return not_shippable("WITH of something that is no query");
                };
                if !self.shape.is_used(inner) {
                    continue;
                }
                let (text, columns) = self.sub_query(inner, Some(at), true)?;
                let name = self.alias('q');
                sql.push(if self.levels[at].with.is_empty() { "WITH " } else { ", " });
                sql.push(&name);
                sql.push(match (*entry).ctematerialized {
                    pg_sys::CTEMaterialize::CTEMaterializeAlways => " AS MATERIALIZED (",
                    pg_sys::CTEMaterialize::CTEMaterializeNever => " AS NOT MATERIALIZED (",
                    _ => " AS (",
                });
                sql.append(text);
                sql.push(")");
                let known_as = crate::pg::catalog::text((*entry).ctename);
                self.levels[at].with.push((known_as, name, columns));
            }
            if !self.levels[at].with.is_empty() {
                sql.push(" ");
            }
            Ok(sql)
        }
    }

    /// A whole query, whose columns are called `c1`, `c2`, …. Behind them stand the decimals of those that have other ones in
    /// each row, if `with_decimals`.
    ///
    /// # Safety
    /// A query of the planner.
    pub unsafe fn sub_query(
        &mut self,
        query: *mut pg_sys::Query,
        parent: Option<usize>,
        with_decimals: bool,
    ) -> Shippable<(Template, Vec<Column>)> {
        // The engine may compute a sub-query for rows that a CASE around it leaves out.
        let results = std::mem::take(&mut self.results);
        // SAFETY: the caller's promise.
        let written = unsafe {
            self.select(query, parent, with_decimals).or_else(|why| self.given_query(query).map_err(|_| why))
        };
        self.results = results;
        written
    }

    unsafe fn select(
        &mut self,
        query: *mut pg_sys::Query,
        parent: Option<usize>,
        with_decimals: bool,
    ) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: valid nodes of the query.
        unsafe {
            refuse_query(query)?;
            let at = self.enter(query, parent);
            let mut sql = self.with_clause(at)?;
            let body = match (*query).setOperations.is_null() {
                true => self.body(at)?,
                false => self.set_operations(at)?,
            };
            let is_distinct = !(*query).distinctClause.is_null() && !(*query).hasDistinctOn;
            sql.push(if is_distinct { "SELECT DISTINCT " } else { "SELECT " });
            let mut columns = Vec::new();
            let mut beside = Template::default();
            for entry in node::members::<pg_sys::TargetEntry>((*query).targetList) {
                if (*entry).resjunk {
                    continue;
                }
                let value = self.as_it_is((*entry).expr.cast(), at)?.firm();
                let is_uniform = functions::is_uniform(&value);
                let is_comparable =
                    is_uniform && functions::is_groupable(value.ty, pg_sys::exprCollation((*entry).expr.cast()));
                if is_distinct && !is_comparable {
                    return not_shippable("DISTINCT of this type");
                }
                sql.push(if columns.is_empty() { "" } else { ", " });
                sql.append(value.sql);
                let shows = match &value.decimals {
                    Decimals::Fixed => Shown::Same,
                    Decimals::ByRow(decimals) if with_decimals => {
                        let column = columns.len() + 1;
                        beside.append(Template::format(&format!(", {{}} AS c{column}s"), &[decimals]));
                        Shown::Beside
                    }
                    Decimals::Written { text, is_close } if with_decimals => {
                        let column = columns.len() + 1;
                        beside.append(Template::format(&format!(", {{}} AS c{column}t"), &[text]));
                        Shown::Written { is_close: *is_close }
                    }
                    Decimals::Written { is_close: false, .. } => return not_shippable(TOO_LONG),
                    _ => Shown::Unknown,
                };
                columns.push(Column { ty: value.ty, shows });
                sql.push(&format!(" AS c{}", columns.len()));
            }
            sql.append(beside);
            if columns.is_empty() {
                sql.push("TRUE AS c1");
            }
            sql.append(body);
            let (is_limited, keeps_order) = (inspect::is_limited(query), self.shape.keeps_order(query));
            if is_limited || keeps_order {
                sql.append(self.window_order(std::ptr::null_mut(), (*query).sortClause, at)?);
                sql.append(self.limit(query, true)?);
            }
            // The engine turns the LIMIT of a correlated query into a window function itself.
            if (is_limited || !(*query).groupingSets.is_null()) && !keeps_order && !correlation::is_correlated(query) {
                sql = Template::format(FENCE, &[&sql]);
            }
            Ok((sql, columns))
        }
    }

    /// The result of UNION and its kin as FROM clause.
    ///
    /// # Safety
    /// The query at `at` has set operations.
    pub unsafe fn set_operations(&mut self, at: usize) -> Shippable<Template> {
        // SAFETY: the target list refers to the leftmost query.
        unsafe {
            let query = self.levels[at].query;
            let (sql, columns) = self.set_operation((*query).setOperations, at)?;
            let alias = self.alias('r');
            let mut leftmost = (*query).setOperations;
            while let Some(operation) =
                node::cast::<pg_sys::SetOperationStmt, _>(leftmost, pg_sys::NodeTag::T_SetOperationStmt)
            {
                leftmost = (*operation).larg;
            }
            let index = (*leftmost.cast::<pg_sys::RangeTblRef>()).rtindex as usize - 1;
            self.levels[at].sources[index] = Some(Source::Query { alias: alias.clone(), columns });
            Ok(Template::format(&format!(" FROM ({{}}) AS {alias}"), &[&sql]))
        }
    }

    unsafe fn set_operation(&mut self, item: *mut pg_sys::Node, at: usize) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: a tree of operations with queries as leaves.
        unsafe {
            if is_a(item, pg_sys::NodeTag::T_RangeTblRef) {
                let index = (*item.cast::<pg_sys::RangeTblRef>()).rtindex - 1;
                let entry = pg_sys::list_nth((*self.levels[at].query).rtable, index).cast::<pg_sys::RangeTblEntry>();
                refuse_entry(entry)?;
                return self.sub_query((*entry).subquery, Some(at), true);
            }
            let operation = item.cast::<pg_sys::SetOperationStmt>();
            let (left, mut columns) = self.set_operation((*operation).larg, at)?;
            let (right, others) = self.set_operation((*operation).rarg, at)?;
            let word = match (*operation).op {
                pg_sys::SetOperation::SETOP_UNION => "UNION",
                pg_sys::SetOperation::SETOP_INTERSECT => "INTERSECT",
                _ => "EXCEPT",
            };
            // INTERSECT ALL and EXCEPT ALL compare rows; only UNION ALL does not.
            let is_append = (*operation).all && (*operation).op == pg_sys::SetOperation::SETOP_UNION;
            let (left, right) = match is_append {
                true => (beside_each(left, &columns, &others), beside_each(right, &others, &columns)),
                false => (left, right),
            };
            let collations = node::oids((*operation).colCollations);
            let types = node::oids((*operation).colTypes);
            for (i, (column, other)) in columns.iter_mut().zip(&others).enumerate() {
                let shows = shown(column, other);
                let is_long = |column: &Column| matches!(column.shows, Shown::Written { is_close: false });
                if shows == Shown::Unknown && (is_long(column) || is_long(other)) {
                    return not_shippable(TOO_LONG);
                }
                // Of equal numbers with other decimals, either may be left.
                let is_same = is_append || shows == Shown::Same;
                let ty = number::wider(column.ty, other.ty).filter(|_| is_same);
                let Some(ty) = ty else { return not_shippable(format!("{word} of columns with different types")) };
                *column = Column { ty, shows };
                if !is_of_type(column, types[i]) {
                    return not_shippable(format!("{word} of columns with different types"));
                }
                if !is_append && !functions::is_groupable(column.ty, collations[i]) {
                    return not_shippable(format!("{word} of this type"));
                }
            }
            let all = if (*operation).all { " ALL" } else { "" };
            Ok((Template::format(&format!("({{}}) {word}{all} ({{}})"), &[&left, &right]), columns))
        }
    }
}

/// How many decimals a column shows that has the rows of two.
fn shown(one: &Column, other: &Column) -> Shown {
    match (one.shows, other.shows) {
        (Shown::Unknown, _) | (_, Shown::Unknown) => Shown::Unknown,
        (Shown::Written { is_close: one }, Shown::Written { is_close: other }) => {
            Shown::Written { is_close: one && other }
        }
        (Shown::Written { is_close }, Shown::Same) | (Shown::Same, Shown::Written { is_close }) => {
            Shown::Written { is_close }
        }
        (Shown::Written { .. }, _) | (_, Shown::Written { .. }) => Shown::Unknown,
        (Shown::Same, Shown::Same) if number::scale(one.ty) == number::scale(other.ty) => Shown::Same,
        _ => Shown::Beside,
    }
}

/// A branch of UNION ALL with what the union shows of each column beside it.
fn beside_each(branch: Template, columns: &[Column], others: &[Column]) -> Template {
    let mut names: Vec<String> = (1..=columns.len()).map(|number| format!("c{number}")).collect();
    for (number, (column, other)) in (1..).zip(columns.iter().zip(others)) {
        names.push(match (shown(column, other), column.shows) {
            (Shown::Beside, Shown::Same) => format!("{} AS c{number}s", number::scale(column.ty)),
            (Shown::Beside, _) => format!("c{number}s"),
            (Shown::Written { .. }, Shown::Same) => format!("CAST(c{number} AS VARCHAR) AS c{number}t"),
            (Shown::Written { .. }, _) => format!("c{number}t"),
            _ => continue,
        });
    }
    let has_more = columns.iter().any(|column| !matches!(column.shows, Shown::Same | Shown::Unknown));
    match has_more || names.len() > columns.len() {
        true => Template::format(&format!("SELECT {} FROM ({{}}) AS u", names.join(", ")), &[&branch]),
        false => branch,
    }
}

fn is_of_type(column: &Column, type_oid: pg_sys::Oid) -> bool {
    match column.ty {
        ColumnType::Numeric { .. } => type_oid == pg_sys::NUMERICOID,
        ty => ColumnType::from_postgres(type_oid.to_u32(), -1).is_ok_and(|wanted| wanted == ty),
    }
}

/// Queries that never go to the engine, whatever they are made of.
///
/// # Safety
/// A query of the planner.
pub unsafe fn refuse_query(query: *mut pg_sys::Query) -> Shippable<()> {
    // SAFETY: the caller's promise.
    unsafe {
        if (*query).commandType != pg_sys::CmdType::CMD_SELECT {
            return not_shippable("a change of rows in WITH");
        }
        if !(*query).rowMarks.is_null() {
            return not_shippable("row locks");
        }
        if (*query).hasTargetSRFs {
            return not_shippable("a function that returns rows");
        }
        if (*query).hasRowSecurity {
            return not_shippable("row security");
        }
        if !(*query).constraintDeps.is_null() {
            return not_shippable("GROUP BY of a primary key, which other columns depend on");
        }
        Ok(())
    }
}
