//! Two-phase aggregation: a lower query computes partial aggregates, and the original query combines them.
//!
//! The lower query is either one tier of a tiered table, which can compute everything, or a query for the engine, whose
//! abilities [`Inputs`] describes. If that cannot compute an expression, it groups by the expression's inputs. The upper
//! query then evaluates the expression once for each group, and weights it by the group's size.

use pgrx::pg_sys::{self, Aggref, NodeTag as Tag, Query, SortGroupClause, TargetEntry};

use super::{
    combine::{self, Kind},
    statistical_aggregates::Moments,
};
use crate::pg::{
    expressions, node,
    tree::{List, Tree, Walk, or_null},
};

/// The range table index of the lower query.
const LOWER: i32 = 1;
/// The operators `*=` and `*<`, which compare records by their binary images.
const IMAGE_EQUAL: pg_sys::Oid = pg_sys::Oid::from_u32(3188);
const IMAGE_LESS: pg_sys::Oid = pg_sys::Oid::from_u32(3190);

/// The kinds of expression that the lower query may compute. The mutator also visits nodes that are no expressions.
const VALUES: [Tag; 15] = [
    Tag::T_Var,
    Tag::T_OpExpr,
    Tag::T_FuncExpr,
    Tag::T_BoolExpr,
    Tag::T_CaseExpr,
    Tag::T_CoalesceExpr,
    Tag::T_MinMaxExpr,
    Tag::T_NullTest,
    Tag::T_BooleanTest,
    Tag::T_NullIfExpr,
    Tag::T_DistinctExpr,
    Tag::T_ScalarArrayOpExpr,
    Tag::T_RelabelType,
    Tag::T_CoerceViaIO,
    Tag::T_SubscriptingRef,
];

