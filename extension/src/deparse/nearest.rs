//! Deparses a search for nearest neighbors, which is a query with ORDER BY a distance and LIMIT.
//!
//! The last digits of a distance depend on the order of its sums. The engine's distances therefore only select the rows.
//! PostgreSQL computes the distances of those rows again, sorts by them, and applies any threshold.

use coldfront_core::{ident::TableRef, types::ColumnType, vector::Metric};
use pgrx::pg_sys::{self, Node};
use serde::{Deserialize, Serialize};

use super::{
    constants::Known,
    expression::{Expr, Shippable, not_shippable},
    inspect, joins,
    query::direction,
    statement::Statement,
    template::{Piece, Template},
};
use crate::{
    catalog::{table_uuid, vectors},
    convert,
    pg::{
        catalog,
        node::{self, Step},
    },
};

/// A query that has the form of a search.
#[derive(Clone, Copy)]
pub struct Nearest {
    metric: Metric,
    clause: *mut pg_sys::SortGroupClause,
    distance: *mut Node,
    /// The operand that varies by row, and the query vector.
    column: *mut Node,
    vector: *mut Node,
}

/// The parts of a search that have been deparsed.
pub struct Deparsed {
    pub body: Template,
    /// The first term of ORDER BY.
    pub key: Template,
    /// The conditions that reject only distant rows, and that PostgreSQL can therefore apply after LIMIT.
    pub thresholds: Vec<*mut Node>,
    /// A query vector that comes from a subquery. The engine returns it, so that the subquery runs only once.
    pub returned: Option<(*mut Node, Expr)>,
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

impl Nearest {
    /// # Safety
    /// `query` is a valid query tree that outlives the result.
    pub unsafe fn of(query: *mut pg_sys::Query) -> Option<Self> {
        // SAFETY: the query is valid, and it has a sort clause if it is sorted by a distance.
        unsafe {
            let is_plain = !((*query).hasAggs || (*query).hasWindowFuncs || (*query).limitCount.is_null())
                && [(*query).groupClause, (*query).groupingSets, (*query).distinctClause]
                    .iter()
                    .all(|list| list.is_null())
                && (*query).havingQual.is_null()
                && (*query).setOperations.is_null();
            let (metric, [left, right]) = is_plain.then(|| vectors::sorting_distance(query))??;
            let clause = node::members::<pg_sys::SortGroupClause>((*query).sortClause)[0];
            let distance = pg_sys::get_sortgroupclause_expr(clause, (*query).targetList);
            let (column, vector) = if is_value(left) { (right, left) } else { (left, right) };
            Some(Self { metric, clause, distance, column: without_cast(column), vector })
        }
    }

    /// Returns true if an expression rises with the distance, and false if it falls.
    unsafe fn rises(&self, expression: *mut Node, statement: &Statement) -> Option<bool> {
        // SAFETY: each cast follows a check of the tag, and the operands of these operators are double precision.
        unsafe {
            if pg_sys::equal(expression.cast(), self.distance.cast()) {
                return Some(true);
            }
            let operator = node::cast::<pg_sys::OpExpr>(expression)?;
            let function = pg_sys::get_opcode((*operator).opno).to_u32();
            let operands = node::members::<Node>((*operator).args);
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
                    let factor = f64::from_bits((*node::cast::<pg_sys::Const>(factor)?).constvalue.value() as u64);
                    factor.is_normal().then_some(factor > 0.0)?
                }
                _ => return None,
            };
            Some(self.rises(inner, statement)? == keeps_direction)
        }
    }

    /// Whether a condition that holds for some distance also holds for all smaller ones.
    unsafe fn is_threshold(&self, condition: *mut Node, statement: &Statement) -> bool {
        use pg_sys::{
            F_FLOAT8GE, F_FLOAT8GT, F_FLOAT8LE, F_FLOAT8LT, F_FLOAT84GE, F_FLOAT84GT, F_FLOAT84LE, F_FLOAT84LT,
        };
        // SAFETY: the cast follows a check of the tag.
        unsafe {
            let Some(operator) = node::cast::<pg_sys::OpExpr>(condition) else { return false };
            let is_less = match pg_sys::get_opcode((*operator).opno).to_u32() {
                F_FLOAT8LT | F_FLOAT8LE | F_FLOAT84LT | F_FLOAT84LE => true,
                F_FLOAT8GT | F_FLOAT8GE | F_FLOAT84GT | F_FLOAT84GE => false,
                _ => return false,
            };
            match node::members::<Node>((*operator).args)[..] {
                [left, right] if is_value(right) => self.rises(left, statement) == Some(is_less),
                [left, right] if is_value(left) => self.rises(right, statement) == Some(!is_less),
                _ => false,
            }
        }
    }
}

