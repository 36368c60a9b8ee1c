//! Deparses expressions by node type. PostgreSQL evaluates whatever this module and those that it calls do not support.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, NodeTag as Tag};

use super::{
    compare,
    constants::Known,
    expand,
    expression::{Decimals, Expr, NUMERIC_TEXT, Origin, Shippable, TOO_LONG, not_shippable},
    function_table::{Call, Entries},
    functions, number, operators,
    statement::{self, Statement},
    template::Template,
};
use crate::pg::node;

impl Statement {
    /// Deparses an expression.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query at level `at`.
    pub unsafe fn expression(&mut self, expression: *mut pg_sys::Node, at: usize) -> Shippable<Expr> {
        // SAFETY: the expression belongs to the query at level `at`.
        let value = unsafe { self.unconverted(expression, at) }?;
        self.converted(value)
    }

    /// Converts a `numeric` that the engine holds as text to a decimal.
    pub fn converted(&mut self, value: Expr) -> Shippable<Expr> {
        if value.ty != NUMERIC_TEXT {
            return Ok(value);
        }
        self.fallible("the type numeric without a precision")?;
        Ok(number::from_text(&value.with_storage_type().sql))
    }

    /// Deparses an expression whose value is only passed on, so that a `numeric` may remain text.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query at level `at`.
    pub unsafe fn unconverted(&mut self, expression: *mut pg_sys::Node, at: usize) -> Shippable<Expr> {
        // SAFETY: each cast follows a check of the node's tag.
        unsafe {
            if let Some(known) = self.as_known(expression) {
                return self.known(known);
            }
            match (*expression).type_ {
                Tag::T_Var => self.column(expression.cast(), at),
                Tag::T_RelabelType => self.relabelled(expression.cast(), at),
                // The consuming operator or function carries the collation.
                Tag::T_CollateExpr => self.expression((*expression.cast::<pg_sys::CollateExpr>()).arg.cast(), at),
                Tag::T_OpExpr => self.operator(expression.cast(), at),
                Tag::T_FuncExpr if (*expression.cast::<pg_sys::FuncExpr>()).funcretset => {
                    not_shippable("a set-returning function")
                }
                Tag::T_FuncExpr => self.function(expression.cast(), at),
                Tag::T_CoerceViaIO => self.cast_through_text(expression.cast(), at),
                Tag::T_SubscriptingRef => self.subscript(expression.cast(), at),
                Tag::T_NullIfExpr => self.null_if(expression.cast(), at),
                Tag::T_DistinctExpr => {
                    let (operator, left, right) = self.operands(expression.cast(), at)?;
                    compare::distinct(operator, (*expression.cast::<pg_sys::OpExpr>()).inputcollid, left, right)
                }
                Tag::T_ScalarArrayOpExpr => self.any_of(expression.cast(), at).or_else(|why| {
                    let each = self.as_known(node::members((*expression.cast::<pg_sys::ScalarArrayOpExpr>()).args)[1]);
                    let array = each.map(|array| self.fold(array)).transpose()?.map(Known::node);
                    self.unconverted(expand::any_or_all(expression.cast(), array).ok_or(why)?, at)
                }),
                Tag::T_RowCompareExpr => match expand::row_comparison(expression.cast()) {
                    Some(expanded) => self.unconverted(expanded, at),
                    None => not_shippable("a row comparison with unsupported operators"),
                },
                Tag::T_ArrayExpr => self.array_constructor(expression.cast(), at),
                Tag::T_FieldSelect => self.field_of_composite(expression.cast(), at),
                Tag::T_BoolExpr => self.connective(expression.cast(), at),
                Tag::T_NullTest => self.null_test(expression.cast(), at),
                Tag::T_BooleanTest => self.boolean_test(expression.cast(), at),
                Tag::T_CaseExpr => self.case(expression.cast(), at).and_then(|value| self.choice(value)),
                Tag::T_CaseTestExpr => match self.cases.last() {
                    Some(compared) => Ok(compared.clone()),
                    None => not_shippable("an assignment"),
                },
                Tag::T_CoalesceExpr => self.coalesce(expression.cast(), at).and_then(|value| self.choice(value)),
                Tag::T_MinMaxExpr => self
                    .min_max(expression.cast(), at)
                    .or_else(|why| self.unconverted(expand::extreme_numeric(expression.cast()).ok_or(why)?, at)),
                Tag::T_Aggref => self.aggregate(expression.cast(), at),
                Tag::T_SubLink => self.sublink(expression.cast(), at),
                Tag::T_WindowFunc => self.window_function(expression.cast(), at),
                Tag::T_GroupingFunc => self.grouping(expression.cast(), at),
                tag => not_shippable(format!("an expression of kind {}", format!("{tag:?}").trim_start_matches("T_"))),
            }
        }
    }

