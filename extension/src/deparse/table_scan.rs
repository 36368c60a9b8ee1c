//! Applies the deparser to the expressions of a foreign scan, which serves plain reads and the targets of UPDATE, DELETE
//! and MERGE. Such a scan has no fallback, so it takes only expressions that cannot fail.

use coldfront_core::{quote, types::ColumnType};
use pgrx::{is_a, pg_sys};

use super::{
    expression::{Expr, Shippable, not_shippable},
    literal,
    raising::{self, Values},
    shape::{self, Shape},
    statement::{Options, Statement},
    template::Template,
};
use crate::pg::{catalog, expressions::may_raise, node};

/// Deparses planner expressions over one cold relation.
pub struct TableScan {
    pub root: *mut pg_sys::PlannerInfo,
    pub relation: pg_sys::Oid,
    relid: pg_sys::Index,
    statement: Statement,
}

impl TableScan {
    /// `relid` is the relation's range table index, and `values` are the run-time values that the scan has already.
    pub fn new(
        root: *mut pg_sys::PlannerInfo,
        relid: pg_sys::Index,
        relation: pg_sys::Oid,
        values: Vec<*mut pg_sys::Node>,
    ) -> Self {
        let mut statement = Statement::new(Shape::default(), Options::default());
        (statement.scanned, statement.values) = (Some((relid, relation)), values);
        Self { root, relation, relid, statement }
    }

    /// Like [`Self::new`] for a function that returns the rows of engine SQL. Only [`Self::clause`] applies to it.
    pub fn of_function(root: *mut pg_sys::PlannerInfo, relid: pg_sys::Index, columns: Vec<String>) -> Self {
        let mut scan = Self::new(root, relid, pg_sys::InvalidOid, Vec::new());
        scan.statement.function_columns = columns;
        scan
    }

    /// The expressions that the executor evaluates. A template refers to them by their positions.
    pub fn values(&mut self) -> &mut Vec<*mut pg_sys::Node> {
        &mut self.statement.values
    }

    /// Deparses a boolean clause.
    ///
    /// # Safety
    /// `clause` is a valid expression of the query that `root` plans.
    pub unsafe fn clause(&mut self, clause: *mut pg_sys::Node) -> Shippable<Template> {
        // SAFETY: `clause` is a valid expression.
        unsafe { self.deparse(clause, |statement| statement.condition(clause, 0).map(|sql| (sql.clone(), sql))) }
    }

    /// Deparses a search in `jsonb` values or arrays that [`Self::clause`] rejects, because the engine fails on some values,
    /// such as multidimensional arrays. The result lets those rows pass, so PostgreSQL has to apply the clause too.
    ///
    /// # Safety
    /// As for [`Self::clause`].
    pub unsafe fn prefilter(&mut self, clause: *mut pg_sys::Node) -> Option<Template> {
        // SAFETY: `clause` is a valid expression.
        unsafe { is_plain_search(clause) }.then_some(())?;
        self.statement.options.allows_fallible = true;
        // SAFETY: `clause` is a valid expression.
        let sql = unsafe { self.clause(clause) };
        self.statement.options.allows_fallible = false;
        // After an error, DuckDB's TRY evaluates each row into a vector with room for one value. CASE and coalesce() write at
        // the row's position in the batch, and so beyond that vector. The operand of TRY must therefore be neither of them.
        Some(Template::format("coalesce(TRY(({}) IS NOT DISTINCT FROM TRUE), TRUE)", &[&sql.ok()?]))
    }

    /// Deparses a grouping key, a sort key or an aggregate.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query that `root` plans.
    pub unsafe fn expression(&mut self, expression: *mut pg_sys::Node) -> Shippable<Expr> {
        // SAFETY: `expression` is a valid expression.
        unsafe {
            self.deparse(expression, |statement| {
                statement.expression(expression, 0).map(|value| (value.sql.clone(), value))
            })
        }
    }

    /// Deparses an average as a sum and a count.
    ///
    /// # Safety
    /// `call` is a valid aggregate of the query that `root` plans.
    pub unsafe fn average(&mut self, call: *mut pg_sys::Aggref) -> Shippable<(Expr, Expr)> {
        // SAFETY: `call` is a valid aggregate.
        unsafe {
            self.deparse(call.cast(), |statement| statement.average(call, 0).map(|both| (both.0.sql.clone(), both)))
        }
    }

    /// Deparses one ORDER BY item.
    ///
    /// # Safety
    /// `clause` is a sort clause of the query that `root` plans.
    pub unsafe fn order(&mut self, clause: *mut pg_sys::SortGroupClause) -> Shippable<Template> {
        // SAFETY: the clause refers to an entry of the query's target list.
        unsafe {
            let expression = (*pg_sys::get_sortgroupclause_tle(clause, (*(*self.root).parse).targetList)).expr.cast();
            if self.column(expression).is_none() {
                return not_shippable("ORDER BY on an expression");
            }
            let key = self.expression(expression)?;
            self.statement.sort_term(clause, expression, key, false)
        }
    }