/// Whether an expression has one value for the whole query. It may be a subquery that depends on nothing outside it.
unsafe fn is_value(expression: *mut Node) -> bool {
    // SAFETY: the expression is valid, and each cast follows a check of the tag.
    unsafe {
        let is_independent = match node::cast::<pg_sys::SubLink>(without_cast(expression)) {
            Some(link) if (*link).subLinkType == pg_sys::SubLinkType::EXPR_SUBLINK => {
                let has_with_or_locks =
                    node::walk((*link).subselect, &mut |found, _| match node::cast::<pg_sys::Query>(found) {
                        Some(query) if !(*query).rowMarks.is_null() => Step::Found,
                        Some(query)
                            if node::members::<pg_sys::RangeTblEntry>((*query).rtable)
                                .into_iter()
                                .any(|entry| (*entry).rtekind == pg_sys::RTEKind::RTE_CTE) =>
                        {
                            Step::Found
                        }
                        _ => Step::Into,
                    });
                !has_with_or_locks && node::outer_references((*link).subselect.cast()) == 0
            }
            _ => Known::check(expression).is_some(),
        };
        is_independent && !pg_sys::contain_volatile_functions(expression)
    }
}

/// Removes the casts that keep the elements of a vector: those from a domain, and those of pgvector to `real[]`.
unsafe fn without_cast(expression: *mut Node) -> *mut Node {
    // SAFETY: each cast follows a check of the tag, and a cast function has an argument.
    unsafe {
        if let Some(relabel) = node::cast::<pg_sys::RelabelType>(expression) {
            return without_cast((*relabel).arg.cast());
        }
        match node::cast::<pg_sys::FuncExpr>(expression) {
            Some(call) if (*call).funcresulttype == pg_sys::FLOAT4ARRAYOID && !(*call).args.is_null() => {
                let argument = node::members::<Node>((*call).args)[0];
                let from = pg_sys::exprType(argument);
                let is_cast = crate::pg::cast::function(from, pg_sys::FLOAT4ARRAYOID) == Some((*call).funcid);
                if is_cast && vector_type(from).is_some() { without_cast(argument) } else { expression }
            }
            _ => expression,
        }
    }
}

fn vector_type(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    convert::column_type(type_oid, -1)
        .ok()
        .filter(|ty| matches!(ty, ColumnType::Float4Array | ColumnType::Vector { .. }))
}

/// Returns a query vector as an expression of a vector type, with the conversion that the operators apply.
unsafe fn as_value(vector: *mut Node) -> Option<(*mut Node, ColumnType)> {
    // SAFETY: the expression is valid, and only a copy of it is used.
    unsafe {
        let vector = node::copy(without_cast(vector));
        let from = pg_sys::exprType(vector);
        if let Some(ty) = vector_type(from) {
            return Some((vector, ty));
        }
        // A cast is tried in a subtransaction, in which a subquery must not start.
        Known::check(vector)?;
        if from == pg_sys::TEXTOID {
            let parse = catalog::extension_function(c"to_vector", &[from])?;
            return Some((node::call(parse.to_u32(), pg_sys::FLOAT4ARRAYOID, &[vector]), ColumnType::Float4Array));
        }
        let (context, form) = (pg_sys::CoercionContext::COERCION_EXPLICIT, pg_sys::CoercionForm::COERCE_EXPLICIT_CAST);
        let cast = pg_sys::coerce_to_target_type(
            std::ptr::null_mut(),
            vector,
            from,
            pg_sys::FLOAT4ARRAYOID,
            -1,
            context,
            form,
            -1,
        );
        (!cast.is_null()).then_some((cast, ColumnType::Float4Array))
    }
}

