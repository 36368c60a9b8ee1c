//! Pushes down the shippable part of a query that groups rows. The engine filters the rows, groups them by the inputs
//! of the other expressions and computes partial aggregates. PostgreSQL finishes the query on those groups.

use pgrx::pg_sys::{self, Aggref, Node, Query};

use crate::{
    deparse::{
        constants, joins,
        query::refuse_query,
        raising::{self, Values},
        shape::Shape,
        statement::{Options, Statement},
    },
    pg::{catalog, compat, node, tree::Tree},
    tier::partial::{self, Inputs, Phases},
};

/// Beyond this share of distinct values, groups are not much fewer than rows.
const DISTINCT_FRACTION_MAX: f32 = 0.5;

/// Tries expressions on a statement whose SQL is discarded.
struct Trial<'a> {
    statement: Statement<'a>,
    at: usize,
    /// The FROM clause can fail, and PostgreSQL computes the columns of a subquery only where they are used.
    has_raising_input: bool,
}

impl Trial<'_> {
    /// Whether an input is a column with so many distinct values that grouping by it would save little.
    unsafe fn rarely_repeats(&self, input: *mut Node) -> bool {
        // SAFETY: the input is an expression of the query.
        let var = unsafe { Tree::new(input) }.downcast::<pg_sys::Var>();
        var.and_then(|var| Some((var.vartype(), self.statement.cold_column(var, self.at)?))).is_some_and(
            |(ty, (table, attribute))| match catalog::distinct_fraction(table, attribute) {
                Some(fraction) => fraction >= DISTINCT_FRACTION_MAX,
                None => matches!(ty, pg_sys::FLOAT8OID | pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID),
            },
        )
    }
}

/// Whether workers could share the rows of a foreign scan with the same conditions. They cannot share groups.
unsafe fn may_scan_in_parallel(query: *mut Query, trial: &Trial, conditions: &[(*mut Node, bool)]) -> bool {
    // SAFETY: the query is valid, and the setting is a plain variable of this process.
    unsafe {
        let statement = &trial.statement;
        pg_sys::max_parallel_workers_per_gather > 0
            && statement.sources() - statement.in_tiered == 1
            && conditions.iter().all(|(one, _)| compares_columns(*one))
            && pg_sys::max_parallel_hazard(query) as u8 == pg_sys::PROPARALLEL_SAFE
    }
}

impl Inputs for Trial<'_> {
    unsafe fn can_group(&mut self, expression: *mut Node) -> bool {
        let sub_selects = self.statement.sub_selects;
        // SAFETY: the expression belongs to the query at this level.
        let key = unsafe { self.statement.image_key(Tree::new(expression), self.at) };
        key.is_ok_and(|key| !key.is_known()) && self.statement.sub_selects == sub_selects
    }

    unsafe fn can_aggregate(&mut self, call: *mut Aggref) -> bool {
        // SAFETY: the call belongs to the query at this level.
        unsafe { self.statement.aggregate(Tree::new(call), self.at) }.is_ok_and(|value| value.can_be_returned())
    }

    unsafe fn may_raise(&self, expression: *mut Node) -> bool {
        // SAFETY: the expression is valid.
        self.has_raising_input || unsafe { raising::may_raise(Tree::new(expression), Values::Examined) }
    }
}

