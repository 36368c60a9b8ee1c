//! Prepares a statement that uses the system columns of a real table.
//!
//! The `ctid` that a client gets can have a tag, which the TID inside the executor lacks. If `WHERE ctid = $1` compared
//! the two directly, it would not find the row. A value whose row has moved would also match nothing, instead of
//! raising an error.
//!
//! A value that the statement compares with a `ctid` passes through `_checked_ctid()` and `_untagged_ctid()`, and a `ctid`
//! that it uses in any other way through `_shown_ctid()`. [`super::ctids`] has the rules of these functions.

use std::ffi::c_void;

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, NodeTag as Tag, Oid, Query},
};

use super::{ctids, xmin};
use crate::{
    catalog::real_tables,
    error::OrRaise,
    pg::{
        catalog,
        node::{self, Step},
    },
    txn::joint,
};

const CTID: i16 = pg_sys::SelfItemPointerAttributeNumber as i16;
const XMIN: i16 = pg_sys::MinTransactionIdAttributeNumber as i16;

struct Rewriter {
    to_output: Oid,
    check: Oid,
    untag: Oid,
    /// The enclosing queries, of which the innermost comes last.
    queries: Vec<*mut Query>,
    /// The table that a `tid` from a subquery belongs to, if the statement uses the `ctid` of no other.
    only_table: Option<Oid>,
}

#[pg_guard]
pub unsafe extern "C-unwind" fn prepare(statement: *mut Query) {
    let mut tables = Vec::new();
    // SAFETY: the planner owns the tree, and each cast follows a check of the tag.
    unsafe {
        // The parser has listed the columns that each query uses, to check their privileges.
        let mut visit = |query: *mut Query| {
            for info in node::members::<pg_sys::RTEPermissionInfo>((*query).rteperminfos) {
                let uses = |column: i16| {
                    let member = i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber;
                    pg_sys::bms_is_member(member, (*info).selectedCols)
                };
                if uses(XMIN) {
                    xmin::note_use();
                }
                if uses(CTID) && !tables.contains(&(*info).relid) {
                    tables.push((*info).relid);
                }
            }
            // Policies need no privileges.
            for entry in node::members::<pg_sys::RangeTblEntry>((*query).rtable) {
                let policies = (*entry).securityQuals;
                if !policies.is_null() && !tables.contains(&(*entry).relid) && node::mentions_ctid(policies.cast()) {
                    tables.push((*entry).relid);
                }
            }
        };
        let entries = node::members::<pg_sys::RangeTblEntry>((*statement).rtable);
        if (*statement).hasSubLinks
            || !(*statement).cteList.is_null()
            || entries.into_iter().any(|entry| !(*entry).subquery.is_null())
        {
            node::walk(statement.cast(), &mut |found, _| {
                node::cast::<pg_sys::Query>(found).into_iter().for_each(&mut visit);
                Step::Into
            });
        } else {
            visit(statement);
        }
        let function = |name, ty| catalog::extension_function(name, &[ty, pg_sys::OIDOID, pg_sys::INTERNALOID]);
        if tables.iter().any(|table| may_have_moved_rows(*table))
            && let Some(to_output) = function(c"_shown_ctid", pg_sys::TIDOID)
            && let Some(check) = function(c"_checked_ctid", pg_sys::ANYELEMENTOID)
            && let Some(untag) = function(c"_untagged_ctid", pg_sys::ANYELEMENTOID)
        {
            let only_table = tables.first().copied().filter(|_| tables.len() == 1);
            *statement = *Rewriter { to_output, check, untag, queries: Vec::new(), only_table }.query(statement);
        }
    }
}

fn has_real_member(table: Oid) -> bool {
    !ctids::real_members(table).is_empty()
}

/// A client may have saved the `ctid` of a cold row before its table became a heap table again.
fn may_have_moved_rows(table: Oid) -> bool {
    let is_concerned = |member| real_tables::is_real_table(member) || joint::was_untiered(member).or_raise();
    catalog::with_descendants(table, pg_sys::NoLock).into_iter().any(is_concerned)
}

#[pg_guard]
unsafe extern "C-unwind" fn mutate(found: *mut Node, rewriter: *mut c_void) -> *mut Node {
    // SAFETY: the context is the rewriter that has called the mutator.
    unsafe { if found.is_null() { found } else { (*rewriter.cast::<Rewriter>()).node(found) } }
}

impl Rewriter {
    unsafe fn query(&mut self, query: *mut Query) -> *mut Query {
        self.queries.push(query);
        // SAFETY: the query is valid, and the mutator copies it.
        let copy = unsafe { pg_sys::query_tree_mutator_impl(query, Some(mutate), std::ptr::from_mut(self).cast(), 0) };
        self.queries.pop();
        copy
    }

    unsafe fn node(&mut self, found: *mut Node) -> *mut Node {
        // SAFETY: each cast follows a check of the tag, and a node is copied before it is changed.
        unsafe {
            match (*found).type_ {
                Tag::T_Query => return self.query(found.cast()).cast(),
                Tag::T_Var if self.table_of(found).is_some_and(has_real_member) => {
                    let table = node::copy(found.cast::<pg_sys::Var>());
                    ((*table).varattno, (*table).vartype) = (pg_sys::TableOidAttributeNumber as i16, pg_sys::OIDOID);
                    (*table).varattnosyn = (*table).varattno;
                    return call(self.to_output, found, table.cast());
                }
                Tag::T_OpExpr | Tag::T_DistinctExpr | Tag::T_ScalarArrayOpExpr => {
                    if let Some(checked) = self.comparison(found) {
                        return checked;
                    }
                }
                _ => {}
            }
            pg_sys::expression_tree_mutator_impl(found, Some(mutate), std::ptr::from_mut(self).cast())
        }
    }

