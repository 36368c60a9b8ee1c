//! Deparses the tables, joins and subqueries in FROM, and the subqueries in expressions.

use coldfront_core::types::ColumnType;
use pgrx::{is_a, pg_sys};

use super::{
    compare,
    constants::Known,
    expression::{Decimals, Expr, NUMERIC_TEXT, Shippable, has_wrong_bounds, not_shippable},
    joins, number,
    query::refuse_query,
    statement::{ColumnScale, Source, Statement},
    template::{Piece, Template},
    time_travel,
};
use crate::{
    pg::{catalog, node},
    tier::{self, Tiered},
};

impl Statement {
    /// Deparses one FROM item.
    ///
    /// # Safety
    /// `item` is a node of the join tree of the query at level `at`.
    pub unsafe fn join_item(&mut self, item: *mut pg_sys::Node, at: usize) -> Shippable<Template> {
        // SAFETY: a FROM item is a RangeTblRef or a JoinExpr, and the tag is checked before the cast.
        unsafe {
            if is_a(item, pg_sys::NodeTag::T_RangeTblRef) {
                return self.source((*item.cast::<pg_sys::RangeTblRef>()).rtindex, at);
            }
            let join = item.cast::<pg_sys::JoinExpr>();
            let left = self.join_item((*join).larg, at)?;
            let right = self.join_item((*join).rarg, at)?;
            let word = match (*join).jointype {
                pg_sys::JoinType::JOIN_INNER => "JOIN",
                pg_sys::JoinType::JOIN_LEFT => "LEFT JOIN",
                pg_sys::JoinType::JOIN_RIGHT => "RIGHT JOIN",
                pg_sys::JoinType::JOIN_FULL => "FULL JOIN",
                _ => return not_shippable("an unsupported join type"),
            };
            self.has_outer_join |= (*join).jointype != pg_sys::JoinType::JOIN_INNER;
            if !(*join).quals.is_null() && joins::has_unsupported_sublink(join) {
                return not_shippable("a subquery in the condition of an outer join");
            }
            let condition = match (*join).quals.is_null() {
                true => Template::text("TRUE"),
                false => self.condition(joins::condition(join), at)?,
            };
            Ok(Template::format(&format!("({{}} {word} {{}} ON {{}})"), &[&left, &right, &condition]))
        }
    }

    unsafe fn source(&mut self, index: i32, at: usize) -> Shippable<Template> {
        // SAFETY: `index` comes from the query's join tree, so it is a valid one-based range table index.
        unsafe {
            let entry = pg_sys::list_nth((*self.levels[at].query).rtable, index - 1).cast::<pg_sys::RangeTblEntry>();
            check_entry(entry)?;
            let own_alias = self.alias('r');
            let alias = own_alias.clone();
            let (sql, source) = match (*entry).rtekind {
                // Decoupled tables are read through their views, so a bare foreign table is the cold tier of a tiered
                // table.
                pg_sys::RTEKind::RTE_RELATION if (*entry).relkind as u8 == b'f' => {
                    if !self.options.may_read_tiers {
                        return not_shippable("a tiered relation");
                    }
                    self.reads_tier = true;
                    let columns = (*(*(*entry).eref).colnames).length as i16;
                    self.table(entry, alias, (1..=columns).collect())?
                }
                pg_sys::RTEKind::RTE_RELATION => self.heap(index, alias, at)?,
                pg_sys::RTEKind::RTE_SUBQUERY => self.subquery_entry(entry, index, alias, at)?,
                pg_sys::RTEKind::RTE_FUNCTION if pg_sys::contain_vars_of_level((*entry).functions.cast(), 0) => {
                    self.lateral_function(entry, index, &alias, at)?
                }
                pg_sys::RTEKind::RTE_CTE => {
                    let above = self.above(at, (*entry).ctelevelsup)?;
                    let name = catalog::text((*entry).ctename);
                    let Some((_, known_as, columns)) = self.levels[above].with.iter().find(|(with, ..)| *with == name)
                    else {
                        return not_shippable("a query that refers to itself");
                    };
                    (
                        Template::text(&format!("{known_as} AS {alias}")),
                        Source::Query { alias, columns: columns.clone() },
                    )
                }
                pg_sys::RTEKind::RTE_VALUES | pg_sys::RTEKind::RTE_FUNCTION => {
                    let (sql, columns) = self.local_entry(entry, index, at)?;
                    (Template::format(&format!("({{}}) AS {alias}"), &[&sql]), Source::Query { alias, columns })
                }
                _ => return not_shippable("an unsupported kind of FROM item"),
            };
            self.levels[at].sources[index as usize - 1] = Some(source);
            if (*entry).lateral { Ok(sql) } else { self.with_functions(sql, index, &own_alias, at) }
        }
    }