impl Statement {
    /// Deparses the outermost query as a search. `with` is its WITH clause.
    ///
    /// # Safety
    /// `nearest` describes the query at level `at`, which the planner owns.
    pub unsafe fn search(&mut self, nearest: &Nearest, with: &Template, at: usize) -> Shippable<Deparsed> {
        self.fallible("a distance between vectors")?;
        // SAFETY: the query is valid. Its WHERE clause is replaced only while the body is deparsed.
        unsafe {
            let (query, Nearest { metric, clause, distance, column, vector }) = (self.levels[at].query, *nearest);
            let (order, nulls) = (direction(clause, distance)?, if (*clause).nulls_first { "FIRST" } else { "LAST" });
            let is_nearest_first = order == "ASC" && nulls == "LAST";
            let original = (*(*query).jointree).quals;
            let (thresholds, conditions): (Vec<_>, Vec<_>) = joins::conjuncts(original)
                .into_iter()
                .partition(|condition| is_nearest_first && nearest.is_threshold(*condition, self));
            let has_conditions = !conditions.is_empty();
            (*(*query).jointree).quals = match has_conditions {
                true => pg_sys::make_ands_explicit(node::list(conditions)).cast(),
                false => std::ptr::null_mut(),
            };
            let body = self.body(at);
            (*(*query).jointree).quals = original;
            let body = body?;

            let stored = self.vector(column, at)?;
            let value = is_value(vector).then(|| as_value(vector)).flatten().map(|(expression, ty)| {
                self.values.push(expression);
                (self.values.len() - 1, ty)
            });
            let wanted = match value {
                Some((value, ty)) => Template(vec![Piece::Vector(value, ty)]),
                None => self.vector(without_cast(vector), at)?,
            };
            let returned = (value.is_some() && Known::check(vector).is_none())
                .then(|| Some((vector, Expr::computed(wanted.clone(), vector_type(pg_sys::exprType(vector))?))))
                .flatten();
            let mut key =
                Template::format(&format!("coldfront_{}({{}}, {{}})", metric.function()), &[&stored, &wanted]);
            let estimates: Shippable<Vec<Template>> =
                thresholds.iter().map(|threshold| self.estimate(*threshold, distance, &key)).collect();
            // NaN sorts last, but satisfies a threshold such as `1 - distance > 0.5`.
            let is_computed = |threshold: &*mut Node| {
                !pg_sys::list_member((*threshold.cast::<pg_sys::OpExpr>()).args, distance.cast())
            };
            if thresholds.iter().any(is_computed) {
                key = Template::format("coldfront_finite({})", &[&key]);
            }
            key.push(&format!(" {order} NULLS {nulls}"));

            let cold = node::cast::<pg_sys::Var>(column).and_then(|var| self.cold_column(&*var, at));
            let mut probing = None;
            if let (Some(vector), Some((relation, attribute)), Some(count)) =
                (value, cold, inspect::row_count((*query).limitCount)?)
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
                    offset: inspect::row_count((*query).limitOffset)?
                        .map(|rows| self.run_time_value(rows))
                        .transpose()?,
                    candidates: Template::format(pattern, &[with, &qualifies, &body]),
                    has_conditions: has_conditions || self.sources() - self.in_tiered > 1,
                });
            }
            Ok(Deparsed { body, key, thresholds, returned, probing })
        }
    }

    /// Deparses a threshold with the engine's own distance, which is precise enough to decide how far to probe.
    unsafe fn estimate(&mut self, part: *mut Node, distance: *mut Node, key: &Template) -> Shippable<Template> {
        // SAFETY: `part` belongs to a threshold, whose operators have the same names in the engine.
        unsafe {
            if pg_sys::equal(part.cast(), distance.cast()) {
                return Ok(key.clone());
            }
            if let Some(known) = Known::check(part) {
                return Ok(self.known_to_compare(known)?.with_storage_type().sql);
            }
            let Some(operator) = node::cast::<pg_sys::OpExpr>(part) else {
                return not_shippable("a threshold with a subquery");
            };
            if (*operator).opno.to_u32() >= pg_sys::FirstNormalObjectId {
                return not_shippable("a threshold with a user-defined operator");
            }
            let name = catalog::text(pg_sys::get_opname((*operator).opno));
            let operands = node::members((*operator).args).into_iter().map(|one| self.estimate(one, distance, key));
            match &operands.collect::<Shippable<Vec<_>>>()?[..] {
                [left, right] => Ok(Template::format(&format!("({{}} {name} {{}})"), &[left, right])),
                operands => Ok(Template::format("(- {})", &[&operands[0]])),
            }
        }
    }

    unsafe fn vector(&mut self, expression: *mut Node, at: usize) -> Shippable<Template> {
        // SAFETY: the expression belongs to the query at level `at`.
        match unsafe { self.expression(expression, at) }? {
            Expr { ty: ColumnType::Float4Array | ColumnType::Vector { .. }, sql, .. } => Ok(sql),
            _ => not_shippable("a distance between values that are not stored as vectors"),
        }
    }
}
