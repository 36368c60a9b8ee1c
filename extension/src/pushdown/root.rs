//! The outermost query that goes to the engine: what the engine computes of it, and what PostgreSQL does with the rows.
//!
//! The engine takes the stages of a query in their order, FROM to GROUP BY, then DISTINCT, ORDER BY and LIMIT, up to the
//! first that it cannot take; PostgreSQL has the others. So it is with the expressions that are returned: of one that the
//! engine cannot compute, it computes the parts.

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
        query::refuse_query,
        shape::Shape,
        statement::Statement,
        table_scan,
        template::Template,
    },
    pg::node::{self, Step},
    scan::plan::Output,
    tier::bounds::Bound,
};

/// Range table index of what stands for the engine's rows.
pub const ROWS: i32 = 1;

/// A query that the engine can answer.
pub struct PushedQuery {
    pub sql: Template,
    /// The engine's columns, with the attribute of the scan that each makes.
    pub outputs: Vec<Output>,
    /// The scan's columns, as PostgreSQL knows them.
    pub columns: Vec<*mut pg_sys::Var>,
    /// For each of them, the expression of the query that it holds.
    pub origins: Vec<*mut pg_sys::Node>,
    pub shape: Shape,
    pub exact_values: Vec<(usize, ColumnType)>,
    /// The target list over these columns.
    pub targets: *mut pg_sys::List,
    pub values: Vec<*mut pg_sys::Node>,
    /// There are sub-selects among them that the query did not have.
    pub has_new_sub_selects: bool,
    pub tables: Vec<TableRef>,
    pub foreign_tables: Vec<u32>,
    pub relations: Vec<String>,
    pub heaps: Vec<Heap>,
    pub heap_pages: u32,
    /// Stages that PostgreSQL keeps.
    pub keeps_windows: bool,
    pub keeps_distinct: bool,
    pub keeps_order: bool,
    /// Rows that the engine is going to send, as far as the query tells.
    pub rows: Option<f64>,
    /// The first row comes when all others have been computed, so that a failure comes before it.
    pub is_blocking: bool,
    /// One of its tables is the cold half of a tiered relation.
    pub reads_tier: bool,
    /// A tiered relation in it has its work parted between the tiers.
    pub has_halves: bool,
    /// Tables and sub-queries in it.
    pub sources: usize,
    /// The value without which there is no row, so that the engine need not be asked.
    pub condition: Option<usize>,
}

/// The target list under way.
struct Targets<'a> {
    statement: &'a mut Statement,
    at: usize,
    /// Engine SQL of each output column.
    items: Vec<Template>,
    outputs: Vec<Output>,
    columns: Vec<*mut pg_sys::Var>,
    origins: Vec<*mut pg_sys::Node>,
    /// Expressions that have a column already, and which.
    known: Vec<(*mut pg_sys::Node, usize)>,
    why: Option<NotShippable>,
    /// Inside of an expression that PostgreSQL may not evaluate: nothing that can fail is computed ahead.
    is_conditional: bool,
}

