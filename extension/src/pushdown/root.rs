//! Splits the outermost pushed-down query between the engine and PostgreSQL.
//!
//! The engine performs the stages of the query in order (FROM through GROUP BY, then DISTINCT, ORDER BY and LIMIT)
//! until one is not shippable, and PostgreSQL performs the rest. Likewise, if an output expression is not shippable,
//! the engine computes its operands.

use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use crate::{
    convert,
    deparse::{
        constants::{self, Known},
        expression::{Decimals, Expr, NotShippable, Shippable, not_shippable},
        functions,
        heap::Heap,
        joins,
        nearest::{Deparsed, Nearest, Probing},
        query::refuse_query,
        semi_joins::SemiJoin,
        shape::Shape,
        statement::{Options, Statement},
        template::Template,
    },
    pg::{
        expressions,
        node::{self, Step},
        tree::Tree,
    },
    scan::output::Output,
    tier::{
        bounds::Bound,
        combine::{self, Kind},
        partial,
    },
};

/// The range table index of the placeholder for the engine's rows.
pub const ROWS: i32 = 1;

/// Returns only the rows that may come first in an order that PostgreSQL applies.
const CANDIDATES: &str = "SELECT * EXCLUDE (_cf_out) FROM ({}, {} AS _cf_out{}) AS f WHERE _cf_out IS NOT TRUE";

/// A query that has been translated for the engine.
pub struct PushedQuery<'a> {
    pub sql: Template,
    /// The engine's result columns, and the scan attribute that each one fills.
    pub outputs: Vec<Output>,
    /// The scan's columns, as PostgreSQL knows them.
    pub columns: Vec<*mut pg_sys::Var>,
    /// For each of them, the expression of the query that it holds.
    pub origins: Vec<*mut pg_sys::Node>,
    pub shape: Shape<'a>,
    pub exact_values: Vec<(usize, ColumnType)>,
    /// The target list over these columns.
    pub targets: *mut pg_sys::List,
    /// A condition over these columns that PostgreSQL applies to the result of a vector search, or null.
    pub thresholds: *mut pg_sys::Node,
    pub probing: Option<Probing>,
    pub values: Vec<*mut pg_sys::Node>,
    /// The values include subqueries that the original query did not have.
    pub has_new_sub_selects: bool,
    pub tables: Vec<TableRef>,
    pub foreign_tables: Vec<u32>,
    pub relations: Vec<String>,
    pub heaps: Vec<Heap<'a>>,
    pub semi_joins: Vec<SemiJoin<'a>>,
    /// The stages that PostgreSQL still performs.
    pub keeps_windows: bool,
    pub keeps_distinct: bool,
    pub keeps_order: bool,
    /// The number of rows that the engine will return, if the query implies it.
    pub rows: Option<f64>,
    /// The engine computes the entire result before it returns the first row, so any failure comes before that row.
    pub is_blocking: bool,
    /// One of the tables is the cold tier of a tiered table.
    pub reads_tier: bool,
    pub sends_hot_rows: bool,
    pub is_fallible: bool,
    /// The plan's dependencies on the functions whose bodies the SQL contains.
    pub inlined_functions: *mut pg_sys::List,
    /// The query may return rows even if `condition` is false, because it has hot rows or no GROUP BY.
    pub has_rows_without_lake: bool,
    /// Why PostgreSQL has to finish the aggregation, if the query only prepares it.
    pub unfinished: Option<String>,
    /// The number of tables and subqueries.
    pub sources: usize,
    /// The index of a run-time value that must be true for the query to have cold rows.
    pub condition: Option<usize>,
}

/// The target list under construction.
struct Targets<'s, 'a> {
    statement: &'s mut Statement<'a>,
    at: usize,
    /// Engine SQL of each output column.
    items: Vec<Template>,
    outputs: Vec<Output>,
    columns: Vec<*mut pg_sys::Var>,
    origins: Vec<*mut pg_sys::Node>,
    /// The expressions that already have a column, with its index.
    known: Vec<(*mut pg_sys::Node, usize)>,
    why: Option<NotShippable>,
    /// Set inside an expression that PostgreSQL may skip, where nothing that can fail may be computed in advance.
    is_conditional: bool,
}