    /// Checks the result of CASE or COALESCE. The engine's cast to the common type of the alternatives can overflow, for
    /// which a foreign scan has no fallback.
    fn choice(&self, value: Expr) -> Shippable<Expr> {
        match value.ty {
            ColumnType::Numeric { precision: 38, .. } if self.scanned.is_some() => not_shippable(TOO_LONG),
            _ => Ok(value),
        }
    }

    /// Deparses a condition, which may be an implicitly ANDed list.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query at level `at`.
    pub unsafe fn condition(&mut self, expression: *mut pg_sys::Node, at: usize) -> Shippable<Template> {
        // SAFETY: `expression` is a valid expression or list. Each cast follows a check of the node tag.
        unsafe {
            if let Some(list) = node::cast::<pg_sys::List>(expression) {
                return self.joined(list, " AND ", at);
            }
            Ok(self.expression(expression, at)?.sql)
        }
    }

    /// Deparses a binary-compatible cast that does not change the type in the engine.
    unsafe fn relabelled(&mut self, relabel: *mut pg_sys::RelabelType, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let inner = self.expression((*relabel).arg.cast(), at)?;
            match ((*relabel).resulttype, inner.ty) {
                (pg_sys::TEXTOID | pg_sys::VARCHAROID, ColumnType::Text) => Ok(inner),
                (pg_sys::BPCHAROID, ColumnType::Bpchar) => Ok(inner),
                // A value keeps its scale when its type loses the precision.
                (pg_sys::NUMERICOID, ColumnType::Numeric { .. }) => Ok(inner),
                // An `inet` does not show the mask of a single host.
                (pg_sys::INETOID, ColumnType::AsText { type_oid }) if type_oid == pg_sys::CIDROID.to_u32() => {
                    let sql = Template::format(r"regexp_replace({}, '^([0-9.]+)/32$|/128$', '\1')", &[&inner.sql]);
                    Ok(Expr::computed(sql, ColumnType::AsText { type_oid: pg_sys::INETOID.to_u32() }))
                }
                // This is a cast from a domain to its base type.
                (to, ty) if ColumnType::from_postgres(to.to_u32(), -1).is_ok_and(|below| below == ty) => Ok(inner),
                (to, _) => not_shippable(format!("a cast to {}", statement::type_name(to))),
            }
        }
    }

    /// Deparses the operands of a comparison within one type.
    ///
    /// # Safety
    /// Both are expressions of the query at `at`.
    pub unsafe fn comparands(
        &mut self,
        left: *mut pg_sys::Node,
        right: *mut pg_sys::Node,
        at: usize,
    ) -> Shippable<(Expr, Expr)> {
        // SAFETY: the operand belongs to the query at `at`.
        let mut operand = |operand| unsafe {
            match self.as_known(operand) {
                Some(known) => self.known_to_compare(known).and_then(|value| self.converted(value)),
                None => self.expression(operand, at),
            }
        };
        Ok((operand(left)?, operand(right)?))
    }

    unsafe fn operands(&mut self, expression: *mut pg_sys::OpExpr, at: usize) -> Shippable<(pg_sys::Oid, Expr, Expr)> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let function = pg_sys::get_opcode((*expression).opno);
            match node::members::<pg_sys::Node>((*expression).args)[..] {
                [left, right] if operators::operator(function).is_some() => {
                    self.comparands(left, right, at).map(|(left, right)| (function, left, right))
                }
                [left, right] => Ok((function, self.expression(left, at)?, self.expression(right, at)?)),
                _ => not_shippable(format!("the operator implemented by {}", compare::function_name(function))),
            }
        }
    }

    unsafe fn operator(&mut self, expression: *mut pg_sys::OpExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let function = pg_sys::get_opcode((*expression).opno);
            let arguments = node::members::<pg_sys::Node>((*expression).args);
            let (result, collation) = ((*expression).opresulttype, (*expression).inputcollid);
            let entries = Entries::of_function(function);
            if entries.has_sql() {
                let arguments = self.arguments(&arguments, at)?;
                return self.listed(&entries, &Call { arguments, result, collation, clauses: None });
            }
            if let Some(result) = self.arithmetic(function, &arguments, at) {
                return result;
            }
            if let [left, right] = arguments[..]
                && let Some(result) = self.compare_quotients(function, left, right, at)
            {
                return result;
            }
            if let Some(result) = self.compare_datetimes(function, &arguments, at) {
                return result;
            }
            let (function, left, right) = self.operands(expression, at)?;
            let operands = [left, right];
            if let Some(result) = self.compare_strings(function, &operands, collation) {
                return Ok(result);
            }
            self.coded_function(function, &operands, collation).unwrap_or_else(|| {
                let [left, right] = operands;
                compare::comparison(function, collation, left, right)
            })
        }
    }

    /// Deparses the arguments of a function.
    ///
    /// # Safety
    /// The nodes are valid expressions of the query at level `at`.
    pub unsafe fn arguments(&mut self, arguments: &[*mut pg_sys::Node], at: usize) -> Shippable<Vec<Expr>> {
        // SAFETY: each argument belongs to the query at level `at`.
        arguments.iter().map(|argument| unsafe { self.unconverted(*argument, at) }).collect()
    }

    unsafe fn cast_through_text(&mut self, cast: *mut pg_sys::CoerceViaIO, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its child are valid expressions of the query at level `at`.
        unsafe {
            let (from, result) = (pg_sys::exprType((*cast).arg.cast()), (*cast).resulttype);
            let entries = Entries::of_cast(from, result);
            if !entries.has_sql() {
                let (from, to) = (statement::type_name(from), statement::type_name(result));
                return not_shippable(format!("a cast from {from} to {to}"));
            }
            let arguments = self.arguments(&[(*cast).arg.cast()], at)?;
            self.listed(&entries, &Call { arguments, result, collation: pg_sys::InvalidOid, clauses: None })
        }
    }

    unsafe fn null_if(&mut self, call: *mut pg_sys::OpExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: a NullIfExpr is an OpExpr with two valid arguments.
        let (function, value, other, collation) = unsafe {
            let arguments = node::members::<pg_sys::Node>((*call).args);
            let (value, other) = (self.expression(arguments[0], at)?, self.expression(arguments[1], at)?);
            (pg_sys::get_opcode((*call).opno), value.with_storage_type(), other, (*call).inputcollid)
        };
        if matches!(value.decimals, Decimals::Written { .. }) {
            return not_shippable("NULLIF of a quotient");
        }
        let is_equal = compare::comparison(function, collation, value.clone(), other)?;
        let sql = Template::format("CASE WHEN {} THEN NULL ELSE {} END", &[&is_equal.sql, &value.sql]);
        Ok(Expr { sql, origin: Origin::Computed, ..value })
    }

    unsafe fn connective(&mut self, expression: *mut pg_sys::BoolExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let sql = match (*expression).boolop {
                pg_sys::BoolExprType::NOT_EXPR => {
                    let inner = self.condition(node::members((*expression).args)[0], at)?;
                    Template::format("(NOT {})", &[&inner])
                }
                pg_sys::BoolExprType::AND_EXPR => self.joined((*expression).args, " AND ", at)?,
                _ => self.joined((*expression).args, " OR ", at)?,
            };
            Ok(Expr::boolean(sql))
        }
    }

    unsafe fn joined(&mut self, conditions: *mut pg_sys::List, word: &str, at: usize) -> Shippable<Template> {
        // SAFETY: `conditions` is a list of valid expressions of the query at level `at`.
        unsafe {
            let mut sql = Template::text("(");
            for (i, condition) in node::members::<pg_sys::Node>(conditions).into_iter().enumerate() {
                sql.push(if i == 0 { "" } else { word });
                let operand = self.condition(condition, at)?;
                // As in PostgreSQL, the operands after a decisive constant are not evaluated. Aggregates stay, because
                // the engine would otherwise not know that the query is grouped.
                let is_decisive = operand == Template::text(if word == " OR " { "TRUE" } else { "FALSE" });
                sql.append(operand);
                if is_decisive && !pg_sys::contain_aggs_of_level(conditions.cast(), 0) {
                    break;
                }
            }
            sql.push(")");
            Ok(sql)
        }
    }

    unsafe fn null_test(&mut self, test: *mut pg_sys::NullTest, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            if (*test).argisrow {
                return not_shippable("IS NULL of a row");
            }
            let tested = self.unconverted((*test).arg.cast(), at)?.with_safe_pruning();
            let word = if (*test).nulltesttype == pg_sys::NullTestType::IS_NULL { "IS NULL" } else { "IS NOT NULL" };
            Ok(Expr::boolean(Template::format(&format!("({{}} {word})"), &[&tested.sql])))
        }
    }

    unsafe fn boolean_test(&mut self, test: *mut pg_sys::BooleanTest, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            // Below OR, the engine's own IS NOT TRUE prunes row groups that hold only NULLs.
            let pattern = match (*test).booltesttype {
                pg_sys::BoolTestType::IS_TRUE => "coalesce({}, FALSE)",
                pg_sys::BoolTestType::IS_NOT_TRUE => "(NOT coalesce({}, FALSE))",
                pg_sys::BoolTestType::IS_FALSE => "(NOT coalesce({}, TRUE))",
                pg_sys::BoolTestType::IS_NOT_FALSE => "coalesce({}, TRUE)",
                pg_sys::BoolTestType::IS_UNKNOWN => "({} IS NULL)",
                _ => "({} IS NOT NULL)",
            };
            Ok(Expr::boolean(Template::format(pattern, &[&self.condition((*test).arg.cast(), at)?])))
        }
    }

    unsafe fn case(&mut self, case: *mut pg_sys::CaseExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            if !(*case).arg.is_null() {
                let compared = self.expression((*case).arg.cast(), at)?;
                self.cases.push(compared);
            }
            let outcome = self.branches(case, at);
            if !(*case).arg.is_null() {
                self.cases.pop();
            }
            let (conditions, results) = outcome?;
            let text = |results: &[Template]| {
                let mut sql = Template::text("CASE");
                for (condition, result) in conditions.iter().zip(results) {
                    sql.append(Template::format(" WHEN {} THEN {}", &[condition, result]));
                }
                if let Some(otherwise) = results.get(conditions.len()) {
                    sql.append(Template::format(" ELSE {}", &[otherwise]));
                }
                sql.push(" END");
                sql
            };
            one_of(results, text, text)
        }
    }

    /// Deparses the WHEN conditions and the results of a CASE. The ELSE result comes last.
    unsafe fn branches(&mut self, case: *mut pg_sys::CaseExpr, at: usize) -> Shippable<(Vec<Template>, Vec<Expr>)> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let (mut conditions, mut results) = (Vec::new(), Vec::new());
            for branch in node::members::<pg_sys::CaseWhen>((*case).args) {
                conditions.push(self.condition((*branch).expr.cast(), at)?);
                results.push((*branch).result);
            }
            if !(*case).defresult.is_null() {
                results.push((*case).defresult);
            }
            self.case_depth += 1;
            let results: Shippable<Vec<Expr>> =
                results.into_iter().map(|result| self.expression(result.cast(), at)).collect();
            self.case_depth -= 1;
            Ok((conditions, results?))
        }
    }

    /// Deparses `greatest` and `least`. PostgreSQL and the engine both ignore NULL arguments.
    unsafe fn min_max(&mut self, extreme: *mut pg_sys::MinMaxExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let mut values = Vec::new();
            for argument in node::members::<pg_sys::Node>((*extreme).args) {
                values.push(self.expression(argument, at)?.with_storage_type().with_safe_pruning());
            }
            let ty = values[0].ty;
            let is_alike = values.iter().all(|value| value.ty == ty && functions::is_uniform(value));
            if !is_alike || !functions::is_orderable(ty, (*extreme).inputcollid) {
                return not_shippable("greatest or least on an unsupported type or collation");
            }
            let is_greatest = (*extreme).op == pg_sys::MinMaxOp::IS_GREATEST;
            let mut sql = Template::text(if is_greatest { "greatest(" } else { "least(" });
            for (i, value) in values.into_iter().enumerate() {
                sql.push(if i == 0 { "" } else { ", " });
                sql.append(value.sql);
            }
            sql.push(")");
            Ok(Expr::computed(sql, ty))
        }
    }

    unsafe fn coalesce(&mut self, coalesce: *mut pg_sys::CoalesceExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let mut results = Vec::new();
            for argument in node::members::<pg_sys::Node>((*coalesce).args) {
                results.push(self.expression(argument, at)?);
            }
            let values: Vec<Template> = results.iter().map(|result| result.sql.clone()).collect();
            let call = |arguments: &[Template]| {
                let mut sql = Template::text("coalesce(");
                for (i, argument) in arguments.iter().enumerate() {
                    sql.push(if i == 0 { "" } else { ", " });
                    sql.append(argument.clone());
                }
                sql.push(")");
                sql
            };
            let decimals = |scales: &[Template]| {
                let mut sql = Template::text("CASE");
                for (value, scale) in values.iter().zip(scales) {
                    sql.append(Template::format(" WHEN {} IS NOT NULL THEN {}", &[value, scale]));
                }
                sql.push(" END");
                sql
            };
            one_of(results, call, decimals)
        }
    }
}

