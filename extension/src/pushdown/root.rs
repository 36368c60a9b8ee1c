//! Splits the outermost pushed-down query between the engine and PostgreSQL.
//!
//! The engine performs the stages of the query in order (FROM through GROUP BY, then DISTINCT, ORDER BY and LIMIT)
//! until one is not shippable, and PostgreSQL performs the rest. Likewise, if an output expression is not shippable,
//! the engine computes its operands.

use coldfront_core::frame::Weight;
use coldfront_core::{ident::TableRef, types::ColumnType};
use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::{
    convert,
    deparse::{
        aggregate,
        budget::too_complex,
        constants::{self, Known},
        expression::{Decimals, Expr, NotShippable, Shippable, not_shippable, printed},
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
        node::{self},
        tree::{List, Tree, Walk},
        types,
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
    pub columns: Vec<Tree<'a, pg_sys::Var>>,
    /// For each of them, the expression of the query that it holds.
    pub origins: Vec<Tree<'a>>,
    pub shape: Shape<'a>,
    pub exact_values: Vec<(usize, ColumnType)>,
    /// The target list over these columns.
    pub targets: List<'a, pg_sys::TargetEntry>,
    /// A condition over these columns that PostgreSQL applies to the result of a vector search.
    pub thresholds: Option<Tree<'a>>,
    pub probing: Option<Probing>,
    pub values: Vec<Tree<'a>>,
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
    /// The engine skips the rows of OFFSET.
    pub skips_offset: bool,
    /// The number of rows that the engine will return, if the query implies it.
    pub rows: Option<f64>,
    /// The engine reads all of its input before it returns the first row.
    pub is_blocking: bool,
    pub weight: Weight,
    /// One of the tables is the cold tier of a tiered table.
    pub reads_tier: bool,
    pub sends_hot_rows: bool,
    pub is_fallible: bool,
    pub may_fail: bool,
    /// The plan's dependencies on the functions whose bodies the SQL contains.
    pub inlined_functions: List<'a, pg_sys::PlanInvalItem>,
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
    columns: Vec<Tree<'a, pg_sys::Var>>,
    origins: Vec<Tree<'a>>,
    /// The expressions that already have a column, with its index.
    known: Vec<(Tree<'a>, usize)>,
    why: Option<NotShippable>,
    /// Set inside an expression that PostgreSQL may skip, where nothing that can fail may be computed in advance.
    is_conditional: bool,
}

/// Translates a query for the engine, and leaves the query unchanged.
pub fn build<'a>(query: Tree<'a, pg_sys::Query>, options: Options<'a>) -> Shippable<PushedQuery<'a>> {
    let search = Nearest::of(query).and_then(|nearest| translate(query, options, Some(nearest)).ok());
    search.map_or_else(|| translate(query, options, None), Ok)
}

/// Whether a sort has to keep only the best few rows. A parameter is usually the size of a page.
fn keeps_few_rows(query: Tree<pg_sys::Query>) -> bool {
    const FEW_ROWS: f64 = 50_000.0;
    let constant = |bound: Option<Tree>| Some(bound?.downcast::<pg_sys::Const>()?.datum()?.value() as i64 as f64);
    let bounds = [query.limit_count(), query.limit_offset()];
    bounds[0].is_some() && bounds.into_iter().filter_map(constant).sum::<f64>() <= FEW_ROWS
}

/// Whether a query keeps its rows in memory for another reason than a join, an aggregate or ORDER BY.
fn collects_rows(query: Tree<pg_sys::Query>) -> bool {
    !query.distinct_clause().is_empty() || query.has_window_funcs() || query.set_operations().is_some()
}

fn translate<'a>(
    query: Tree<'a, pg_sys::Query>,
    options: Options<'a>,
    nearest: Option<Nearest<'a>>,
) -> Shippable<PushedQuery<'a>> {
    refuse_query(query)?;
    let mut statement = Statement::new(query.builder(), Shape::check(query)?, options);
    let at = statement.enter(query, None);
    let with = statement.with_clause(at)?;
    let search = nearest.map(|nearest| statement.search(&nearest, &with, at)).transpose()?;
    let body = match &search {
        Some(search) => search.body.clone(),
        None if query.set_operations().is_none() => statement.body(at)?,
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
    let thresholds = search.as_ref().map_or(Ok(None), |search| targets.of_search(search))?;
    let mut list = Vec::new();
    // Whether the engine computes every output expression completely.
    let mut are_all_direct = true;
    for entry in query.target_list() {
        let clause = query.group_clause().iter().find(|key| key.tle_sort_group_ref() == entry.ressortgroupref());
        if clause.is_some_and(|clause| partial::image_operand(clause, entry).is_some()) {
            continue;
        }
        let (expression, is_direct) = targets.target(entry.expr())?;
        are_all_direct &= is_direct;
        list.push(query.builder().with_expression(entry, expression));
    }
    let Targets { items, outputs, columns, origins, known, .. } = targets;
    let targets = query.builder().list(list);
    let keeps_windows = targets.has_node(|found| found.is::<pg_sys::WindowFunc>());
    let is_distinct = !query.distinct_clause().is_empty() && !query.has_distinct_on();
    // DISTINCT applies to the selected columns only, not to the junk columns that GROUP BY adds.
    let has_more = query.target_list().iter().any(|e| e.resjunk());
    let are_same_if_equal = are_groupable(query) && !outputs.iter().any(has_ambiguous_text);
    let keeps_distinct = is_distinct && !(are_all_direct && !has_more && are_same_if_equal);
    let mut keeps_order = keeps_distinct || keeps_windows;
    let (mut sql, mut skips_offset) = (with, false);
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
        sql.append(statement.limit(query, false)?);
        keeps_order = true;
    } else if !keeps_order {
        match statement.order_by(query, at, is_distinct.then_some(&known[..]), None) {
            Ok(order) => {
                sql.append(order);
                // PostgreSQL applies LIMIT again. It computes the select list for the rows of OFFSET too, which could fail
                // unless that has only columns.
                let may_skip = query.limit_count().and(query.limit_offset()).is_some()
                    && query.set_operations().is_none()
                    && are_all_direct
                    && query.target_list().iter().all(|entry| entry.expr().is::<pg_sys::Var>());
                let skipping = may_skip.then(|| statement.limit(query, true).ok()).flatten();
                skips_offset = skipping.is_some();
                sql.append(skipping.map_or_else(|| statement.limit(query, false), Ok)?);
            }
            Err(_) => {
                keeps_order = true;
                if let Some(test) = statement.is_outranked(at) {
                    sql = Template::format(CANDIDATES, &[&select_list, &test, &from]);
                }
            }
        }
    }
    let candidates = search.iter().flat_map(|search| &search.probing).map(|probing| &probing.candidates);
    if candidates.chain([&sql]).any(Template::is_too_long) {
        return too_complex();
    }
    let has_sets = !query.grouping_sets().is_empty();
    let is_grouped = query.has_aggs() || !query.group_clause().is_empty() || has_sets;
    let rows = match constant_limit(query) {
        Some(limit) if !keeps_order || search.is_some() => Some(limit),
        _ if is_grouped && query.group_clause().is_empty() && !has_sets => Some(1.0),
        _ => None,
    };
    let sources = statement.sources() - statement.in_tiered;
    let sorts_all = !keeps_order && !query.sort_clause().is_empty() && !keeps_few_rows(query);
    let cutoff = statement.only_cutoff(at);
    let has_rows_without_lake = cutoff.is_some() || (is_grouped && (query.group_clause().is_empty() || has_sets));
    let condition = if statement.reads_tier || cutoff.is_some() { one_time_condition(query, cutoff) } else { None };
    let condition = condition.and_then(|condition| statement.run_time_value(Known::check(condition)?).ok());
    Ok(PushedQuery {
        // A probe applies to every scan of its table.
        probing: search.and_then(|search| search.probing).filter(|probing| sql.uses(&probing.table) == 1),
        thresholds,
        condition,
        inlined_functions: statement.inlined_functions(),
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
        skips_offset,
        rows,
        is_blocking: is_grouped,
        weight: Weight::of(is_grouped || sources > 1 || sorts_all || collects_rows(query)),
        reads_tier: statement.reads_tier,
        sends_hot_rows: statement.sends_hot_rows,
        is_fallible: statement.is_fallible,
        may_fail: statement.may_fail,
        has_rows_without_lake,
        unfinished: None,
        sources,
        has_new_sub_selects: statement.has_new_sub_selects,
        values: statement.values,
        tables: statement.tables,
        foreign_tables: statement.foreign_tables,
        relations: statement.relations,
        heaps: statement.heaps,
    })
}

