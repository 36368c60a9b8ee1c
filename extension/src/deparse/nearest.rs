//! Deparses a search for nearest neighbors, which is a query with ORDER BY a distance and LIMIT.
//!
//! The last digits of a distance depend on the order of its sums. The engine's distances therefore only select the rows.
//! PostgreSQL computes the distances of those rows again, sorts by them, and applies any threshold.

use coldfront_core::{ident::TableRef, types::ColumnType, vector::Metric};
use pgrx::pg_sys::{self};
use serde::{Deserialize, Serialize};

use super::{
    constants::Known,
    expression::{Expr, Shippable, not_shippable},
    inspect, joins,
    query::direction,
    statement::Statement,
    table_rows,
    template::{Piece, Template},
};
use crate::{
    catalog::{table_uuid, vectors},
    convert,
    pg::{
        catalog, functions,
        tree::{Step, Tree, Walk},
    },
};

/// A query that has the form of a search.
#[derive(Clone, Copy)]
pub struct Nearest<'a> {
    metric: Metric,
    clause: Tree<'a, pg_sys::SortGroupClause>,
    distance: Tree<'a>,
    /// The operand that varies by row, and the query vector.
    column: Tree<'a>,
    vector: Tree<'a>,
}

/// The parts of a search that have been deparsed.
pub struct Deparsed<'a> {
    pub body: Template,
    /// The first term of ORDER BY.
    pub key: Template,
    /// The conditions that reject only distant rows, and that PostgreSQL can therefore apply after LIMIT.
    pub thresholds: Vec<Tree<'a>>,
    /// A query vector that comes from a subquery. The engine returns it, so that the subquery runs only once.
    pub returned: Option<(Tree<'a>, Expr)>,
    pub probing: Option<Probing>,
}

/// What the executor needs to make a search approximate. The numbers are those of run-time values.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Probing {
    pub table: TableRef,
    pub foreign_table: u32,
    pub column: String,
    pub metric: Metric,
    pub vector: (usize, ColumnType),
    pub count: usize,
    pub offset: Option<usize>,
    /// Returns one row for each row that the search could return.
    pub candidates: Template,
    pub has_conditions: bool,
}

impl<'a> Nearest<'a> {
    pub fn of(query: Tree<'a, pg_sys::Query>) -> Option<Self> {
        let is_plain = !(query.has_aggs() || query.has_window_funcs() || query.limit_count().is_none())
            && query.group_clause().is_empty()
            && query.grouping_sets().is_empty()
            && query.distinct_clause().is_empty()
            && query.having_qual().is_none()
            && query.set_operations().is_none();
        let (metric, [left, right]) = is_plain.then(|| vectors::sorting_distance(query))??;
        let clause = query.sort_clause().at(0);
        let distance = clause.target_in(query.target_list()).expr();
        let (column, vector) = if is_value(left) { (right, left) } else { (left, right) };
        Some(Self { metric, clause, distance, column: without_cast(column), vector })
    }

    /// Returns true if an expression rises with the distance, and false if it falls.
    fn rises(&self, expression: Tree<'a>, statement: &Statement<'a>) -> Option<bool> {
        if expression.equals(self.distance) {
            return Some(true);
        }
        let operator = expression.downcast::<pg_sys::OpExpr>()?;
        let function = operator.function().to_u32();
        let operands = operator.args().to_vec();
        let (inner, other, is_left) = match operands[..] {
            [inner] if function == pg_sys::F_FLOAT8UM => return self.rises(inner, statement).map(|rises| !rises),
            [left, right] if is_value(right) => (left, right, true),
            [left, right] if is_value(left) => (right, left, false),
            _ => return None,
        };
        let keeps_direction = match function {
            pg_sys::F_FLOAT8PL => true,
            pg_sys::F_FLOAT8MI => is_left,
            pg_sys::F_FLOAT8MUL => {
                let factor = statement.fold(Known::check(other)?).ok()?.node();
                let factor = f64::from_bits(factor.downcast::<pg_sys::Const>()?.constvalue().value() as u64);
                factor.is_normal().then_some(factor > 0.0)?
            }
            _ => return None,
        };
        Some(self.rises(inner, statement)? == keeps_direction)
    }