    /// Deparses a view or a subquery in FROM.
    unsafe fn subquery_entry(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        index: i32,
        alias: String,
        at: usize,
    ) -> Shippable<(Template, Source)> {
        // SAFETY: `entry` is a valid entry of kind RTE_SUBQUERY in the query at level `at`.
        unsafe {
            let tiered = ((*entry).relkind as u8 == b'v').then(|| Tiered::of((*entry).relid)).flatten();
            if let Some(tiered) = &tiered {
                if !self.options.may_read_tiers {
                    return not_shippable("a tiered relation");
                }
                if !tier::is_split((*entry).subquery) {
                    return self.tiers(entry, index, tiered.clone(), alias, at);
                }
                if tier::may_read_sequentially(self.levels[at].query) {
                    return not_shippable("a LIMIT that one tier alone may satisfy");
                }
            } else if let Some((table, attributes)) = plain_view((*entry).subquery).filter(|(of, _)| is_foreign(*of)) {
                check_entry(table)?;
                return self.table(table, alias, attributes);
            }
            self.limit_outputs((*entry).subquery, &self.used_columns(self.levels[at].query, index));
            let (reads_tier, before) = (self.reads_tier, self.progress());
            let (sql, columns) = self.sub_query((*entry).subquery, Some(at), true).or_else(|why| {
                self.return_to(before);
                self.limited_entry(entry, index, at).ok_or(why)
            })?;
            self.reads_tier &= reads_tier || tiered.is_none();
            let lateral = if (*entry).lateral { "LATERAL " } else { "" };
            Ok((Template::format(&format!("{lateral}({{}}) AS {alias}"), &[&sql]), Source::Query { alias, columns }))
        }
    }

    unsafe fn table(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        alias: String,
        attributes: Vec<i16>,
    ) -> Shippable<(Template, Source)> {
        // SAFETY: `entry` is a valid range table entry.
        let (relation, point) = unsafe { ((*entry).relid, time_travel::point(entry).map(|point| Known::check(point))) };
        if catalog::relation_kind(relation) != b'f' || !catalog::is_cold_schema(relation) {
            return not_shippable(format!("{}, which is not in Iceberg", catalog::qualified_name(relation)));
        }
        let cold = crate::catalog::table_uuid::registered_table(relation);
        let sql = Template(match point {
            None => vec![Piece::Source { table: cold.table.to_string(), alias: alias.clone() }],
            Some(None) => return not_shippable("a time or snapshot that depends on a column or a subquery"),
            Some(Some(point)) => {
                // SAFETY: a `Known` holds a valid expression.
                let past = unsafe { time_travel::piece(&cold, point.node(), self.run_time_value(point)?) };
                vec![past, Piece::Text(format!(" AS {alias}"))]
            }
        });
        if !self.tables.contains(&cold.table) {
            self.tables.push(cold.table);
            self.relations.push(cold.relation);
            self.foreign_tables.push(relation.to_u32());
        }
        Ok((sql, Source::Table { alias, relation, attributes }))
    }