/// Derives a condition without columns that must hold for a query to find rows in its cold tier. Unless `cutoff` is
/// given, it is among the query's conditions.
fn one_time_condition<'a>(query: Tree<'a, pg_sys::Query>, cutoff: Option<Tree<'a>>) -> Option<Tree<'a>> {
    let clauses = joins::conjuncts(query.where_clause());
    let bound = cutoff.iter().chain(&clauses).find_map(|clause| Bound::of_clause(*clause).filter(Bound::is_cold))?;
    let one_time_condition: Vec<_> = clauses.iter().filter_map(|clause| bound.needs(*clause)).collect();
    (!one_time_condition.is_empty()).then(|| query.builder().and(one_time_condition).copy())
}

/// Whether a column is stored as text, and equal values of its type may have different text forms.
fn has_ambiguous_text(output: &Output) -> bool {
    match output {
        Output::Column { ty: ty @ ColumnType::AsText { .. }, .. } => !functions::is_groupable(*ty, pg_sys::InvalidOid),
        _ => false,
    }
}

fn are_groupable(query: Tree<pg_sys::Query>) -> bool {
    query.target_list().iter().all(|entry| {
        let expression = entry.expr();
        let typmod = match expression.type_oid() {
            // Any precision will do.
            pg_sys::NUMERICOID => (1 << 16) + 4,
            pg_sys::BPCHAROID => expression.typmod(),
            _ => -1,
        };
        convert::column_type(expression.type_oid(), typmod)
            .is_ok_and(|ty| functions::is_groupable(ty, expression.collation()))
    })
}