/// Translates a query for the engine.
///
/// # Safety
/// `query` is a valid Query that the planner owns, and it outlives the result.
pub unsafe fn build<'a>(query: *mut pg_sys::Query, options: Options) -> Shippable<PushedQuery<'a>> {
    // SAFETY: the query is valid, and a translation that fails leaves it unchanged.
    unsafe {
        let search = Nearest::of(Tree::new(query)).and_then(|nearest| translate(query, options, Some(nearest)).ok());
        search.map_or_else(|| translate(query, options, None), Ok)
    }
}

unsafe fn translate(query: *mut pg_sys::Query, options: Options, nearest: Option<Nearest>) -> Shippable<PushedQuery> {
    // SAFETY: all nodes belong to the valid query, and only copies are modified.
    unsafe {
        refuse_query(Tree::new(query))?;
        let mut statement = Statement::new(Shape::check(Tree::new(query))?, options);
        let at = statement.enter(Tree::new(query), None);
        let with = statement.with_clause(at)?;
        let search = nearest.map(|nearest| statement.search(&nearest, &with, at)).transpose()?;
        let body = match &search {
            Some(search) => search.body.clone(),
            None if (*query).setOperations.is_null() => statement.body(at)?,
            None => statement.set_operations(at)?,
        };
        let mut targets = Targets {
            statement: &mut statement,
            at,
            items: Vec::new(),
            outputs: Vec::new(),
            columns: Vec::new(),
            origins: Vec::new(),
            known: Vec::new(),
            why: None,
            is_conditional: false,
        };
        let thresholds = search.as_ref().map_or(Ok(std::ptr::null_mut()), |search| targets.of_search(search))?;
        let mut list = Vec::new();
        // Whether the engine computes every output expression completely.
        let mut are_all_direct = true;
        for entry in node::members::<pg_sys::TargetEntry>((*query).targetList) {
            let clause = pg_sys::get_sortgroupref_clause_noerr((*entry).ressortgroupref, (*query).groupClause);
            if !clause.is_null() && partial::image_operand(Tree::new(clause), Tree::new(entry)).is_some() {
                continue;
            }
            let copy = node::make::<pg_sys::TargetEntry>();
            *copy = *entry;
            let (expression, is_direct) = targets.target((*entry).expr.cast())?;
            (*copy).expr = expression.cast();
            are_all_direct &= is_direct;
            list.push(copy);
        }
        let Targets { items, outputs, columns, origins, known, .. } = targets;
        let targets = node::list(list);
        let keeps_windows = node::walk(targets.cast(), &mut |found, _| match (*found).type_ {
            Tag::T_WindowFunc => Step::Found,
            _ => Step::Into,
        });
        let is_distinct = !(*query).distinctClause.is_null() && !(*query).hasDistinctOn;
        // DISTINCT applies to the selected columns only, not to the junk columns that GROUP BY adds.
        let has_more = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().any(|e| (*e).resjunk);
        let are_same_if_equal = are_groupable(query) && !outputs.iter().any(has_ambiguous_text);
        let keeps_distinct = is_distinct && !(are_all_direct && !has_more && are_same_if_equal);
        let mut keeps_order = keeps_distinct || keeps_windows;
        let mut sql = with;
        sql.push(if is_distinct && !keeps_distinct { "SELECT DISTINCT " } else { "SELECT " });
        for (i, item) in items.iter().enumerate() {
            sql.push(if i == 0 { "" } else { ", " });
            sql.append(item.clone());
        }
        if items.is_empty() {
            sql.push("TRUE");
        }
        let (select_list, from) = (sql.clone(), body.clone());
        sql.append(body);
        if let Some(search) = &search {
            sql.append(statement.order_by(query, at, None, Some(&search.key))?);
            sql.append(statement.limit(Tree::new(query), false)?);
            keeps_order = true;
        } else if !keeps_order {
            match statement.order_by(query, at, is_distinct.then_some(&known[..]), None) {
                Ok(order) => {
                    sql.append(order);
                    // PostgreSQL applies LIMIT again, and skips the rows of OFFSET.
                    sql.append(statement.limit(Tree::new(query), false)?);
                }
                Err(_) => {
                    keeps_order = true;
                    if let Some(test) = statement.is_outranked(at) {
                        sql = Template::format(CANDIDATES, &[&select_list, &test, &from]);
                    }
                }
            }
        }
        let has_sets = !(*query).groupingSets.is_null();
        let is_grouped = (*query).hasAggs || !(*query).groupClause.is_null() || has_sets;
        let rows = match constant_limit(query) {
            Some(limit) if !keeps_order || search.is_some() => Some(limit),
            _ if is_grouped && (*query).groupClause.is_null() && !has_sets => Some(1.0),
            _ => None,
        };
        let sources = statement.sources() - statement.in_tiered;
        let cutoff = statement.only_cutoff(at).map(Tree::as_ptr);
        let has_rows_without_lake = cutoff.is_some() || (is_grouped && ((*query).groupClause.is_null() || has_sets));
        let condition = if statement.reads_tier || cutoff.is_some() { one_time_condition(query, cutoff) } else { None };
        let condition =
            condition.and_then(|condition| statement.run_time_value(Known::check(Tree::new(condition))?).ok());
        Ok(PushedQuery {
            // A probe applies to every scan of its table.
            probing: search.and_then(|search| search.probing).filter(|probing| sql.uses(&probing.table) == 1),
            thresholds,
            condition,
            inlined_functions: statement.inlined_functions().as_ptr(),
            semi_joins: statement.semi_joins(),
            sql,
            outputs,
            columns,
            origins,
            shape: statement.shape,
            exact_values: statement.exact_values,
            targets,
            keeps_windows,
            keeps_distinct,
            keeps_order,
            rows,
            is_blocking: is_grouped,
            reads_tier: statement.reads_tier,
            sends_hot_rows: statement.sends_hot_rows,
            is_fallible: statement.is_fallible,
            has_rows_without_lake,
            unfinished: None,
            sources,
            has_new_sub_selects: statement.has_new_sub_selects,
            values: statement.values.into_iter().map(Tree::as_ptr).collect(),
            tables: statement.tables,
            foreign_tables: statement.foreign_tables,
            relations: statement.relations,
            heaps: statement.heaps,
        })
    }
}

