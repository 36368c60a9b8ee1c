//! Two-phase aggregation: a lower query computes partial aggregates, and the original query combines them.
//!
//! The lower query is either one tier of a tiered table, which can compute everything, or a query for the engine, whose
//! abilities [`Inputs`] describes. If that cannot compute an expression, it groups by the expression's inputs. The upper
//! query then evaluates the expression once for each group, and weights it by the group's size.

use pgrx::{
    pg_guard,
    pg_sys::{self, Aggref, Node, NodeTag as Tag, Query, SortGroupClause, TargetEntry},
};

use super::{
    combine::{self, Kind},
    statistical_aggregates::Moments,
};
use crate::pg::{expressions, node, tree::Tree};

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

/// What the lower query can compute. Each method takes a valid expression of the original query.
pub trait Inputs {
    unsafe fn can_group(&mut self, expression: *mut Node) -> bool;
    unsafe fn can_aggregate(&mut self, call: *mut Aggref) -> bool;
    unsafe fn may_raise(&self, expression: *mut Node) -> bool;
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
pub struct Phases<'a> {
    inputs: Option<&'a mut dyn Inputs>,
    columns: Vec<(*mut Node, Role)>,
    /// Each key, and its replacement in the upper query.
    keys: Vec<(*mut Node, *mut Node)>,
    /// The original query may skip the current expression for some rows of the lower query.
    is_conditional: bool,
    /// An aggregate of the upper query takes each row of the lower one for a group of real rows.
    needs_groups: bool,
    has_failed: bool,
}

