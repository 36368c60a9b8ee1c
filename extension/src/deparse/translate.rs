//! Deparses expressions by node type. PostgreSQL evaluates whatever this module and those that it calls do not support.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self};

use super::{
    compare,
    constants::Known,
    expand,
    expression::{Decimals, Expr, NUMERIC_TEXT, Origin, Shippable, TOO_LONG, not_shippable, refuse_money},
    function_table::{Call, Entries},
    functions, members, number, operators, raising,
    statement::Statement,
    template::Template,
};
use crate::pg::{
    self,
    tree::{Kind, List, Tree, Walk},
    types,
};

impl<'a> Statement<'a> {
    /// Deparses an expression.
    pub fn expression(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Expr> {
        let value = self.unconverted(expression, at)?;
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
    pub fn unconverted(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Expr> {
        self.budgeted(expression, at, |this| this.node(expression, at))
    }

    /// Runs `write` for a node, unless the budget is used up.
    fn budgeted(
        &mut self,
        expression: Tree<'a>,
        at: usize,
        write: impl FnOnce(&mut Self) -> Shippable<Expr>,
    ) -> Shippable<Expr> {
        let before = self.budget;
        if before.is_outermost() {
            self.allow(expression, at);
        }
        let value = self.budget.enter().and_then(|()| write(self));
        let size = |value: &Expr| value.templates().map(Template::size).reduce(|one, other| one + other);
        self.budget.leave(&before, value.as_ref().ok().and_then(size))?;
        value
    }

    fn node(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Expr> {
        if let Some(known) = self.as_known(expression) {
            return self.known(known);
        }
        let is_column = expression.is::<pg_sys::Var>();
        if !is_column && !self.heaps.is_empty() {
            self.member_access = members::access(expression);
        }
        let value = self.by_kind(expression, at);
        self.member_access = None;
        let value = value?;
        if raising::may_fail_in_engine(expression, &value) {
            self.admit_failure(at)?;
        }
        Ok(value)
    }

    fn by_kind(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Expr> {
        match expression.kind() {
            Kind::Var(var) => self.column(var, at),
            Kind::RelabelType(cast) => self.relabelled(cast, at),
            // The consuming operator or function carries the collation.
            Kind::CollateExpr(collate) => self.expression(collate.arg(), at),
            Kind::OpExpr(call) => self.operator(call, at),
            Kind::FuncExpr(call) if call.funcretset() => not_shippable("a set-returning function"),
            Kind::FuncExpr(call) => self.function(call, at),
            Kind::CoerceViaIO(cast) => self.cast_through_text(cast, at),
            Kind::SubscriptingRef(reference) => self.subscript(reference, at),
            Kind::NullIfExpr(call) => self.null_if(call, at),
            Kind::DistinctExpr(test) => {
                let (operator, left, right) = self.operands(test, at)?;
                compare::distinct(operator, test.inputcollid(), left, right)
            }
            Kind::ScalarArrayOpExpr(test) => self.any_of(test, at).or_else(|why| {
                let each = self.as_known(test.args().at(1));
                let array = each.map(|array| self.fold(array)).transpose()?.map(Known::node);
                self.unconverted(expand::any_or_all(test, array).ok_or(why)?, at)
            }),
            Kind::RowCompareExpr(test) => match expand::row_comparison(test) {
                Some(expanded) => self.unconverted(expanded, at),
                None => not_shippable("a row comparison with unsupported operators"),
            },
            Kind::ArrayExpr(array) => self.array_constructor(array, at),
            Kind::FieldSelect(field) => self.field_of_composite(field, at),
            Kind::BoolExpr(connective) => self.connective(connective, at),
            Kind::NullTest(test) => self.null_test(test, at),
            Kind::BooleanTest(test) => self.boolean_test(test, at),
            Kind::CaseExpr(case) => self.case(case, at).and_then(|value| self.choice(value)),
            Kind::CaseTestExpr(_) => match self.cases.last() {
                Some(compared) => Ok(compared.clone()),
                None => not_shippable("an assignment"),
            },
            Kind::CoalesceExpr(call) => self.coalesce(call, at).and_then(|value| self.choice(value)),
            Kind::MinMaxExpr(call) => {
                self.min_max(call, at).or_else(|why| self.unconverted(expand::extreme_numeric(call).ok_or(why)?, at))
            }
            Kind::Aggref(call) => self.aggregate(call, at).map(Expr::never_unfolded),
            Kind::SubLink(link) => self.sublink(link, at),
            Kind::WindowFunc(call) => self.window_function(call, at).map(Expr::never_unfolded),
            Kind::GroupingFunc(call) => self.grouping(call, at),
            _ => {
                let tag = format!("{:?}", expression.tag());
                not_shippable(format!("an expression of kind {}", tag.trim_start_matches("T_")))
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
    pub fn condition(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Template> {
        if let Some(list) = expression.as_list() {
            return self.joined(list, " AND ", at);
        }
        Ok(self.expression(expression, at)?.sql)
    }

    /// Deparses a binary-compatible cast that does not change the type in the engine.
    fn relabelled(&mut self, relabel: Tree<'a, pg_sys::RelabelType>, at: usize) -> Shippable<Expr> {
        let inner = self.expression(relabel.arg(), at)?;
        match (relabel.resulttype(), inner.ty) {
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
            (to, _) => not_shippable(format!("a cast to {}", types::name(to))),
        }
    }

    /// Deparses the operands of a comparison within one type.
    pub fn comparands(&mut self, left: Tree<'a>, right: Tree<'a>, at: usize) -> Shippable<(Expr, Expr)> {
        let mut operand = |operand| match self.as_known(operand) {
            Some(known) => {
                self.budgeted(operand, at, |this| this.known_to_compare(known)).and_then(|value| self.converted(value))
            }
            None => self.expression(operand, at),
        };
        Ok((operand(left)?, operand(right)?))
    }

    fn operands(&mut self, expression: Tree<'a, pg_sys::OpExpr>, at: usize) -> Shippable<(pg_sys::Oid, Expr, Expr)> {
        let function = expression.function();
        match expression.args().to_vec()[..] {
            [left, right] if operators::operator(function).is_some() => {
                self.comparands(left, right, at).map(|(left, right)| (function, left, right))
            }
            [left, right] => {
                [left, right].into_iter().try_for_each(refuse_money)?;
                Ok((function, self.expression(left, at)?, self.expression(right, at)?))
            }
            _ => not_shippable(format!("the operator implemented by {}", pg::functions::name(function))),
        }
    }

    fn operator(&mut self, expression: Tree<'a, pg_sys::OpExpr>, at: usize) -> Shippable<Expr> {
        let known = |name| self.as_known_in_policy(name, at).map(Known::node);
        if let Some(comparison) = expand::comparison_with_name(expression, known) {
            return self.unconverted(comparison, at);
        }
        let function = expression.function();
        let arguments = expression.args().to_vec();
        let (result, collation) = (expression.opresulttype(), expression.inputcollid());
        let entries = Entries::of_function(function);
        if entries.has_sql() {
            let arguments = self.arguments(arguments, at)?;
            return self.listed(&entries, &Call { arguments, result, collation, clauses: None });
        }
        if let Some(result) = self.arithmetic(function, &arguments, at) {
            return result;
        }
        if let Some(result) = self.compare_with_time_bound(expression, at) {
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

    /// Deparses the arguments of a function.
    pub fn arguments(&mut self, arguments: impl IntoIterator<Item = Tree<'a>>, at: usize) -> Shippable<Vec<Expr>> {
        arguments
            .into_iter()
            .map(|argument| refuse_money(argument).and_then(|()| self.unconverted(argument, at)))
            .collect()
    }

    fn cast_through_text(&mut self, cast: Tree<'a, pg_sys::CoerceViaIO>, at: usize) -> Shippable<Expr> {
        let (from, result) = (cast.arg().type_oid(), cast.resulttype());
        let entries = Entries::of_cast(from, result);
        if !entries.has_sql() {
            let (from, to) = (types::name(from), types::name(result));
            return not_shippable(format!("a cast from {from} to {to}"));
        }
        let arguments = self.arguments([cast.arg()], at)?;
        self.listed(&entries, &Call { arguments, result, collation: pg_sys::InvalidOid, clauses: None })
    }

    fn null_if(&mut self, call: Tree<'a, pg_sys::OpExpr>, at: usize) -> Shippable<Expr> {
        let value = self.expression(call.args().at(0), at)?.with_storage_type();
        let other = self.expression(call.args().at(1), at)?;
        let is_equal = compare::comparison(call.function(), call.inputcollid(), value.clone(), other)?;
        let sql = Template::format("CASE WHEN {} THEN NULL ELSE {} END", &[&is_equal.sql, value.unrounded()]);
        if value.is_packed() {
            return Ok(Expr::packed(sql, value.is_modest()));
        }
        Ok(Expr { sql, origin: Origin::Computed, ..value })
    }

    fn connective(&mut self, expression: Tree<'a, pg_sys::BoolExpr>, at: usize) -> Shippable<Expr> {
        let sql = match expression.boolop() {
            pg_sys::BoolExprType::NOT_EXPR => {
                let inner = self.condition(expression.args().at(0), at)?;
                Template::format("(NOT {})", &[&inner])
            }
            pg_sys::BoolExprType::AND_EXPR => self.joined(expression.args(), " AND ", at)?,
            _ => self.joined(expression.args(), " OR ", at)?,
        };
        Ok(Expr::boolean(sql))
    }

    fn joined(&mut self, conditions: List<'a>, word: &str, at: usize) -> Shippable<Template> {
        let mut sql = Template::text("(");
        for (i, condition) in conditions.iter().enumerate() {
            sql.push(if i == 0 { "" } else { word });
            let operand = self.condition(condition, at)?;
            // As in PostgreSQL, the operands after a decisive constant are not evaluated. Aggregates stay, because
            // the engine would otherwise not know that the query is grouped.
            let is_decisive = operand == Template::text(if word == " OR " { "TRUE" } else { "FALSE" });
            sql.append(operand);
            if is_decisive && !conditions.has_own_aggregates() {
                break;
            }
        }
        sql.push(")");
        Ok(sql)
    }

    fn null_test(&mut self, test: Tree<'a, pg_sys::NullTest>, at: usize) -> Shippable<Expr> {
        if test.argisrow() {
            return not_shippable("IS NULL of a row");
        }
        let tested = self.unconverted(test.arg(), at)?.with_safe_pruning();
        let word = if test.nulltesttype() == pg_sys::NullTestType::IS_NULL { "IS NULL" } else { "IS NOT NULL" };
        Ok(Expr::boolean(Template::format(&format!("({{}} {word})"), &[tested.unrounded()])))
    }

    fn boolean_test(&mut self, test: Tree<'a, pg_sys::BooleanTest>, at: usize) -> Shippable<Expr> {
        // Below OR, the engine's own IS NOT TRUE prunes row groups that hold only NULLs.
        let pattern = match test.booltesttype() {
            pg_sys::BoolTestType::IS_TRUE => "coalesce({}, FALSE)",
            pg_sys::BoolTestType::IS_NOT_TRUE => "(NOT coalesce({}, FALSE))",
            pg_sys::BoolTestType::IS_FALSE => "(NOT coalesce({}, TRUE))",
            pg_sys::BoolTestType::IS_NOT_FALSE => "coalesce({}, TRUE)",
            pg_sys::BoolTestType::IS_UNKNOWN => "({} IS NULL)",
            _ => "({} IS NOT NULL)",
        };
        Ok(Expr::boolean(Template::format(pattern, &[&self.condition(test.arg(), at)?])))
    }

    fn case(&mut self, case: Tree<'a, pg_sys::CaseExpr>, at: usize) -> Shippable<Expr> {
        if let Some(operand) = case.arg() {
            let compared = self.expression(operand, at)?;
            self.cases.push(compared);
        }
        let outcome = self.branches(case, at);
        if case.arg().is_some() {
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

    /// Deparses the WHEN conditions and the results of a CASE. The ELSE result comes last.
    fn branches(&mut self, case: Tree<'a, pg_sys::CaseExpr>, at: usize) -> Shippable<(Vec<Template>, Vec<Expr>)> {
        let (mut conditions, mut results) = (Vec::new(), Vec::new());
        for branch in case.args() {
            conditions.push(self.condition(branch.expr(), at)?);
            results.push(branch.result());
        }
        results.extend(case.defresult());
        self.case_depth += 1;
        let results: Shippable<Vec<Expr>> = results.into_iter().map(|result| self.expression(result, at)).collect();
        self.case_depth -= 1;
        Ok((conditions, results?))
    }

    /// Deparses `greatest` and `least`. PostgreSQL and the engine both ignore NULL arguments.
    fn min_max(&mut self, extreme: Tree<'a, pg_sys::MinMaxExpr>, at: usize) -> Shippable<Expr> {
        let mut values = Vec::new();
        for argument in extreme.args() {
            values.push(self.expression(argument, at)?.with_storage_type().with_safe_pruning());
        }
        let ty = values[0].ty;
        let is_alike = values.iter().all(|value| value.ty == ty && functions::is_uniform(value));
        if !is_alike || !functions::is_orderable(ty, extreme.inputcollid()) {
            return not_shippable("greatest or least on an unsupported type or collation");
        }
        let is_greatest = extreme.op() == pg_sys::MinMaxOp::IS_GREATEST;
        let mut sql = Template::text(if is_greatest { "greatest(" } else { "least(" });
        for (i, value) in values.into_iter().enumerate() {
            sql.push(if i == 0 { "" } else { ", " });
            sql.append(value.sql);
        }
        sql.push(")");
        Ok(Expr::computed(sql, ty))
    }

    fn coalesce(&mut self, coalesce: Tree<'a, pg_sys::CoalesceExpr>, at: usize) -> Shippable<Expr> {
        let mut results = Vec::new();
        for argument in coalesce.args() {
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
    if results.iter().any(Expr::is_packed) {
        return one_packed(&results, text);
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

fn one_packed(results: &[Expr], text: impl Fn(&[Template]) -> Template) -> Shippable<Expr> {
    let packed = |result: &Expr| match result.origin {
        Origin::Null => Some(Template::text("NULL")),
        _ if result.is_packed() => number::operand(result),
        _ => number::operand(result).map(|operand| number::packed(&operand)),
    };
    match results.iter().map(packed).collect::<Option<Vec<_>>>() {
        Some(numbers) => Ok(Expr::packed(text(&numbers), results.iter().all(Expr::is_modest))),
        None => not_shippable("CASE or COALESCE results whose scale varies by row"),
    }
}