/// Derives a condition without columns that must hold for a query to find rows in its cold tier. Unless `cutoff` is
/// given, it is among the query's conditions.
unsafe fn one_time_condition(
    query: *mut pg_sys::Query,
    cutoff: Option<*mut pg_sys::Node>,
) -> Option<*mut pg_sys::Node> {
    // SAFETY: `query` is a valid Query, and its conditions are only read.
    unsafe {
        let clauses: Vec<_> = joins::conjuncts(Tree::new(query).where_clause()).into_iter().map(Tree::as_ptr).collect();
        let bound =
            cutoff.iter().chain(&clauses).find_map(|clause| Bound::of_clause(*clause).filter(Bound::is_cold))?;
        let one_time_condition: Vec<_> = clauses.iter().filter_map(|clause| bound.needs(*clause)).collect();
        (!one_time_condition.is_empty())
            .then(|| node::copy(pg_sys::make_ands_explicit(node::list(one_time_condition))).cast())
    }
}

/// Whether a column is stored as text, and equal values of its type may have different text forms.
fn has_ambiguous_text(output: &Output) -> bool {
    match output {
        Output::Column { ty: ty @ ColumnType::AsText { .. }, .. } => !functions::is_groupable(*ty, pg_sys::InvalidOid),
        _ => false,
    }
}