/// The query as the engine answers it.
///
/// `may_read_tiers` is for statements that change nothing.
///
/// # Safety
/// A query of the planner.
pub unsafe fn build(
    query: *mut pg_sys::Query,
    params: pg_sys::ParamListInfo,
    may_read_tiers: bool,
    may_send_heaps: bool,
) -> Shippable<PushedQuery> {
    // SAFETY: valid nodes of the query.
    unsafe {
        refuse_query(query)?;
        let mut statement = Statement::new(Shape::check(query)?, params, may_read_tiers, may_send_heaps);
        let at = statement.enter(query, None);
        let with = statement.with_clause(at)?;
        let body = match (*query).setOperations.is_null() {
            true => statement.body(at)?,
            false => statement.set_operations(at)?,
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
        let mut list = Vec::new();
        // Whether the engine returns each expression as it is.
        let mut is_whole = true;
        for entry in node::members::<pg_sys::TargetEntry>((*query).targetList) {
            let copy: *mut pg_sys::TargetEntry = node::make(Tag::T_TargetEntry);
            *copy = *entry;
            let (expression, is_direct) = targets.target((*entry).expr.cast())?;
            (*copy).expr = expression.cast();
            is_whole &= is_direct;
            list.push(copy);
        }
        let Targets { items, outputs, columns, origins, known, .. } = targets;
        let targets = node::list(list);
        let keeps_windows = node::walk(targets.cast(), &mut |found, _| match (*found).type_ {
            Tag::T_WindowFunc => Step::Found,
            _ => Step::Into,
        });
        let is_distinct = !(*query).distinctClause.is_null() && !(*query).hasDistinctOn;
        // Rows are distinct by what is selected, and not by what GROUP BY adds to it.
        let has_more = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().any(|e| (*e).resjunk);
        let are_same_if_equal = are_groupable(query) && !outputs.iter().any(is_text_of_others);
        let keeps_distinct = is_distinct && !(is_whole && !has_more && are_same_if_equal);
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
        sql.append(body);
        if !keeps_order {
            match statement.order_by(query, at, is_distinct.then_some(&known[..])) {
                Ok((order, may_limit)) => {
                    sql.append(order);
                    // PostgreSQL counts the rows again, and passes over those before OFFSET.
                    if may_limit {
                        sql.append(statement.limit(query, false)?);
                    }
                }
                Err(_) => keeps_order = true,
            }
        }
        let has_sets = !(*query).groupingSets.is_null();
        let is_grouped = (*query).hasAggs || !(*query).groupClause.is_null() || has_sets;
        let rows = match constant_limit(query) {
            Some(limit) if !keeps_order => Some(limit),
            _ if is_grouped && (*query).groupClause.is_null() && !has_sets => Some(1.0),
            _ => None,
        };
        let sources = statement.sources() - statement.in_tiered;
        // Aggregates without groups have a row in any case.
        let has_rows_alone = is_grouped && (*query).groupClause.is_null();
        let condition = if statement.reads_tier && sources == 1 && !has_rows_alone { needed(query) } else { None };
        let condition = condition.and_then(|condition| statement.run_time_value(Known::check(condition)?).ok());
        Ok(PushedQuery {
            condition,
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
            has_halves: statement.has_halves,
            sources,
            heap_pages: statement.heap_pages,
            has_new_sub_selects: statement.has_new_sub_selects,
            values: statement.values,
            tables: statement.tables,
            foreign_tables: statement.foreign_tables,
            relations: statement.relations,
            heaps: statement.heaps,
        })
    }
}

/// What has to be true, whatever the rows are, for a query of one cold tier to find any.
unsafe fn needed(query: *mut pg_sys::Query) -> Option<*mut pg_sys::Node> {
    // SAFETY: a query of the planner, whose conditions are only read.
    unsafe {
        let clauses = joins::conjuncts((*(*query).jointree).quals);
        let bound = clauses.iter().find_map(|clause| Bound::of_clause(*clause).filter(Bound::is_cold))?;
        let needed: Vec<_> = clauses.iter().filter_map(|clause| bound.needs(*clause)).collect();
        (!needed.is_empty()).then(|| node::copy(pg_sys::make_ands_explicit(node::list(needed))).cast())
    }
}

/// Whether the engine has a column as text whose equal values may look different.
fn is_text_of_others(output: &Output) -> bool {
    match output {
        Output::Column { ty: ColumnType::AsText { type_oid }, .. } => {
            convert::enumeration((*type_oid).into()).is_none()
        }
        _ => false,
    }
}

unsafe fn are_groupable(query: *mut pg_sys::Query) -> bool {
    // SAFETY: a query of the planner.
    unsafe {
        node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().all(|entry| {
            let expression: *mut pg_sys::Node = (*entry).expr.cast();
            let typmod = match pg_sys::exprType(expression) {
                // Any precision will do.
                pg_sys::NUMERICOID => (1 << 16) + 4,
                _ => -1,
            };
            ColumnType::from_postgres(pg_sys::exprType(expression).to_u32(), typmod)
                .is_ok_and(|ty| functions::is_groupable(ty, pg_sys::exprCollation(expression)))
        })
    }
}

impl Statement {
    /// ORDER BY of the outermost query, and whether LIMIT may follow. Of DISTINCT rows the engine sorts by what is selected,
    /// so by the number of a column.
    unsafe fn order_by(
        &mut self,
        query: *mut pg_sys::Query,
        at: usize,
        distinct: Option<&[(*mut pg_sys::Node, usize)]>,
    ) -> Shippable<(Template, bool)> {
        // SAFETY: clauses of the query.
        unsafe {
            let (mut sql, mut terms, mut may_limit) = (Template::default(), 0, true);
            for clause in node::members::<pg_sys::SortGroupClause>((*query).sortClause) {
                let entry = pg_sys::get_sortgroupclause_tle(clause, (*query).targetList);
                let expression: *mut pg_sys::Node = (*entry).expr.cast();
                if constants::is_known(expression) {
                    if pg_sys::contain_volatile_functions(expression) {
                        return not_shippable("a volatile function");
                    }
                    continue;
                }
                let mut key = self.expression(expression, at)?;
                // What rows are grouped by is a Var, also where it is a constant. The engine would take that for a column's number.
                if key.is_known() {
                    continue;
                }
                if let Some(columns) = distinct {
                    let selected = columns.iter().find(|(known, _)| pg_sys::equal((*known).cast(), expression.cast()));
                    let Some((_, column)) = selected else { return not_shippable("DISTINCT") };
                    // The engine would pass the smallest one so far down to the scan.
                    may_limit &= !table_scan::has_wrong_bounds(key.ty);
                    key = Expr::computed(Template::text(&(column + 1).to_string()), key.ty);
                }
                sql.push(if terms == 0 { " ORDER BY " } else { ", " });
                terms += 1;
                sql.append(self.order(clause, at, key)?);
            }
            Ok((sql, may_limit))
        }
    }
}

/// LIMIT, where it is a constant.
unsafe fn constant_limit(query: *mut pg_sys::Query) -> Option<f64> {
    // SAFETY: the tag is checked before the cast; LIMIT is a bigint.
    unsafe {
        let limit: *mut pg_sys::Const = node::cast((*query).limitCount, Tag::T_Const)?;
        (!(*limit).constisnull).then(|| (*limit).constvalue.value() as i64 as f64)
    }
}

impl Targets<'_> {
    /// An expression of the target list over the scan's columns, and whether it is one of them, or the same for all rows.
    unsafe fn target(&mut self, expression: *mut pg_sys::Node) -> Shippable<(*mut pg_sys::Node, bool)> {
        // SAFETY: an expression of the query; tags are checked before the casts.
        unsafe {
            if constants::is_known(expression) {
                return Ok((node::copy(expression), !pg_sys::contain_volatile_functions(expression)));
            }
            if let Some((_, column)) =
                self.known.iter().find(|(known, _)| pg_sys::equal((*known).cast(), expression.cast()))
            {
                return Ok((node::copy(self.columns[*column]).cast(), true));
            }
            let may_fail = !matches!((*expression).type_, Tag::T_Var | Tag::T_Aggref);
            let whole = match self.is_conditional && may_fail {
                true => not_shippable("a part of a conditional expression"),
                false => self.statement.as_it_is(expression, self.at).and_then(|value| self.column(expression, value)),
            };
            let why = match whole {
                Ok(column) => return Ok(column),
                Err(why) => why,
            };
            // Rows are grouped by it and not by its parts.
            if self.statement.is_group_key(expression, self.at) {
                return Err(why);
            }
            if let Some(aggregate) = node::cast::<pg_sys::Aggref, _>(expression, Tag::T_Aggref) {
                return self.average(aggregate, why);
            }
            if let Some(window) = node::cast::<pg_sys::WindowFunc, _>(expression, Tag::T_WindowFunc)
                && !self.is_conditional
                && let Ok((sum, count)) = self.statement.average_over(window, self.at)
            {
                return Ok((self.divided(expression, sum, count)?, false));
            }
            match (*expression).type_ {
                Tag::T_Var | Tag::T_SubLink | Tag::T_GroupingFunc | Tag::T_CaseTestExpr | Tag::T_Param => {
                    return Err(why);
                }
                _ => {}
            }
            let was_conditional = self.is_conditional;
            // A window function skips its arguments for rows that FILTER or the frame excludes.
            self.is_conditional |= matches!(
                (*expression).type_,
                Tag::T_CaseExpr | Tag::T_CoalesceExpr | Tag::T_BoolExpr | Tag::T_WindowFunc | Tag::T_RowCompareExpr
            );
            let parts = pg_sys::expression_tree_mutator_impl(expression, Some(part), (&raw mut *self).cast());
            self.is_conditional = was_conditional;
            match self.why.take() {
                Some(why) => Err(why),
                None => Ok((parts, false)),
            }
        }
    }

    /// Makes the value a column of the scan.
    unsafe fn column(&mut self, expression: *mut pg_sys::Node, value: Expr) -> Shippable<(*mut pg_sys::Node, bool)> {
        // SAFETY: an expression of the query.
        unsafe {
            let typmod = pg_sys::exprTypmod(expression);
            if value.ty == ColumnType::Bpchar && typmod < 0 {
                return not_shippable("a char without a length");
            }
            let (value, scale) = match &value.decimals {
                Decimals::Fixed => (value, None),
                Decimals::ByRow(scale) => {
                    let scale = Expr::computed(scale.clone(), ColumnType::Int4).loose();
                    (value, Some(scale))
                }
                // PostgreSQL divides by itself, which is quicker for many rows.
                Decimals::Written { is_close: true, .. }
                    if matches!((*expression).type_, Tag::T_Aggref | Tag::T_WindowFunc) =>
                {
                    return not_shippable("an average");
                }
                Decimals::Written { text, .. } => return Ok((self.shown_by(expression, text.clone()), false)),
                Decimals::Unknown => return not_shippable("numbers whose decimals differ from row to row"),
            };
            let var = self.add(expression, value);
            let Some(scale) = scale else {
                self.known.push((expression, self.columns.len() - 1));
                return Ok((var, true));
            };
            // `scale` returns NULL for NaN, which a fallback may meet in a heap table.
            let origin: *mut pg_sys::CoalesceExpr = node::make(Tag::T_CoalesceExpr);
            let zero = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, 0.into(), false, true);
            (*origin).coalescetype = pg_sys::INT4OID;
            (*origin).args = node::list([node::call(pg_sys::F_SCALE, pg_sys::INT4OID, &[expression]), zero.cast()]);
            let scale = self.add(origin.cast(), scale);
            Ok((node::call(pg_sys::F_ROUND_NUMERIC_INT4, pg_sys::NUMERICOID, &[var, scale]), false))
        }
    }

    /// A numeric that the engine sends as text.
    unsafe fn shown_by(&mut self, expression: *mut pg_sys::Node, text: Template) -> *mut pg_sys::Node {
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
        // SAFETY: an expression of the query.
        unsafe {
            if !matches!(
                crate::deparse::aggregate::shape((*aggregate).aggfnoid.to_u32()),
                Some(crate::deparse::aggregate::Shape::Average)
            ) {
                return Err(why);
            }
            let (sum, count) = self.statement.average(aggregate, self.at)?;
            // PostgreSQL sorts and compares by it.
            Ok((self.divided(aggregate.cast(), sum, count)?, false))
        }
    }

    /// A column that PostgreSQL makes of two of the engine's.
    unsafe fn divided(&mut self, average: *mut pg_sys::Node, sum: Expr, count: Expr) -> Shippable<*mut pg_sys::Node> {
        // SAFETY: an expression of the query.
        unsafe {
            let ColumnType::Numeric { scale, .. } = sum.ty else { return not_shippable("an average") };
            let mut sql = sum.firm().sql;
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
        // SAFETY: fresh nodes.
        unsafe {
            let value = value.firm();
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
        let var = unsafe {
            let (ty, typmod) = (pg_sys::exprType(origin), pg_sys::exprTypmod(origin));
            pg_sys::makeVar(ROWS, self.columns.len() as i16 + 1, ty, typmod, pg_sys::exprCollation(origin), 0)
        };
        self.columns.push(var);
        self.origins.push(origin);
        var
    }
}

/// A conversion by the output function of one type and the input function of another.
unsafe fn via_text(value: *mut pg_sys::Node, result: pg_sys::Oid) -> *mut pg_sys::Node {
    // SAFETY: the node is new, and `value` is a valid expression.
    unsafe {
        let conversion: *mut pg_sys::CoerceViaIO = node::make(Tag::T_CoerceViaIO);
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
    // SAFETY: the context is the target list of this walk; lists have no tag of an expression.
    unsafe {
        let targets = context.cast::<Targets>();
        if found.is_null() || (*targets).why.is_some() {
            return found;
        }
        if matches!((*found).type_, Tag::T_List | Tag::T_CaseWhen | Tag::T_TargetEntry) {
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