    /// Returns the table whose `ctid` an expression is, or the text of whose `ctid` it is.
    unsafe fn table_of(&self, expression: *mut Node) -> Option<Oid> {
        // SAFETY: each cast follows a check of the tag, and a Var refers to an entry of an enclosing query.
        unsafe {
            let column = node::cast::<pg_sys::CoerceViaIO>(expression).map_or(expression, |cast| (*cast).arg.cast());
            let var = node::cast::<pg_sys::Var>(column)?.as_ref().filter(|var| var.varattno == CTID)?;
            let query = self.queries.iter().rev().nth(var.varlevelsup as usize)?;
            let entry = *node::members::<pg_sys::RangeTblEntry>((**query).rtable).get(var.varno as usize - 1)?;
            Some((*entry).relid)
        }
    }

    /// Rewrites the call of an operator, if it tests TIDs for equality.
    unsafe fn comparison(&mut self, found: *mut Node) -> Option<*mut Node> {
        // SAFETY: the node is one of the calls that `parts` accepts, and only its copy is changed.
        unsafe {
            let (operator, list) = parts(found);
            let mut operands: [*mut Node; 2] = node::members(*list).try_into().ok()?;
            let function = pg_sys::get_opcode(operator).to_u32();
            let is_tid = [pg_sys::F_TIDEQ, pg_sys::F_TIDNE].contains(&function);
            if !is_tid && ![pg_sys::F_TEXTEQ, pg_sys::F_TEXTNE].contains(&function) {
                return None;
            }
            let (column, value) = match operands.map(|operand| self.table_of(operand)) {
                [Some(_), Some(_)] => return Some(found),
                [Some(table), None] => (Some(table), 1),
                [None, Some(table)] => (Some(table), 0),
                [None, None] => (None, operands.iter().rposition(|operand| is_tid && is_given(*operand))?),
            };
            let table = column.or(self.only_table).filter(|table| may_have_moved_rows(*table))?;
            let table = pg_sys::makeConst(pg_sys::OIDOID, -1, pg_sys::InvalidOid, 4, table.into(), false, true);
            let (checked, copy) = (call(self.check, self.node(operands[value]), table.cast()), node::copy(found));
            let is_checked_first = is_given(operands[value]);
            if !is_checked_first {
                operands[value] = checked;
            }
            // The column stays as it is, so that heap partitions keep their TID scans.
            operands[value] = call(self.untag, operands[value], table.cast());
            if column.is_none() {
                operands[1 - value] = call(self.untag, self.node(operands[1 - value]), table.cast());
            }
            *parts(copy).1 = node::list(operands);
            // A condition of its own runs once, before the statement can return the same TID. A list also stays hashable.
            Some(match is_checked_first {
                true => pg_sys::make_andclause(node::list([always_true(checked), copy])).cast(),
                false => copy,
            })
        }
    }
}

/// Returns the operator and the operands of an OpExpr, a DistinctExpr or a ScalarArrayOpExpr.
unsafe fn parts(call: *mut Node) -> (Oid, *mut *mut pg_sys::List) {
    // SAFETY: the first two share their struct.
    unsafe {
        match node::cast::<pg_sys::ScalarArrayOpExpr>(call) {
            Some(call) => ((*call).opno, &raw mut (*call).args),
            None => ((*call.cast::<pg_sys::OpExpr>()).opno, &raw mut (*call.cast::<pg_sys::OpExpr>()).args),
        }
    }
}

/// Builds `(value IS NULL) IS NOT UNKNOWN`, which the planner does not simplify.
unsafe fn always_true(value: *mut Node) -> *mut Node {
    // SAFETY: both nodes are new.
    unsafe {
        let is_null = node::make::<pg_sys::NullTest>();
        let is_known = node::make::<pg_sys::BooleanTest>();
        (*is_null).arg = value.cast();
        ((*is_known).arg, (*is_known).booltesttype) = (is_null.cast(), pg_sys::BoolTestType::IS_NOT_UNKNOWN);
        is_known.cast()
    }
}

/// Whether an expression depends only on constants and on the statement's parameters.
unsafe fn is_given(expression: *mut Node) -> bool {
    // SAFETY: the cast follows a check of the tag.
    !unsafe {
        pg_sys::contain_volatile_functions(expression)
            || node::walk(expression, &mut |found, _| match (*found).type_ {
                Tag::T_Var | Tag::T_SubLink | Tag::T_CaseTestExpr => Step::Found,
                Tag::T_Param if (*found.cast::<pg_sys::Param>()).paramkind != pg_sys::ParamKind::PARAM_EXTERN => {
                    Step::Found
                }
                _ => Step::Into,
            })
    }
}

unsafe fn call(function: Oid, value: *mut Node, table: *mut Node) -> *mut Node {
    // SAFETY: the three functions take these arguments, and return the type of the first.
    unsafe {
        let internal = pg_sys::makeNullConst(pg_sys::INTERNALOID, -1, pg_sys::InvalidOid);
        let call = node::call(function.to_u32(), pg_sys::exprType(value), &[value, table, internal.cast()]);
        pg_sys::exprSetCollation(call, pg_sys::exprCollation(value));
        call
    }
}