unsafe fn are_groupable(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid Query that the planner owns.
    unsafe {
        node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().all(|entry| {
            let expression: *mut pg_sys::Node = (*entry).expr.cast();
            let typmod = match pg_sys::exprType(expression) {
                // Any precision will do.
                pg_sys::NUMERICOID => (1 << 16) + 4,
                pg_sys::BPCHAROID => pg_sys::exprTypmod(expression),
                _ => -1,
            };
            convert::column_type(pg_sys::exprType(expression), typmod)
                .is_ok_and(|ty| functions::is_groupable(ty, pg_sys::exprCollation(expression)))
        })
    }
}

/// Returns the LIMIT if it is a constant.
unsafe fn constant_limit(query: *mut pg_sys::Query) -> Option<f64> {
    // SAFETY: the tag is checked before the cast; LIMIT is a bigint.
    unsafe {
        let limit: *mut pg_sys::Const = node::cast::<pg_sys::Const>((*query).limitCount)?;
        (!(*limit).constisnull).then(|| (*limit).constvalue.value() as i64 as f64)
    }
}

impl Targets<'_, '_> {
    /// Adds the columns that PostgreSQL needs to finish a vector search, and returns the thresholds over them.
    unsafe fn of_search(&mut self, search: &Deparsed) -> Shippable<*mut pg_sys::Node> {
        // SAFETY: the expressions belong to the valid query.
        unsafe {
            if let Some((vector, value)) = &search.returned {
                self.column(vector.as_ptr(), value.clone())?;
            }
            let thresholds = search.thresholds.iter().map(|threshold| Ok(self.target(threshold.as_ptr())?.0));
            let thresholds = node::list(thresholds.collect::<Shippable<Vec<_>>>()?);
            Ok(if thresholds.is_null() { thresholds.cast() } else { pg_sys::make_ands_explicit(thresholds).cast() })
        }
    }

    /// Rewrites an output expression in terms of the scan's columns. Also returns whether the result is a plain column
    /// or has the same value for all rows.
    unsafe fn target(&mut self, expression: *mut pg_sys::Node) -> Shippable<(*mut pg_sys::Node, bool)> {
        // SAFETY: the expression belongs to the valid query, and tags are checked before the casts.
        unsafe {
            if constants::is_known(Tree::new(expression)) {
                return Ok((node::copy(expression), !pg_sys::contain_volatile_functions(expression)));
            }
            if let Some((_, column)) =
                self.known.iter().find(|(known, _)| pg_sys::equal((*known).cast(), expression.cast()))
            {
                return Ok((node::copy(self.columns[*column]).cast(), true));
            }
            let may_fail = !matches!((*expression).type_, Tag::T_Var | Tag::T_Aggref);
            let direct = match self.is_conditional && may_fail {
                true => not_shippable("a part of a conditional expression"),
                false => self.value(expression).and_then(|value| self.column(expression, value)),
            };
            let why = match direct {
                Ok(column) => return Ok(column),
                Err(why) => why,
            };
            // The operands of a grouping key are not available after grouping.
            if self.statement.is_group_key(Tree::new(expression), self.at) {
                return Err(why);
            }
            if let Some(aggregate) = node::cast::<pg_sys::Aggref>(expression) {
                return self.average(aggregate, why);
            }
            if let Some(window) = node::cast::<pg_sys::WindowFunc>(expression)
                && !self.is_conditional
                && let Ok((sum, count)) = self.statement.average_over(Tree::new(window), self.at)
            {
                return Ok((self.average_column(expression, sum, count)?, false));
            }
            match (*expression).type_ {
                Tag::T_Var | Tag::T_SubLink | Tag::T_GroupingFunc | Tag::T_CaseTestExpr | Tag::T_Param => {
                    return Err(why);
                }
                _ => {}
            }
            let was_conditional = self.is_conditional;
            self.is_conditional |= expressions::skips_operands(Tree::new(expression));
            let parts = pg_sys::expression_tree_mutator_impl(expression, Some(part), (&raw mut *self).cast());
            self.is_conditional = was_conditional;
            match self.why.take() {
                Some(why) => Err(why),
                None => Ok((parts, false)),
            }
        }
    }