/// Builds a CASE or COALESCE. `text` builds the SQL that selects the value, and `decimals` the SQL that selects its
/// scale.
fn one_of(
    results: Vec<Expr>,
    text: impl Fn(&[Template]) -> Template,
    decimals: impl Fn(&[Template]) -> Template,
) -> Shippable<Expr> {
    let is_null = |result: &Expr| matches!(result.origin, Origin::Null);
    let Some(ty) = results.iter().find(|result| !is_null(result)).map(|result| result.ty) else {
        return not_shippable("a value that is always NULL");
    };
    if !matches!(ty, ColumnType::Numeric { .. }) {
        if results.iter().any(|result| result.ty != ty && !is_null(result)) {
            return not_shippable("CASE or COALESCE results of different types");
        }
        let values: Vec<Template> = results.into_iter().map(|result| result.sql).collect();
        return Ok(Expr::computed(text(&values), ty).needing_cast());
    }
    if results.iter().any(|result| matches!(result.decimals, Decimals::Written { .. })) {
        return one_as_text(&results, text);
    }
    let results = number::aligned(results.into_iter().map(Expr::with_storage_type).collect());
    let (ty, is_uniform) = number::common(&results);
    let values: Vec<Template> = results.iter().map(|result| result.sql.clone()).collect();
    let scales: Option<Vec<Template>> = results.iter().map(number::decimals).collect();
    let decimals = match scales {
        _ if is_uniform => Decimals::Fixed,
        Some(scales) => Decimals::ByRow(decimals(&scales)),
        None => Decimals::Unknown,
    };
    Ok(Expr { decimals, ..Expr::computed(text(&values), ty) })
}

fn one_as_text(results: &[Expr], text: impl Fn(&[Template]) -> Template) -> Shippable<Expr> {
    let as_text = |result: &Expr| match result.origin {
        Origin::Null => Some(Template::text("NULL")),
        _ => number::as_text(result),
    };
    match results.iter().map(as_text).collect::<Option<Vec<_>>>() {
        Some(texts) => Ok(Expr::exact_text(text(&texts), results.iter().all(Expr::is_close))),
        None => not_shippable("CASE or COALESCE results whose scale varies by row"),
    }
}