    /// Runs `write`, which returns SQL and a result, and rejects SQL that could fail in the engine.
    unsafe fn deparse<T>(
        &mut self,
        expression: *mut pg_sys::Node,
        write: impl FnOnce(&mut Statement) -> Shippable<(Template, T)>,
    ) -> Shippable<T> {
        let known = self.statement.values.len();
        // SAFETY: `expression` is valid, and so are the values that are taken from it.
        let outcome = unsafe {
            shape::check_filter(expression).and_then(|()| write(&mut self.statement)).and_then(|(sql, result)| {
                let statement = &self.statement;
                // The scan evaluates all values before it starts, whereas PostgreSQL stops at the operand that decides.
                let has_guarded_value = raising::is_conditional(expression)
                    && statement.values[known..].iter().any(|value| may_raise(*value));
                let may_be_inexact = statement.exact_values.iter().any(|(_, ty)| !literal::is_always_exact(*ty));
                match has_guarded_value
                    || may_be_inexact
                    || sql.may_be_wide()
                    || raising::may_raise(expression, Values::Trusted)
                {
                    true => not_shippable("an expression that can raise an error"),
                    false => Ok(result),
                }
            })
        };
        self.statement.exact_values.clear();
        outcome.inspect_err(|_| self.statement.values.truncate(known))
    }

    /// Registers an expression for evaluation by the executor, if it depends on no row and is not volatile.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query that `root` plans.
    pub unsafe fn value(&mut self, expression: *mut pg_sys::Node) -> Option<usize> {
        // SAFETY: `expression` is a valid expression.
        let known = unsafe { self.statement.as_known(expression) }?;
        self.statement.run_time_value(known).ok()
    }

    /// Returns the quoted name and the type of a plain column, unless it is nested.
    ///
    /// # Safety
    /// `expression` is a valid expression of the query that `root` plans.
    pub unsafe fn column(&self, expression: *mut pg_sys::Node) -> Option<(String, ColumnType)> {
        // SAFETY: the expression is valid.
        let (var, ty) = unsafe { bare_column(expression) }?;
        let is_own = var.varno as pg_sys::Index == self.relid && var.varlevelsup == 0 && var.varattno > 0;
        if !is_own || catalog::is_nested(self.relation, var.varattno) {
            return None;
        }
        Some((quote::ident(&catalog::column_name(self.relation, var.varattno)), ty))
    }
}

/// Returns an expression as a column with its type, if a foreign scan could group, sort or aggregate it.
///
/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn bare_column(mut expression: *mut pg_sys::Node) -> Option<(pg_sys::Var, ColumnType)> {
    // SAFETY: each cast follows a check of the node's tag.
    unsafe {
        while is_a(expression, pg_sys::NodeTag::T_RelabelType)
            && matches!(pg_sys::exprType(expression), pg_sys::TEXTOID | pg_sys::VARCHAROID)
        {
            expression = (*expression.cast::<pg_sys::RelabelType>()).arg.cast();
        }
        let var: pg_sys::Var = *node::cast::<pg_sys::Var>(expression)?;
        Some((var, ColumnType::from_postgres(var.vartype.to_u32(), var.vartypmod).ok()?))
    }
}

/// Whether a condition only tests columns for equality with constants, or for containing them.
unsafe fn is_plain_search(condition: *mut pg_sys::Node) -> bool {
    use pg_sys::{NodeTag::*, *};
    const SEARCHES: [u32; 8] = [
        F_JSONB_CONTAINS,
        F_JSONB_CONTAINED,
        F_JSONB_EXISTS,
        F_JSONB_EXISTS_ANY,
        F_JSONB_EXISTS_ALL,
        F_ARRAYCONTAINS,
        F_ARRAYCONTAINED,
        F_ARRAYOVERLAP,
    ];
    // SAFETY: the cast follows a check of the tag.
    let visit = &mut |found: *mut Node, _| unsafe {
        let is_plain = match node::cast::<OpExpr>(found).map(|call| (*call).opno) {
            Some(operator) => {
                let function = get_opcode(operator);
                SEARCHES.contains(&function.to_u32())
                    || (get_func_leakproof(function) && op_hashjoinable(operator, InvalidOid))
            }
            None => matches!((*found).type_, T_Var | T_Const | T_RelabelType | T_BoolExpr | T_List),
        };
        if is_plain { node::Step::Into } else { node::Step::Found }
    };
    // SAFETY: the condition is an expression.
    !unsafe { node::walk(condition, visit) }
}