    /// Deparses an output expression. A fallible operation on the values that the engine returns is left to PostgreSQL.
    unsafe fn value(&mut self, expression: *mut pg_sys::Node) -> Shippable<Expr> {
        let options = self.statement.options;
        // SAFETY: the expression belongs to the valid query.
        let value = unsafe {
            self.statement.options.allows_fallible &= self.statement.is_group_key(Tree::new(expression), self.at)
                || matches!((*expression).type_, Tag::T_Var | Tag::T_Aggref | Tag::T_WindowFunc | Tag::T_SubLink)
                || node::cast::<pg_sys::SubscriptingRef>(expression)
                    .is_some_and(|element| (*(*element).refexpr).type_ == Tag::T_Aggref);
            self.statement.unconverted(Tree::new(expression), self.at)
        };
        self.statement.options = options;
        value
    }

    /// Makes the value a column of the scan.
    unsafe fn column(&mut self, expression: *mut pg_sys::Node, value: Expr) -> Shippable<(*mut pg_sys::Node, bool)> {
        // SAFETY: the argument is a valid expression of the query that is being planned.
        unsafe {
            let typmod = pg_sys::exprTypmod(expression);
            if value.ty == ColumnType::Bpchar && typmod < 0 {
                return not_shippable("the type char without a length");
            }
            let (value, scale) = match &value.decimals {
                Decimals::Fixed => (value, None),
                Decimals::ByRow(scale) => {
                    let scale = Expr::computed(scale.clone(), ColumnType::Int4).needing_cast();
                    (value, Some(scale))
                }
                // Let PostgreSQL divide the sum by the count, which is faster for many rows.
                Decimals::Written { is_close: true, .. }
                    if matches!((*expression).type_, Tag::T_Aggref | Tag::T_WindowFunc) =>
                {
                    return not_shippable("an average");
                }
                Decimals::Written { text, .. } => return Ok((self.numeric_from_text(expression, text.clone()), false)),
                Decimals::Unknown => return not_shippable("numeric values whose scale varies between rows"),
            };
            let var = self.add(expression, value);
            let Some(scale) = scale else {
                self.known.push((expression, self.columns.len() - 1));
                return Ok((var, true));
            };
            // `scale` returns NULL for NaN, which a fallback may meet in a heap table.
            let origin = node::make::<pg_sys::CoalesceExpr>();
            let zero = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, 0.into(), false, true);
            (*origin).coalescetype = pg_sys::INT4OID;
            (*origin).args = node::list([node::call(pg_sys::F_SCALE, pg_sys::INT4OID, &[expression]), zero.cast()]);
            let scale = self.add(origin.cast(), scale);
            Ok((node::call(pg_sys::F_ROUND_NUMERIC_INT4, pg_sys::NUMERICOID, &[var, scale]), false))
        }
    }

    /// Adds a column for a numeric that the engine sends as text.
    unsafe fn numeric_from_text(&mut self, expression: *mut pg_sys::Node, text: Template) -> *mut pg_sys::Node {
        // SAFETY: the expression is a numeric of the query, and the column holds its text.
        unsafe {
            let column = self.add(via_text(expression, pg_sys::TEXTOID), Expr::computed(text, ColumnType::Text));
            via_text(column, pg_sys::NUMERICOID)
        }
    }

    unsafe fn average(
        &mut self,
        aggregate: *mut pg_sys::Aggref,
        why: NotShippable,
    ) -> Shippable<(*mut pg_sys::Node, bool)> {
        // SAFETY: the argument is a valid expression of the query that is being planned.
        unsafe {
            let is_plain = (*aggregate).aggdistinct.is_null() && (*aggregate).aggorder.is_null();
            if combine::kind((*aggregate).aggfnoid) != Some(Kind::Average) {
                return Err(why);
            }
            // Only PostgreSQL has the quotient, so it must do any sorting and comparing.
            let quotient = match self.statement.average(Tree::new(aggregate), self.at) {
                Ok((sum, count)) => self.average_column(aggregate.cast(), sum, count)?,
                Err(_) if is_plain => {
                    let (sum, count) = combine::parts_of_average(aggregate);
                    let (sum, count) = (self.target(sum.cast()).map_err(|_| why)?, self.target(count.cast())?);
                    combine::average((*aggregate).aggtype, sum.0, count.0)
                }
                Err(_) => return Err(why),
            };
            Ok((quotient, false))
        }
    }

    /// Adds a column that PostgreSQL computes from the engine's sum and count.
    unsafe fn average_column(
        &mut self,
        average: *mut pg_sys::Node,
        sum: Expr,
        count: Expr,
    ) -> Shippable<*mut pg_sys::Node> {
        // SAFETY: the argument is a valid expression of the query that is being planned.
        unsafe {
            let ColumnType::Numeric { scale, .. } = sum.ty else { return not_shippable("an average") };
            let mut sql = sum.with_storage_type().sql;
            sql.push(", ");
            sql.append(count.sql);
            self.items.push(sql);
            let var = self.var(average);
            let attribute = (*var).varattno;
            self.outputs.push(Output::Average { attribute, scale, name: String::from("average") });
            self.known.push((average, self.columns.len() - 1));
            Ok(node::copy(var).cast())
        }
    }

    unsafe fn add(&mut self, origin: *mut pg_sys::Node, value: Expr) -> *mut pg_sys::Node {
        // SAFETY: `origin` is a valid expression, and the Var is newly allocated.
        unsafe {
            let value = value.with_storage_type();
            let var = self.var(origin);
            let output = Output::Column {
                attribute: (*var).varattno,
                ty: value.ty,
                typmod: (*var).vartypmod,
                name: format!("column {}", (*var).varattno),
            };
            self.outputs.push(output);
            self.items.push(match value.ty {
                ColumnType::Uuid => Template::format("CAST({} AS VARCHAR)", &[&value.sql]),
                _ => value.sql,
            });
            node::copy(var).cast()
        }
    }

    unsafe fn var(&mut self, origin: *mut pg_sys::Node) -> *mut pg_sys::Var {
        // SAFETY: `origin` is a valid expression, and the node is new.
        let var = unsafe { node::var_like(ROWS, self.columns.len() as i16 + 1, origin) };
        self.columns.push(var);
        self.origins.push(origin);
        var
    }
}