/// Returns a query with the same result, and the subquery of it that is meant for the engine.
///
/// # Safety
/// `query` is a valid SELECT.
pub unsafe fn divide(query: *mut Query, options: Options) -> Option<(*mut Query, *mut Query)> {
    // SAFETY: the query is valid, and only copies are modified.
    unsafe {
        let is_grouped = (*query).hasAggs || !(*query).groupClause.is_null() || !(*query).havingQual.is_null();
        let is_distinct = !(*query).distinctClause.is_null() && !(*query).hasDistinctOn && !(*query).hasWindowFuncs;
        // A volatile function must be called for each row.
        if !(is_grouped || is_distinct)
            || !(*query).groupingSets.is_null()
            || pg_sys::contain_volatile_functions(query.cast())
        {
            return None;
        }
        let upper = compat::flatten_groups(node::copy(query))?;
        let lower: *mut Query = node::copy(upper);
        // Only the upper query will have these.
        ((*lower).hasTargetSRFs, (*lower).constraintDeps) = (false, std::ptr::null_mut());
        refuse_query(Tree::new(lower)).ok()?;
        let mut statement = Statement::new(Shape::check(Tree::new(lower)).ok()?, options);
        let at = statement.enter(Tree::new(lower), None);
        statement.with_clause(at).and_then(|_| statement.relations(at)).ok()?;
        let is_self_join = statement.reads_a_table_twice();
        let mut trial = Trial { statement, at, has_raising_input: input_may_raise(lower) };

        let conditions = joins::conjuncts(Tree::new(lower).where_clause());
        let is_shippable: Vec<bool> =
            conditions.iter().map(|one| trial.statement.condition(*one, at).is_ok()).collect();
        let is_filtered = is_shippable.contains(&false);
        // A self-join often multiplies the rows, so PostgreSQL should filter them first.
        if is_filtered && is_self_join {
            return None;
        }
        // A condition that stays in PostgreSQL may guard one that can fail.
        let goes_down =
            |(one, is_shippable): &(*mut Node, bool)| *is_shippable && !(is_filtered && trial.may_raise(*one));
        let (below, above): (Vec<_>, Vec<_>) =
            conditions.into_iter().map(Tree::as_ptr).zip(is_shippable).partition(goes_down);
        let all = |conditions: Vec<(*mut Node, bool)>| match conditions.is_empty() {
            true => std::ptr::null_mut(),
            false => pg_sys::make_ands_explicit(node::list(conditions.into_iter().map(|(one, _)| one))).cast::<Node>(),
        };

        let mut phases = Phases::new(Some(&mut trial), is_filtered);
        let filter = phases.over_inputs(all(above))?;
        phases.add_keys(lower, if is_grouped { (*lower).groupClause } else { (*lower).distinctClause })?;
        let (targets, having) = (phases.lift((*lower).targetList.cast())?, phases.lift((*lower).havingQual)?);
        phases.make_lower(lower, true)?;
        let inputs = phases.inputs();
        if inputs.into_iter().any(|input| trial.rarely_repeats(input)) && may_scan_in_parallel(query, &trial, &below) {
            return None;
        }
        (*(*lower).jointree).quals = all(below);
        partial::make_upper(upper, node::subquery_entry(lower), [targets, filter, having]);
        Some((upper, lower))
    }
}

unsafe fn input_may_raise(query: *mut Query) -> bool {
    // SAFETY: a shallow copy of the valid query lacks everything but its input, and is only read.
    unsafe {
        let mut from = pg_sys::FromExpr { quals: std::ptr::null_mut(), ..*(*query).jointree };
        let mut input = Query {
            jointree: &raw mut from,
            targetList: std::ptr::null_mut(),
            havingQual: std::ptr::null_mut(),
            ..*query
        };
        (input.limitCount, input.limitOffset, input.windowClause) = Default::default();
        raising::may_raise(Tree::new((&raw mut input).cast()), Values::Examined)
    }
}

/// Whether a part of a query uses columns only in comparisons and aggregates.
pub(super) unsafe fn compares_columns(part: *mut pg_sys::Node) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: tags are checked before the casts.
    unsafe {
        let is_more = |found: *mut pg_sys::Node| match (*found).type_ {
            Tag::T_OpExpr => {
                let function = pg_sys::get_opcode((*found.cast::<pg_sys::OpExpr>()).opno);
                crate::deparse::operators::operator(function).is_none()
                    && ![pg_sys::F_TEXTLIKE, pg_sys::F_TEXTNLIKE].contains(&function.to_u32())
            }
            Tag::T_FuncExpr
            | Tag::T_CaseExpr
            | Tag::T_CoalesceExpr
            | Tag::T_DistinctExpr
            | Tag::T_WindowFunc
            | Tag::T_CoerceViaIO
            | Tag::T_NullIfExpr => true,
            _ => false,
        };
        let mut look = |found: *mut pg_sys::Node, _: u32| match is_more(found) {
            _ if constants::is_known(Tree::new(found)) => node::Step::Past,
            true => node::Step::Found,
            false => node::Step::Into,
        };
        !node::walk(part, &mut look)
    }
}