    /// Whether a condition that holds for some distance also holds for all smaller ones.
    fn is_threshold(&self, condition: Tree<'a>, statement: &Statement<'a>) -> bool {
        use pg_sys::{
            F_FLOAT8GE, F_FLOAT8GT, F_FLOAT8LE, F_FLOAT8LT, F_FLOAT84GE, F_FLOAT84GT, F_FLOAT84LE, F_FLOAT84LT,
        };
        let Some(operator) = condition.downcast::<pg_sys::OpExpr>() else { return false };
        let is_less = match operator.function().to_u32() {
            F_FLOAT8LT | F_FLOAT8LE | F_FLOAT84LT | F_FLOAT84LE => true,
            F_FLOAT8GT | F_FLOAT8GE | F_FLOAT84GT | F_FLOAT84GE => false,
            _ => return false,
        };
        match operator.args().to_vec()[..] {
            [left, right] if is_value(right) => self.rises(left, statement) == Some(is_less),
            [left, right] if is_value(left) => self.rises(right, statement) == Some(!is_less),
            _ => false,
        }
    }
}

/// Whether an expression has one value for the whole query. It may be a subquery that depends on nothing outside it.
fn is_value(expression: Tree) -> bool {
    let is_independent = match without_cast(expression).downcast::<pg_sys::SubLink>() {
        Some(link) if link.sub_link_type() == pg_sys::SubLinkType::EXPR_SUBLINK => {
            let has_with_or_locks = link.subselect().walk(|found, _| match found.downcast::<pg_sys::Query>() {
                Some(query) if !query.row_marks().is_empty() => Step::Found,
                Some(query) if query.rtable().iter().any(|entry| entry.rtekind() == pg_sys::RTEKind::RTE_CTE) => {
                    Step::Found
                }
                _ => Step::Into,
            });
            !has_with_or_locks && link.subselect().expect_kind::<pg_sys::Query>().outer_references() == 0
        }
        _ => Known::check(expression).is_some(),
    };
    is_independent && !expression.has_volatile_functions()
}

/// Removes the casts that keep the elements of a vector: those from a domain, and those of pgvector to `real[]`.
fn without_cast(expression: Tree) -> Tree {
    if let Some(relabel) = expression.downcast::<pg_sys::RelabelType>() {
        return without_cast(relabel.arg());
    }
    match expression.downcast::<pg_sys::FuncExpr>() {
        Some(call) if call.funcresulttype() == pg_sys::FLOAT4ARRAYOID && !call.args().is_empty() => {
            let argument = call.args().at(0);
            let from = argument.type_oid();
            let is_cast = crate::pg::cast::function(from, pg_sys::FLOAT4ARRAYOID) == Some(call.funcid());
            if is_cast && vector_type(from).is_some() { without_cast(argument) } else { expression }
        }
        _ => expression,
    }
}

fn vector_type(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    convert::column_type(type_oid, -1)
        .ok()
        .filter(|ty| matches!(ty, ColumnType::Float4Array | ColumnType::Vector { .. }))
}

/// Returns a query vector as an expression of a vector type, with the conversion that the operators apply.
fn as_value(vector: Tree) -> Option<(Tree, ColumnType)> {
    let vector = without_cast(vector).copy();
    let from = vector.type_oid();
    if let Some(ty) = vector_type(from) {
        return Some((vector, ty));
    }
    // A cast is tried in a subtransaction, in which a subquery must not start.
    Known::check(vector)?;
    if from == pg_sys::TEXTOID {
        let parse = functions::of_extension(c"to_vector", &[from])?;
        // SAFETY: that function takes a text and returns `real[]`.
        let call = unsafe { vector.builder().call(parse.to_u32(), pg_sys::FLOAT4ARRAYOID, &[vector]) };
        return Some((call, ColumnType::Float4Array));
    }
    Some((vector.cast_to(pg_sys::FLOAT4ARRAYOID)?, ColumnType::Float4Array))
}