/// A conversion by the output function of one type and the input function of another.
unsafe fn via_text(value: *mut pg_sys::Node, result: pg_sys::Oid) -> *mut pg_sys::Node {
    // SAFETY: the node is new, and `value` is a valid expression.
    unsafe {
        let conversion = node::make::<pg_sys::CoerceViaIO>();
        (*conversion).arg = value.cast();
        (*conversion).resulttype = result;
        (*conversion).resultcollid = pg_sys::get_typcollation(result);
        (*conversion).coerceformat = pg_sys::CoercionForm::COERCE_EXPLICIT_CAST;
        (*conversion).location = -1;
        conversion.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn part(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> *mut pg_sys::Node {
    // SAFETY: `context` points to the `Targets` of this walk, and only expression nodes reach `target`.
    unsafe {
        let targets = context.cast::<Targets>();
        if found.is_null() || (*targets).why.is_some() {
            return found;
        }
        let is_json_part = matches!((*found).type_, Tag::T_JsonReturning | Tag::T_JsonFormat | Tag::T_JsonValueExpr);
        if is_json_part || matches!((*found).type_, Tag::T_List | Tag::T_CaseWhen | Tag::T_TargetEntry) {
            return pg_sys::expression_tree_mutator_impl(found, Some(part), context);
        }
        match (*targets).target(found) {
            Ok((part, _)) => part,
            Err(why) => {
                (*targets).why = Some(why);
                found
            }
        }
    }
}
