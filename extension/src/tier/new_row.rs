//! Expresses the new row of an UPDATE in terms of the old row.

use pgrx::{is_a, pg_guard, pg_sys};

use super::view::Side;
use crate::pg::{compat, node};

/// The new row of an UPDATE of one tier.
pub struct NewRow {
    /// Range table index of the target.
    varno: i32,
    /// The tier's attribute number and the new value for each column of the view. Generated columns have no value.
    values: Vec<(i16, Option<*mut pg_sys::Node>)>,
    relation: pg_sys::Oid,
}

impl NewRow {
    /// # Safety
    /// `query` is an UPDATE whose target is the tier.
    pub unsafe fn of(query: *mut pg_sys::Query, side: &Side) -> Self {
        // SAFETY: the relation is open while its descriptor is read.
        unsafe {
            let assigned = node::members::<pg_sys::TargetEntry>((*query).targetList);
            let varno = (*query).resultRelation;
            let relation = pg_sys::RelationIdGetRelation(side.relation);
            let values = side.attributes.iter().map(|attribute| {
                let column = crate::pg::compat::attribute((*relation).rd_att, i32::from(*attribute) - 1);
                if (*column).attgenerated != 0 {
                    return (*attribute, None);
                }
                let new = assigned.iter().find(|target| !(***target).resjunk && (***target).resno == *attribute);
                let value: *mut pg_sys::Node = match new {
                    Some(target) => (**target).expr.cast(),
                    None => pg_sys::makeVar(
                        varno,
                        *attribute,
                        (*column).atttypid,
                        (*column).atttypmod,
                        (*column).attcollation,
                        0,
                    )
                    .cast(),
                };
                (*attribute, Some(value))
            });
            let values = values.collect();
            pg_sys::RelationClose(relation);
            Self { varno, values, relation: side.relation }
        }
    }

    /// Returns the view position and the new value of each column that is not generated.
    pub fn columns(&self) -> Vec<(usize, *mut pg_sys::Node)> {
        // SAFETY: the values are valid expressions of the UPDATE.
        self.values
            .iter()
            .enumerate()
            .filter_map(|(at, (_, value))| value.map(|value| (at, unsafe { node::copy(value) })))
            .collect()
    }

    /// Whether several columns get their values from one subquery.
    pub fn has_multi_assignment(&self) -> bool {
        // SAFETY: the walker only reads.
        self.values.iter().filter_map(|(_, value)| *value).any(|value| unsafe { has_multi_assignment(value) })
    }

    /// Returns the view position if an expression is a bare reference to a column that is not generated.
    ///
    /// # Safety
    /// `expression` belongs to the UPDATE that this row was built from.
    pub unsafe fn column(&self, expression: *mut pg_sys::Node) -> Option<usize> {
        // SAFETY: the tag is checked before the cast.
        unsafe {
            let var = node::cast::<pg_sys::Var, _>(expression, pg_sys::NodeTag::T_Var)?;
            let at = self.values.iter().position(|(known, _)| *known == (*var).varattno)?;
            (self.is_of_new_row(var, 0) && self.values[at].1.is_some()).then_some(at)
        }
    }

    /// Whether a Var at subquery depth `depth` refers to the new row.
    unsafe fn is_of_new_row(&self, var: *mut pg_sys::Var, depth: u32) -> bool {
        // SAFETY: `var` is a valid Var.
        unsafe { (*var).varno == self.varno && (*var).varlevelsup == depth && !compat::is_old(var) }
    }

    /// Replaces the target's columns in `expression` by their new values.
    ///
    /// # Safety
    /// `expression` belongs to the UPDATE that this row was built from.
    pub unsafe fn substitute(&self, expression: *mut pg_sys::Node) -> Result<*mut pg_sys::Node, Unknown> {
        let mut context = Substitution { row: self, depth: 0, unknown: None };
        // SAFETY: `expression` is valid, and `context` outlives the mutator call.
        let out = unsafe { substitute(expression, (&raw mut context).cast()) };
        context.unknown.map_or(Ok(out), Err)
    }

    /// The new value of an attribute.
    unsafe fn value(&self, attribute: i16) -> Result<*mut pg_sys::Node, Unknown> {
        // SAFETY: the relation is open while its expression is built.
        unsafe {
            let (_, value) = self.values.iter().find(|(known, _)| *known == attribute).ok_or(Unknown::WholeRow)?;
            if let Some(value) = *value {
                if pg_sys::contain_volatile_functions(value) {
                    return Err(Unknown::Volatile);
                }
                return Ok(node::copy(value));
            }
            let relation = pg_sys::RelationIdGetRelation(self.relation);
            let generated = pg_sys::build_column_default(relation, i32::from(attribute));
            pg_sys::RelationClose(relation);
            pg_sys::ChangeVarNodes(generated, 1, self.varno, 0);
            self.substitute(generated)
        }
    }
}

/// Why a new value cannot be substituted.
pub enum Unknown {
    WholeRow,
    /// Evaluating the expression again could give a different value from the stored one.
    Volatile,
}

struct Substitution<'a> {
    row: &'a NewRow,
    depth: u32,
    unknown: Option<Unknown>,
}

#[pg_guard]
unsafe extern "C-unwind" fn substitute(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> *mut pg_sys::Node {
    // SAFETY: tags are checked before the casts; the context is the Substitution of this walk.
    unsafe {
        if found.is_null() {
            return found;
        }
        let state = &mut *context.cast::<Substitution>();
        if let Some(var) = node::cast::<pg_sys::Var, _>(found, pg_sys::NodeTag::T_Var)
            && state.row.is_of_new_row(var, state.depth)
        {
            let value = match state.row.value((*var).varattno) {
                Ok(value) => value,
                Err(why) => {
                    state.unknown = Some(why);
                    return found;
                }
            };
            if state.depth > 0 {
                pg_sys::IncrementVarSublevelsUp(value, state.depth as i32, 0);
            }
            return value;
        }
        if let Some(query) = node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
            state.depth += 1;
            let out = pg_sys::query_tree_mutator_impl(query, Some(substitute), context, 0);
            (*context.cast::<Substitution>()).depth -= 1;
            // A substituted value may have introduced sublinks.
            (*out).hasSubLinks = (*out).hasSubLinks || pg_sys::checkExprHasSubLink(out.cast());
            return out.cast();
        }
        pg_sys::expression_tree_mutator_impl(found, Some(substitute), context)
    }
}

unsafe fn has_multi_assignment(value: *mut pg_sys::Node) -> bool {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        node::walk(value, &mut |found, _| {
            let Some(param) = node::cast::<pg_sys::Param, _>(found, pg_sys::NodeTag::T_Param) else {
                // The parameters inside a subquery do not belong to this assignment.
                return if is_a(found, pg_sys::NodeTag::T_Query) { node::Step::Past } else { node::Step::Into };
            };
            let is_one = (*param).paramkind == pg_sys::ParamKind::PARAM_MULTIEXPR;
            if is_one { node::Step::Found } else { node::Step::Past }
        })
    }
}