/// Returns the LIMIT if it is a constant.
fn constant_limit(query: Tree<pg_sys::Query>) -> Option<f64> {
    let limit = query.limit_count()?.downcast::<pg_sys::Const>()?.datum()?;
    Some(limit.value() as i64 as f64)
}

impl<'a> Targets<'_, 'a> {
    /// Adds the columns that PostgreSQL needs to finish a vector search, and returns the thresholds over them.
    fn of_search(&mut self, search: &Deparsed<'a>) -> Shippable<Option<Tree<'a>>> {
        if let Some((vector, value)) = &search.returned {
            self.column(*vector, value.clone())?;
        }
        let thresholds = search.thresholds.iter().map(|threshold| Ok(self.target(*threshold)?.0));
        let thresholds = thresholds.collect::<Shippable<Vec<_>>>()?;
        Ok((!thresholds.is_empty()).then(|| self.statement.root.builder().and(thresholds)))
    }

    /// Rewrites an output expression in terms of the scan's columns. Also returns whether the result is a plain column
    /// or has the same value for all rows.
    fn target(&mut self, expression: Tree<'a>) -> Shippable<(Tree<'a>, bool)> {
        if constants::is_known(expression) {
            return Ok((expression.copy(), !expression.has_volatile_functions()));
        }
        if let Some((_, column)) = self.known.iter().find(|(known, _)| known.equals(expression)) {
            return Ok((self.columns[*column].copy().node(), true));
        }
        let may_fail = !matches!(expression.tag(), Tag::T_Var | Tag::T_Aggref);
        let direct = match self.is_conditional && may_fail {
            true => not_shippable("a part of a conditional expression"),
            false => self.value(expression).and_then(|value| self.column(expression, value)),
        };
        let why = match direct {
            Ok(column) => return Ok(column),
            Err(why) => why,
        };
        // The operands of a grouping key are not available after grouping.
        if self.statement.is_group_key(expression, self.at) {
            return Err(why);
        }
        if let Some(aggregate) = expression.downcast::<pg_sys::Aggref>() {
            return self.average(aggregate, why);
        }
        if let Some(window) = expression.downcast::<pg_sys::WindowFunc>()
            && !self.is_conditional
            && let Ok((sum, count)) = self.statement.average_over(window, self.at)
        {
            return Ok((self.average_column(expression, sum, count)?, false));
        }
        match expression.tag() {
            Tag::T_Var | Tag::T_SubLink | Tag::T_GroupingFunc | Tag::T_CaseTestExpr | Tag::T_Param => {
                return Err(why);
            }
            _ => {}
        }
        let was_conditional = self.is_conditional;
        // The operands of an expression that is too complex are hardly simpler.
        self.is_conditional |= expressions::skips_operands(expression) || why.is_too_complex();
        let parts = self.with_parts(expression);
        self.is_conditional = was_conditional;
        match self.why.take() {
            Some(why) => Err(why),
            None => Ok((parts, false)),
        }
    }

    /// Applies [`Self::target`] to the operands of a node. The first failure is left in `why`.
    fn with_parts(&mut self, parent: Tree<'a>) -> Tree<'a> {
        let part = |found: Tree<'a>| match found.tag() {
            _ if self.why.is_some() => found,
            Tag::T_JsonReturning
            | Tag::T_JsonFormat
            | Tag::T_JsonValueExpr
            | Tag::T_List
            | Tag::T_CaseWhen
            | Tag::T_TargetEntry => self.with_parts(found),
            _ => match self.target(found) {
                Ok((part, _)) => part,
                Err(why) => {
                    self.why = Some(why);
                    found
                }
            },
        };
        // SAFETY: `target` keeps the type of an expression.
        unsafe { parent.map_children(part) }
    }

    /// Deparses an output expression. A fallible operation on the values that the engine returns is left to PostgreSQL.
    fn value(&mut self, expression: Tree<'a>) -> Shippable<Expr> {
        let options = self.statement.options;
        self.statement.options.allows_fallible &= self.statement.is_group_key(expression, self.at)
            || matches!(expression.tag(), Tag::T_Var | Tag::T_Aggref | Tag::T_WindowFunc | Tag::T_SubLink)
            || expression
                .downcast::<pg_sys::SubscriptingRef>()
                .is_some_and(|element| element.refexpr().is::<pg_sys::Aggref>());
        let value = self.statement.unconverted(expression, self.at);
        self.statement.options = options;
        value
    }

    /// Makes the value a column of the scan.
    fn column(&mut self, expression: Tree<'a>, value: Expr) -> Shippable<(Tree<'a>, bool)> {
        let typmod = expression.typmod();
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
            Decimals::Packed { is_modest: true, .. } if aggregate::is_average(expression) => {
                return not_shippable("an average");
            }
            Decimals::Packed { .. } => {
                return Ok((self.numeric_from_text(expression, printed(value.unrounded())), false));
            }
            Decimals::Unknown => return not_shippable("numeric values whose scale varies between rows"),
        };
        let var = self.add(expression, value);
        let Some(scale) = scale else {
            self.known.push((expression, self.columns.len() - 1));
            return Ok((var, true));
        };
        // SAFETY: only a numeric has a scale, which is an integer.
        unsafe {
            // `scale` returns NULL for NaN, which a fallback may meet in a heap table.
            let zero = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, 0.into(), false, true);
            let build = expression.builder();
            let args = node::list([build.call(pg_sys::F_SCALE, pg_sys::INT4OID, &[expression]).as_ptr(), zero.cast()]);
            let origin = build.make(pg_sys::CoalesceExpr { coalescetype: pg_sys::INT4OID, args, ..Default::default() });
            let scale = self.add(origin.node(), scale);
            Ok((build.call(pg_sys::F_ROUND_NUMERIC_INT4, pg_sys::NUMERICOID, &[var, scale]), false))
        }
    }

    /// Adds a column for a numeric that the engine sends as text.
    fn numeric_from_text(&mut self, expression: Tree<'a>, text: Template) -> Tree<'a> {
        let column = self.add(via_text(expression, pg_sys::TEXTOID), Expr::computed(text, ColumnType::Text));
        via_text(column, pg_sys::NUMERICOID)
    }

    fn average(&mut self, aggregate: Tree<'a, pg_sys::Aggref>, why: NotShippable) -> Shippable<(Tree<'a>, bool)> {
        let is_plain = aggregate.aggdistinct().is_empty() && aggregate.aggorder().is_empty();
        if combine::kind(aggregate.aggfnoid()) != Some(Kind::Average) {
            return Err(why);
        }
        // Only PostgreSQL has the quotient, so it must do any sorting and comparing.
        let quotient = match self.statement.average(aggregate, self.at) {
            Ok((sum, count)) => self.average_column(aggregate.node(), sum, count)?,
            Err(_) if is_plain => {
                let (sum, count) = combine::parts_of_average(aggregate);
                let (sum, count) = (self.target(sum.node()).map_err(|_| why)?, self.target(count.node())?);
                combine::average(aggregate.aggtype(), sum.0, count.0)
            }
            Err(_) => return Err(why),
        };
        Ok((quotient, false))
    }

    /// Adds a column that PostgreSQL computes from the engine's sum and count.
    fn average_column(&mut self, average: Tree<'a>, sum: Expr, count: Expr) -> Shippable<Tree<'a>> {
        let ColumnType::Numeric { scale, .. } = sum.ty else { return not_shippable("an average") };
        let mut sql = sum.with_storage_type().sql;
        sql.push(", ");
        sql.append(count.sql);
        self.items.push(sql);
        let var = self.var(average);
        let attribute = var.varattno();
        self.outputs.push(Output::Average { attribute, scale, name: String::from("average") });
        self.known.push((average, self.columns.len() - 1));
        Ok(var.copy().node())
    }

    fn add(&mut self, origin: Tree<'a>, value: Expr) -> Tree<'a> {
        let value = value.with_storage_type();
        let var = self.var(origin);
        let output = Output::Column {
            attribute: var.varattno(),
            ty: value.ty,
            typmod: var.vartypmod(),
            name: format!("column {}", var.varattno()),
        };
        self.outputs.push(output);
        self.items.push(match value.ty {
            ColumnType::Uuid => Template::format("CAST({} AS VARCHAR)", &[&value.sql]),
            _ => value.sql,
        });
        var.copy().node()
    }

    fn var(&mut self, origin: Tree<'a>) -> Tree<'a, pg_sys::Var> {
        let var = origin.builder().var_like(ROWS, self.columns.len() as i16 + 1, origin);
        self.columns.push(var);
        self.origins.push(origin);
        var
    }
}

/// A conversion by the output function of one type and the input function of another.
fn via_text(value: Tree, result: pg_sys::Oid) -> Tree {
    let conversion = pg_sys::CoerceViaIO {
        arg: value.as_ptr().cast(),
        resulttype: result,
        resultcollid: types::collation(result),
        coerceformat: pg_sys::CoercionForm::COERCE_EXPLICIT_CAST,
        location: -1,
        ..Default::default()
    };
    // SAFETY: such a conversion accepts a value of any type.
    unsafe { value.builder().make(conversion) }.node()
}