impl<'a> Phases<'a> {
    /// `is_filtered` says that the upper query has a WHERE clause.
    pub fn new(inputs: Option<&'a mut dyn Inputs>, is_filtered: bool) -> Self {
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
    ///
    /// # Safety
    /// `clauses` is a list of sort or group clauses of the valid `query`.
    pub unsafe fn add_keys(&mut self, query: *mut Query, clauses: *mut pg_sys::List) -> Option<()> {
        // SAFETY: each clause refers to an entry of the target list.
        unsafe {
            for clause in node::members::<SortGroupClause>(clauses) {
                let expression = (*pg_sys::get_sortgroupclause_tle(clause, (*query).targetList)).expr.cast();
                let upper = match self.inputs {
                    Some(_) => self.over_inputs(expression)?,
                    None => self.column(expression, Role::Key((*clause).tleSortGroupRef)),
                };
                self.keys.push((expression, upper));
                self.needs_groups = true;
            }
        }
        Some(())
    }

    /// Rewrites an expression above GROUP BY for the upper query.
    ///
    /// # Safety
    /// `expression` is null, or an expression or a list of the original query.
    pub unsafe fn lift(&mut self, expression: *mut Node) -> Option<*mut Node> {
        // SAFETY: `expression` is valid, and the context is `self`, as the mutator expects.
        let out = unsafe { lift(expression, (&raw mut *self).cast()) };
        (!self.has_failed).then_some(out)
    }

    /// Rewrites an expression of single rows to use the largest parts of it that the lower query can group by.
    ///
    /// # Safety
    /// `expression` is null, or an expression or a list of the original query.
    pub unsafe fn over_inputs(&mut self, expression: *mut Node) -> Option<*mut Node> {
        // SAFETY: `expression` is valid, and the context is `self`, as the mutator expects.
        let out = unsafe { over_inputs(expression, (&raw mut *self).cast()) };
        (!self.has_failed).then_some(out)
    }

    /// Returns the expressions by whose identical values the lower query groups.
    pub fn inputs(&self) -> Vec<*mut Node> {
        self.columns.iter().filter(|(_, role)| *role == Role::Input).map(|(expression, _)| *expression).collect()
    }

    /// Returns a reference to the lower query's column for an expression.
    unsafe fn column(&mut self, expression: *mut Node, role: Role) -> *mut Node {
        // SAFETY: all expressions are valid, and only their types are read.
        unsafe {
            let is_same = |(other, its_role): &(*mut Node, Role)| {
                *its_role == role && pg_sys::equal((*other).cast(), expression.cast())
            };
            let at = self.columns.iter().position(is_same).unwrap_or_else(|| {
                self.columns.push((expression, role));
                self.columns.len() - 1
            });
            node::var_like(LOWER, at as i16 + 1, expression).cast()
        }
    }

    /// Returns the upper query's replacement for an aggregate.
    unsafe fn combine(&mut self, call: *mut Aggref) -> Option<*mut Node> {
        // SAFETY: `call` is a valid aggregate, and only copies are modified.
        unsafe {
            let is_plain = (*call).agglevelsup == 0 && (*call).aggkind as u8 == b'n';
            let is_distinct = !(*call).aggdistinct.is_null();
            let kind = combine::kind((*call).aggfnoid).filter(|_| !is_distinct && (*call).aggorder.is_null());
            match kind {
                _ if !is_plain => None,
                Some(Kind::Average) => {
                    let (sum, count) = combine::parts_of_average(call);
                    Some(combine::average((*call).aggtype, self.combine(sum)?, self.combine(count)?))
                }
                Some(kind) if self.can_aggregate(call) => {
                    Some(combine::total(kind, call, self.column(call.cast(), Role::Partial), std::ptr::null_mut()))
                }
                Some(kind) => self.combine_inputs(call, Some(kind)),
                None if is_distinct => self.combine_inputs(call, None),
                None if (*call).aggorder.is_null() => {
                    let moments = Moments::of(call)?;
                    moments.parts.iter().all(|part| self.can_aggregate(*part)).then_some(())?;
                    let columns: Vec<_> =
                        moments.parts.iter().map(|part| self.column(part.cast(), Role::Partial)).collect();
                    Some(moments.result(&columns))
                }
                None => None,
            }
        }
    }

    unsafe fn can_aggregate(&mut self, call: *mut Aggref) -> bool {
        let is_conditional = self.is_conditional;
        // SAFETY: `call` is an aggregate of the original query.
        self.inputs.as_mut().is_none_or(|inputs| unsafe {
            inputs.can_aggregate(call) && !(is_conditional && inputs.may_raise(call.cast()))
        })
    }

    /// Replaces an aggregate whose argument or FILTER only the upper query can evaluate.
    unsafe fn combine_inputs(&mut self, call: *mut Aggref, kind: Option<Kind>) -> Option<*mut Node> {
        self.inputs.as_ref()?;
        self.needs_groups = true;
        // SAFETY: `call` is a valid aggregate, and only copies are modified.
        unsafe {
            let filter = self.over_inputs((*call).aggfilter.cast())?;
            let was_conditional = self.is_conditional;
            self.is_conditional |= !filter.is_null();
            let unfiltered: *mut Aggref = node::copy(call);
            (*unfiltered).aggfilter = std::ptr::null_mut();
            let out = match kind {
                Some(kind) if !filter.is_null() && self.can_aggregate(unfiltered) => {
                    Some(combine::total(kind, call, self.column(unfiltered.cast(), Role::Partial), filter))
                }
                _ => self.over_inputs((*call).args.cast()).and_then(|arguments| {
                    ((*unfiltered).args, (*unfiltered).aggfilter) = (arguments.cast(), filter.cast());
                    match kind {
                        // Duplicates do not matter to these.
                        None | Some(Kind::Extreme) => Some(unfiltered.cast()),
                        Some(kind) => {
                            combine::weighted(kind, unfiltered, self.column(combine::count_rows(), Role::Partial))
                        }
                    }
                }),
            };
            self.is_conditional = was_conditional;
            out
        }
    }

    /// Turns a copy of the original query into the lower query. Unless `is_grouped`, it keeps its DISTINCT and ORDER BY.
    /// Returns `None` if its single group could be empty where the upper query needs real ones.
    ///
    /// # Safety
    /// `query` is a copy of the query whose expressions were divided.
    pub unsafe fn make_lower(&self, query: *mut Query, is_grouped: bool) -> Option<()> {
        let has_keys = self.columns.iter().any(|(_, role)| *role != Role::Partial);
        (has_keys || (!self.needs_groups && !self.columns.is_empty())).then_some(())?;
        // SAFETY: the query is a private copy, and it gets copies of the expressions.
        unsafe {
            let originals = node::members::<TargetEntry>((*query).targetList);
            let mut reference = originals.into_iter().map(|entry| (*entry).ressortgroupref).max().unwrap_or(0);
            let entry = |at: usize, expression: *mut Node, reference, is_junk| {
                let name = node::c_string(&format!("c{}", at + 1));
                let entry = pg_sys::makeTargetEntry(expression.cast(), at as i16 + 1, name, is_junk);
                (*entry).ressortgroupref = reference;
                entry
            };
            let mut entries = Vec::new();
            for (expression, role) in &self.columns {
                let reference = if let Role::Key(reference) = role { *reference } else { 0 };
                entries.push(entry(entries.len(), node::copy(*expression), reference, false));
            }
            if is_grouped {
                let mut clauses = if self.inputs.is_none() { node::members((*query).groupClause) } else { Vec::new() };
                // The planner takes an input from the first row of its group.
                for (expression, _) in self.columns.iter().filter(|(_, role)| *role == Role::Input) {
                    reference += 1;
                    entries.push(entry(entries.len(), node::row(vec![node::copy(*expression)]), reference, true));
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
pub unsafe fn make_upper(
    query: *mut Query,
    lower: *mut pg_sys::RangeTblEntry,
    [targets, filter, having]: [*mut Node; 3],
) {
    // SAFETY: the query is valid, and all references to its former range table are replaced.
    unsafe {
        (*query).rtable = node::list([lower]);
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

#[pg_guard]
unsafe extern "C-unwind" fn lift(found: *mut Node, context: *mut std::ffi::c_void) -> *mut Node {
    // SAFETY: tags are checked before the casts; the context is the `Phases` of this walk.
    unsafe {
        let phases = &mut *context.cast::<Phases>();
        if found.is_null() || phases.has_failed {
            return found;
        }
        if let Some((_, upper)) = phases.keys.iter().find(|(key, _)| pg_sys::equal((*key).cast(), found.cast())) {
            return node::copy(*upper);
        }
        let lifted = match (*found).type_ {
            Tag::T_Aggref => phases.combine(found.cast()),
            // The query has no groups, or the column is functionally dependent on its keys.
            Tag::T_Var if phases.inputs.as_mut().is_none_or(|inputs| inputs.can_group(found)) => {
                Some(phases.column(found, Role::Input))
            }
            Tag::T_Var | Tag::T_SubLink => None,
            Tag::T_GroupingFunc if phases.inputs.is_some() => None,
            _ => Some(pg_sys::expression_tree_mutator_impl(found, Some(lift), context)),
        };
        (*context.cast::<Phases>()).has_failed |= lifted.is_none();
        lifted.unwrap_or(found)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn over_inputs(found: *mut Node, context: *mut std::ffi::c_void) -> *mut Node {
    // SAFETY: the context is the `Phases` of this walk, and only expressions reach its `Inputs`.
    unsafe {
        let phases = context.cast::<Phases>();
        let (was_conditional, Some(inputs)) = ((*phases).is_conditional, &mut (*phases).inputs) else { return found };
        if found.is_null() || (*phases).has_failed {
            return found;
        }
        let tag = (*found).type_;
        let is_value = VALUES.contains(&tag);
        let may_precompute =
            is_value && pg_sys::contain_var_clause(found) && !(was_conditional && inputs.may_raise(found));
        if may_precompute && inputs.can_group(found) {
            return (*phases).column(found, Role::Input);
        }
        if matches!(tag, Tag::T_Var | Tag::T_SubLink) {
            (*phases).has_failed = true;
            return found;
        }
        (*phases).is_conditional |= expressions::skips_operands(Tree::new(found));
        let out = pg_sys::expression_tree_mutator_impl(found, Some(over_inputs), context);
        (*phases).is_conditional = was_conditional;
        out
    }
}