    /// Deparses EXISTS, IN, NOT IN and scalar subqueries.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn sublink(&mut self, link: *mut pg_sys::SubLink, at: usize) -> Shippable<Expr> {
        // SAFETY: `link` is a valid SubLink. Each cast follows a check of the node tag.
        unsafe {
            let Some(query) = node::cast::<pg_sys::Query>((*link).subselect) else {
                return not_shippable("an unsupported subquery");
            };
            if self.scanned.is_some() {
                return not_shippable("a subquery");
            }
            self.sub_selects += 1;
            if (*link).subLinkType == pg_sys::SubLinkType::EXISTS_SUBLINK {
                self.limit_outputs(query, &[]);
            }
            let (sql, columns) = self.sub_query(query, Some(at), false)?;
            match (*link).subLinkType {
                pg_sys::SubLinkType::EXISTS_SUBLINK => Ok(Expr::boolean(Template::format("EXISTS ({})", &[&sql]))),
                pg_sys::SubLinkType::EXPR_SUBLINK => {
                    let is_same = columns[0].display_scale == ColumnScale::Fixed;
                    let decimals = if is_same { Decimals::Fixed } else { Decimals::Unknown };
                    Ok(Expr { decimals, ..Expr::computed(Template::format("({})", &[&sql]), columns[0].ty) })
                }
                pg_sys::SubLinkType::ANY_SUBLINK => {
                    let [column] = &columns[..] else { return not_shippable("a multi-column IN subquery") };
                    let Some(test) = node::cast::<pg_sys::OpExpr>((*link).testexpr) else {
                        return not_shippable("an unsupported comparison with a subquery");
                    };
                    let function = pg_sys::get_opcode((*test).opno);
                    let arguments = node::members::<pg_sys::Node>((*test).args);
                    let is_equality =
                        crate::deparse::operators::operator(function).is_some_and(|found| found.symbol == "=");
                    let mut right = arguments[1];
                    while let Some(relabel) = node::cast::<pg_sys::RelabelType>(right) {
                        right = (*relabel).arg.cast();
                    }
                    if !is_equality || column.ty == NUMERIC_TEXT || !is_a(right, pg_sys::NodeTag::T_Param) {
                        return not_shippable("an unsupported comparison with a subquery");
                    }
                    let left = self.expression(arguments[0], at)?;
                    let right = Expr::column(Template::text("x.c1"), column.ty, Decimals::Fixed);
                    if !number::have_common_type(&left, &right) {
                        return not_shippable("IN of numbers with more than 38 digits");
                    }
                    // IN is shippable only if the equivalent comparison is. The SQL of that comparison is not needed.
                    compare::comparison(function, (*test).inputcollid, left.clone(), right.clone())?;
                    let is_padded = function == pg_sys::F_BPCHAREQ.into();
                    let left = if is_padded { left.without_padding() } else { left };
                    let (left, right) = match column.ty {
                        ty if is_padded && ty != ColumnType::Bpchar => (left, right.without_padding()),
                        ty if has_wrong_bounds(ty) => (left.masked(), right.masked()),
                        _ => return Ok(Expr::boolean(Template::format("({} IN ({}))", &[&left.sql, &sql]))),
                    };
                    let pattern = "({} IN (SELECT {} FROM ({}) AS x))";
                    Ok(Expr::boolean(Template::format(pattern, &[&left.sql, &right.sql, &sql])))
                }
                _ => not_shippable("an ALL, ARRAY or row-valued subquery"),
            }
        }
    }
}

/// Rejects the range table entries that are never shippable.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn check_entry(entry: *mut pg_sys::RangeTblEntry) -> Shippable<()> {
    // SAFETY: `entry` is a valid range table entry.
    unsafe {
        if (*entry).security_barrier || !(*entry).securityQuals.is_null() {
            return not_shippable("a view with security_barrier, or row security");
        }
        if !(*entry).tablesample.is_null() && time_travel::point(entry).is_none() {
            return not_shippable("TABLESAMPLE");
        }
        Ok(())
    }
}

unsafe fn is_foreign(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: `entry` is a valid range table entry.
    unsafe { (*entry).relkind as u8 == b'f' }
}

/// If a view only selects columns from one table, returns that table and the attribute number of each column.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn plain_view(query: *mut pg_sys::Query) -> Option<(*mut pg_sys::RangeTblEntry, Vec<i16>)> {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        refuse_query(query).ok()?;
        let [from] = node::members::<pg_sys::Node>((*(*query).jointree).fromlist)[..] else { return None };
        let from: *mut pg_sys::RangeTblRef = node::cast::<pg_sys::RangeTblRef>(from)?;
        let entry = pg_sys::list_nth((*query).rtable, (*from).rtindex - 1).cast::<pg_sys::RangeTblEntry>();
        let is_plain = (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION
            && (*(*query).jointree).quals.is_null()
            && !(*query).hasAggs
            && (*query).groupClause.is_null()
            && (*query).groupingSets.is_null()
            && (*query).havingQual.is_null()
            && (*query).distinctClause.is_null()
            && (*query).sortClause.is_null()
            && (*query).limitCount.is_null()
            && (*query).limitOffset.is_null()
            && (*query).setOperations.is_null()
            && (*query).cteList.is_null();
        if !is_plain {
            return None;
        }
        let attributes = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().map(|target| {
            let var: *mut pg_sys::Var = node::cast::<pg_sys::Var>((*target).expr)?;
            ((*var).varno == (*from).rtindex && (*var).varlevelsup == 0 && (*var).varattno > 0 && !(*target).resjunk)
                .then_some((*var).varattno)
        });
        Some((entry, attributes.collect::<Option<Vec<i16>>>()?))
    }
}