impl<'a> Statement<'a> {
    /// Deparses the outermost query as a search. `with` is its WITH clause.
    pub fn search(&mut self, nearest: &Nearest<'a>, with: &Template, at: usize) -> Shippable<Deparsed<'a>> {
        self.fallible("a distance between vectors")?;
        let (query, Nearest { metric, clause, distance, column, vector }) = (self.levels[at].query, *nearest);
        let (order, nulls) = (direction(clause, distance)?, if clause.nulls_first() { "FIRST" } else { "LAST" });
        let is_nearest_first = order == "ASC" && nulls == "LAST";
        let original = query.where_clause();
        let (thresholds, conditions): (Vec<_>, Vec<_>) = joins::conjuncts(original)
            .into_iter()
            .partition(|condition| is_nearest_first && nearest.is_threshold(*condition, self));
        let has_conditions = !conditions.is_empty();
        let filter = has_conditions.then(|| query.builder().and(conditions));
        let set_filter = |filter| query.set_where_clause(filter);
        set_filter(filter);
        let body = self.body(at);
        set_filter(original);
        let body = body?;

        let stored = self.vector(column, at)?;
        let value = is_value(vector).then(|| as_value(vector)).flatten().map(|(expression, ty)| {
            self.values.push(expression);
            (self.values.len() - 1, ty)
        });
        let wanted = match value {
            Some((value, ty)) => Template::from(Piece::Vector(value, ty)),
            None => self.vector(without_cast(vector), at)?,
        };
        let returned = (value.is_some() && Known::check(vector).is_none())
            .then(|| Some((vector, Expr::computed(wanted.clone(), vector_type(vector.type_oid())?))))
            .flatten();
        let mut key = Template::format(&format!("coldfront_{}({{}}, {{}})", metric.function()), &[&stored, &wanted]);
        let estimates: Shippable<Vec<Template>> =
            thresholds.iter().map(|threshold| self.estimate(*threshold, distance, &key)).collect();
        // NaN sorts last, but satisfies a threshold such as `1 - distance > 0.5`.
        let is_computed = |threshold: &Tree| {
            !threshold.expect_kind::<pg_sys::OpExpr>().args().iter().any(|operand| operand.equals(distance))
        };
        if thresholds.iter().any(is_computed) {
            key = Template::format("coldfront_finite({})", &[&key]);
        }
        key.push(&format!(" {order} NULLS {nulls}"));

        let cold = column.downcast::<pg_sys::Var>().and_then(|var| self.cold_column(var, at));
        let mut probing = None;
        if let (Some(vector), Some((relation, attribute)), Some(count)) =
            (value, cold, inspect::row_count(query.limit_count())?)
            && let Ok(estimates) = estimates
            && is_nearest_first
            && !self.has_outer_join
        {
            let mut qualifies = Template::format("{} IS NOT NULL", &[&stored]);
            estimates.iter().for_each(|estimate| qualifies.append(Template::format(" AND {}", &[estimate])));
            let pattern = "{}SELECT 1 FROM (SELECT {} AS qualifies{}) AS c WHERE qualifies";
            probing = Some(Probing {
                table: table_uuid::registered_table(relation).table,
                foreign_table: relation.to_u32(),
                column: catalog::column_name(relation, attribute),
                metric,
                vector,
                count: self.run_time_value(count)?,
                offset: inspect::row_count(query.limit_offset())?.map(|rows| self.run_time_value(rows)).transpose()?,
                candidates: Template::format(pattern, &[with, &qualifies, &body]),
                has_conditions: has_conditions
                    || table_rows::has_policies(query)
                    || self.sources() - self.in_tiered > 1,
            });
        }
        Ok(Deparsed { body, key, thresholds, returned, probing })
    }

    /// Deparses a threshold with the engine's own distance, which is precise enough to decide how far to probe.
    fn estimate(&mut self, part: Tree<'a>, distance: Tree<'a>, key: &Template) -> Shippable<Template> {
        if part.equals(distance) {
            return Ok(key.clone());
        }
        if let Some(known) = Known::check(part) {
            return Ok(self.known_to_compare(known)?.with_storage_type().sql);
        }
        let Some(operator) = part.downcast::<pg_sys::OpExpr>() else {
            return not_shippable("a threshold with a subquery");
        };
        if operator.opno().to_u32() >= pg_sys::FirstNormalObjectId {
            return not_shippable("a threshold with a user-defined operator");
        }
        // The operators of a threshold have the same names in the engine.
        let name = functions::operator_name(operator.opno());
        let operands = operator.args().iter().map(|one| self.estimate(one, distance, key));
        match &operands.collect::<Shippable<Vec<_>>>()?[..] {
            [left, right] => Ok(Template::format(&format!("({{}} {name} {{}})"), &[left, right])),
            operands => Ok(Template::format("(- {})", &[&operands[0]])),
        }
    }

    fn vector(&mut self, expression: Tree<'a>, at: usize) -> Shippable<Template> {
        match self.expression(expression, at)? {
            Expr { ty: ColumnType::Float4Array | ColumnType::Vector { .. }, sql, .. } => Ok(sql),
            _ => not_shippable("a distance between values that are not stored as vectors"),
        }
    }
}