/// What the lower query can compute. Each method takes an expression of the original query.
pub trait Inputs<'a> {
    fn can_group(&mut self, expression: Tree<'a>) -> bool;
    fn can_aggregate(&mut self, call: Tree<'a, Aggref>) -> bool;
    fn may_raise(&self, expression: Tree<'a>) -> bool;
}

/// An output column of the lower query.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A key of the original's GROUP BY, DISTINCT or ORDER BY, with its `ressortgroupref`.
    Key(pg_sys::Index),
    /// A value that must reach the upper query unchanged. Equal values such as 1.0 and 1.00 stay apart.
    Input,
    Partial,
}

/// Divides the expressions of a query between an upper and a lower query.
pub struct Phases<'i, 'a> {
    inputs: Option<&'i mut dyn Inputs<'a>>,
    columns: Vec<(Tree<'a>, Role)>,
    /// Each key, and its replacement in the upper query.
    keys: Vec<(Tree<'a>, Tree<'a>)>,
    /// The original query may skip the current expression for some rows of the lower query.
    is_conditional: bool,
    /// An aggregate of the upper query takes each row of the lower one for a group of real rows.
    needs_groups: bool,
    has_failed: bool,
}

impl<'i, 'a> Phases<'i, 'a> {
    /// `is_filtered` says that the upper query has a WHERE clause.
    pub fn new(inputs: Option<&'i mut dyn Inputs<'a>>, is_filtered: bool) -> Self {
        Self {
            inputs,
            columns: Vec::new(),
            keys: Vec::new(),
            is_conditional: is_filtered,
            needs_groups: is_filtered,
            has_failed: false,
        }
    }

    /// Registers the entries of the target list that these clauses refer to.
    pub fn add_keys(&mut self, query: Tree<'a, Query>, clauses: List<SortGroupClause>) -> Option<()> {
        for clause in clauses {
            let expression = clause.target_in(query.target_list()).expr();
            let upper = match self.inputs {
                Some(_) => self.over_inputs(Some(expression))??,
                None => self.column(expression, Role::Key(clause.tle_sort_group_ref())),
            };
            self.keys.push((expression, upper));
            self.needs_groups = true;
        }
        Some(())
    }

    /// Rewrites an optional expression or list above GROUP BY for the upper query. Returns `None` if that is impossible.
    pub fn lift(&mut self, expression: Option<Tree<'a>>) -> Option<Option<Tree<'a>>> {
        let out = expression.map(|expression| self.lift_node(expression));
        (!self.has_failed).then_some(out)
    }

    fn lift_node(&mut self, found: Tree<'a>) -> Tree<'a> {
        if self.has_failed {
            return found;
        }
        if let Some((_, upper)) = self.keys.iter().find(|(key, _)| key.equals(found)) {
            return upper.copy();
        }
        let lifted = match found.tag() {
            Tag::T_Aggref => self.combine(found.expect_kind()),
            // The query has no groups, or the column is functionally dependent on its keys.
            Tag::T_Var if self.inputs.as_mut().is_none_or(|inputs| inputs.can_group(found)) => {
                Some(self.column(found, Role::Input))
            }
            Tag::T_Var | Tag::T_SubLink => None,
            Tag::T_GroupingFunc if self.inputs.is_some() => None,
            // SAFETY: each replacement has the type of the original.
            _ => Some(unsafe { found.map_children(|child| self.lift_node(child)) }),
        };
        self.has_failed |= lifted.is_none();
        lifted.unwrap_or(found)
    }

    /// Rewrites an expression of single rows to use the largest parts of it that the lower query can group by.
    pub fn over_inputs(&mut self, expression: Option<Tree<'a>>) -> Option<Option<Tree<'a>>> {
        let out = expression.map(|expression| self.node_over_inputs(expression));
        (!self.has_failed).then_some(out)
    }

    fn node_over_inputs(&mut self, found: Tree<'a>) -> Tree<'a> {
        let Some(inputs) = self.inputs.as_mut().filter(|_| !self.has_failed) else { return found };
        let was_conditional = self.is_conditional;
        let may_precompute =
            VALUES.contains(&found.tag()) && found.has_columns() && !(was_conditional && inputs.may_raise(found));
        if may_precompute && inputs.can_group(found) {
            return self.column(found, Role::Input);
        }
        if matches!(found.tag(), Tag::T_Var | Tag::T_SubLink) {
            self.has_failed = true;
            return found;
        }
        self.is_conditional |= expressions::skips_operands(found);
        // SAFETY: each replacement has the type of the original.
        let out = unsafe { found.map_children(|child| self.node_over_inputs(child)) };
        self.is_conditional = was_conditional;
        out
    }

    /// Returns the expressions by whose identical values the lower query groups.
    pub fn inputs(&self) -> Vec<Tree<'a>> {
        self.columns.iter().filter(|(_, role)| *role == Role::Input).map(|(expression, _)| *expression).collect()
    }

    /// Returns a reference to the lower query's column for an expression.
    fn column(&mut self, expression: Tree<'a>, role: Role) -> Tree<'a> {
        let known = self.columns.iter().position(|(other, its_role)| *its_role == role && other.equals(expression));
        let at = known.unwrap_or_else(|| {
            self.columns.push((expression, role));
            self.columns.len() - 1
        });
        expression.builder().var_like(LOWER, at as i16 + 1, expression).node()
    }

    /// Returns the upper query's replacement for an aggregate.
    fn combine(&mut self, call: Tree<'a, Aggref>) -> Option<Tree<'a>> {
        let is_plain = call.agglevelsup() == 0 && call.aggkind() == b'n';
        let is_distinct = !call.aggdistinct().is_empty();
        match combine::kind(call.aggfnoid()).filter(|_| !is_distinct && call.aggorder().is_empty()) {
            _ if !is_plain => None,
            Some(Kind::Average) => {
                let (sum, count) = combine::parts_of_average(call);
                let (sum, count) = (self.combine(sum)?, self.combine(count)?);
                Some(combine::average(call.aggtype(), sum, count))
            }
            Some(kind) if self.can_aggregate(call) => {
                let column = self.column(call.node(), Role::Partial);
                Some(combine::total(kind, call, column, None))
            }
            Some(kind) => self.combine_inputs(call, Some(kind)),
            None if is_distinct => self.combine_inputs(call, None),
            None if call.aggorder().is_empty() => {
                let moments = Moments::of(call)?;
                moments.parts.iter().all(|part| self.can_aggregate(*part)).then_some(())?;
                let columns: Vec<_> =
                    moments.parts.iter().map(|part| self.column(part.node(), Role::Partial)).collect();
                Some(moments.result(&columns))
            }
            None => None,
        }
    }

    fn can_aggregate(&mut self, call: Tree<'a, Aggref>) -> bool {
        self.inputs
            .as_mut()
            .is_none_or(|inputs| inputs.can_aggregate(call) && !(self.is_conditional && inputs.may_raise(call.node())))
    }

    /// Replaces an aggregate whose argument or FILTER only the upper query can evaluate.
    fn combine_inputs(&mut self, call: Tree<'a, Aggref>, kind: Option<Kind>) -> Option<Tree<'a>> {
        self.inputs.as_ref()?;
        self.needs_groups = true;
        let filter = self.over_inputs(call.aggfilter())?;
        let was_conditional = self.is_conditional;
        self.is_conditional |= filter.is_some();
        let copy_with = |arguments: Option<Tree<'a>>, filter: Option<Tree<'a>>| {
            let copy = call.copy();
            // SAFETY: the arguments are those of the call, or have been rewritten with the same types.
            unsafe {
                ((*copy.as_ptr()).args, (*copy.as_ptr()).aggfilter) =
                    (or_null(arguments).cast(), or_null(filter).cast())
            };
            copy
        };
        let unfiltered = copy_with(call.args().node().map(Tree::copy), None);
        let out = match kind {
            Some(kind) if filter.is_some() && self.can_aggregate(unfiltered) => {
                Some(combine::total(kind, call, self.column(unfiltered.node(), Role::Partial), filter))
            }
            _ => self.over_inputs(call.args().node()).and_then(|arguments| {
                let upper = copy_with(arguments, filter);
                match kind {
                    // Duplicates do not matter to these.
                    None | Some(Kind::Extreme) => Some(upper.node()),
                    Some(kind) => {
                        combine::weighted(kind, upper, self.column(combine::count_rows(upper.builder()), Role::Partial))
                    }
                }
            }),
        };
        self.is_conditional = was_conditional;
        out
    }

    /// Turns a copy of the original query into the lower query. Unless `is_grouped`, it keeps its DISTINCT and ORDER BY.
    /// Returns `None` if its single group could be empty where the upper query needs real ones.
    ///
    /// # Safety
    /// `query` is a copy of the query whose expressions were divided.
    pub unsafe fn make_lower(&self, query: Tree<'a, Query>, is_grouped: bool) -> Option<()> {
        let has_keys = self.columns.iter().any(|(_, role)| *role != Role::Partial);
        (has_keys || (!self.needs_groups && !self.columns.is_empty())).then_some(())?;
        let mut reference = query.target_list().iter().map(|entry| entry.ressortgroupref()).max().unwrap_or(0);
        let (build, query) = (query.builder(), query.as_ptr());
        // SAFETY: the query is a private copy, and it gets copies of the expressions.
        unsafe {
            let entry = |at: usize, expression: Tree<'a>, reference, is_junk| {
                let name = node::c_string(&format!("c{}", at + 1));
                let entry = pg_sys::makeTargetEntry(expression.as_ptr().cast(), at as i16 + 1, name, is_junk);
                (*entry).ressortgroupref = reference;
                entry
            };
            let mut entries = Vec::new();
            for (expression, role) in &self.columns {
                let reference = if let Role::Key(reference) = role { *reference } else { 0 };
                entries.push(entry(entries.len(), expression.copy(), reference, false));
            }
            if is_grouped {
                let mut clauses = if self.inputs.is_none() { node::members((*query).groupClause) } else { Vec::new() };
                // The planner takes an input from the first row of its group.
                for (expression, _) in self.columns.iter().filter(|(_, role)| *role == Role::Input) {
                    reference += 1;
                    entries.push(entry(entries.len(), build.row([expression.copy()]), reference, true));
                    let clause = node::make::<SortGroupClause>();
                    ((*clause).tleSortGroupRef, (*clause).eqop, (*clause).sortop) =
                        (reference, IMAGE_EQUAL, IMAGE_LESS);
                    clauses.push(clause);
                }
                (*query).groupClause = node::list(clauses);
                ((*query).groupingSets, (*query).groupDistinct) = (std::ptr::null_mut(), false);
                (*query).hasAggs = self.columns.iter().any(|(_, role)| *role == Role::Partial);
                ((*query).distinctClause, (*query).sortClause) = (std::ptr::null_mut(), std::ptr::null_mut());
                (*query).hasDistinctOn = false;
            }
            (*query).targetList = node::list(entries);
            ((*query).havingQual, (*query).limitCount, (*query).limitOffset) = Default::default();
            (*query).limitOption = pg_sys::LimitOption::LIMIT_OPTION_COUNT;
            ((*query).windowClause, (*query).constraintDeps) = (std::ptr::null_mut(), std::ptr::null_mut());
            ((*query).hasWindowFuncs, (*query).hasTargetSRFs) = (false, false);
        }
        Some(())
    }
}

/// Turns the original query into the upper one, which reads only `lower`.
///
/// # Safety
/// `query` may be modified, and the expressions were rewritten by its [`Phases`].
pub unsafe fn make_upper<'a>(
    query: Tree<'a, Query>,
    lower: Tree<'a, pg_sys::RangeTblEntry>,
    expressions: [Option<Tree<'a>>; 3],
) {
    let (query, [targets, filter, having]) = (query.as_ptr(), expressions.map(or_null));
    // SAFETY: the query is valid, and all references to its former range table are replaced.
    unsafe {
        (*query).rtable = node::list([lower.as_ptr()]);
        (*query).jointree = pg_sys::makeFromExpr(node::list([node::table_ref(LOWER)]), filter);
        ((*query).targetList, (*query).havingQual) = (targets.cast(), having);
        ((*query).rteperminfos, (*query).cteList) = (std::ptr::null_mut(), std::ptr::null_mut());
        (*query).hasRecursive = false;
    }
}

/// Returns the expression whose identical values a key of a lower query groups.
pub fn image_operand<'a>(clause: Tree<'a, SortGroupClause>, entry: Tree<'a, TargetEntry>) -> Option<Tree<'a>> {
    let row = entry.expr().downcast::<pg_sys::RowExpr>()?;
    let is_ours = clause.eqop() == IMAGE_EQUAL && entry.resjunk() && row.location() < 0;
    row.args().last().filter(|_| is_ours)
}
