//! Finds the columns that a statement reads from the rows of `iceberg_scan()` or `duckdb.query()`, and its conditions on
//! them. A column is `r['name']`, `r -> 'name'` or `r ->> 'name'`.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Oid};

use super::{
    operands::{constant_text, depends_on_plan, text},
    request::{Comparison, Condition, Request},
    values,
};
use crate::{
    convert::engine_value,
    pg::{
        catalog,
        expressions::may_raise,
        node::{self, Step},
        tree::Tree,
    },
};

/// A row has at most 1664 fields.
const VALUES_MAX: usize = 1600;

/// Appends a [`Request`] and the row of its values to the arguments of a call. The function stays the same, so that
/// PostgreSQL checks the right privilege.
///
/// # Safety
/// `call` is the only function of the relation `rel`, which `root` plans.
pub unsafe fn add_request(root: *mut pg_sys::PlannerInfo, rel: *mut pg_sys::RelOptInfo, call: *mut pg_sys::FuncExpr) {
    // SAFETY: the planner owns all of these nodes.
    unsafe {
        let mut scan = Scan { index: (*rel).relid as i32, values: Vec::new() };
        let restrictions = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
        let clauses = restrictions.iter().map(|it| (**it).clause.cast()).filter(|clause| !node::is_deep(*clause));
        let conditions: Vec<_> = clauses.filter_map(|clause| scan.condition(clause, false)).collect();
        let columns = scan.used_columns(root);
        if columns.is_some() || !conditions.is_empty() {
            let request = serde_json::to_string(&Request { columns, condition: Condition::All(conditions) });
            let source = node::members::<Node>((*call).args)[0];
            (*call).args = node::list([source, text(&request.expect("a request is JSON")), node::row(scan.values)]);
        }
    }
}

struct Scan {
    /// The range table index of the call.
    index: i32,
    values: Vec<*mut Node>,
}

impl Scan {
    /// Returns `None` if the statement uses a row in any other way.
    unsafe fn used_columns(&self, root: *mut pg_sys::PlannerInfo) -> Option<Vec<String>> {
        let mut names = std::collections::BTreeSet::new();
        // SAFETY: the trees are valid, and are only read.
        let uses_rows = unsafe {
            let trees =
                [((*root).parse.cast(), 1), ((*root).processed_tlist.cast(), 0), ((*root).append_rel_list.cast(), 0)];
            trees.into_iter().any(|(tree, top)| {
                node::walk(tree, &mut |found, queries| match self.path(found, queries.saturating_sub(top)) {
                    Some((name, _)) => {
                        names.insert(name);
                        Step::Past
                    }
                    None if self.is_row(found, queries.saturating_sub(top)) => Step::Found,
                    None => Step::Into,
                })
            })
        };
        (!uses_rows).then(|| names.into_iter().collect())
    }

    unsafe fn is_row(&self, found: *mut Node, level: u32) -> bool {
        // SAFETY: the cast follows a check of the tag.
        unsafe {
            node::cast::<pg_sys::Var>(found)
                .is_some_and(|var| ((*var).varno, (*var).varlevelsup) == (self.index, level))
        }
    }

    /// Returns the column from which an expression takes its value by constant keys, and whether it takes all of it.
    unsafe fn path(&self, found: *mut Node, level: u32) -> Option<(String, bool)> {
        // SAFETY: each cast follows a check of the tag.
        unsafe {
            let (row, keys) = match node::cast::<pg_sys::SubscriptingRef>(found) {
                Some(it) if (*it).refassgnexpr.is_null() => {
                    ((*it).refexpr.cast(), node::members::<Node>((*it).refupperindexpr))
                }
                _ => {
                    let operator: *mut pg_sys::OpExpr = node::cast::<pg_sys::OpExpr>(found)?;
                    match ((*operator).opfuncid.to_u32(), &node::members::<Node>((*operator).args)[..]) {
                        (pg_sys::F_JSONB_OBJECT_FIELD | pg_sys::F_JSONB_OBJECT_FIELD_TEXT, &[row, key]) => {
                            (row, vec![key])
                        }
                        _ => return None,
                    }
                }
            };
            let is_path = self.is_row(values::argument_of(row, "_to_jsonb").unwrap_or(row), level)
                && keys.iter().all(|key| pgrx::is_a(*key, Tag::T_Const));
            Some((constant_text(*keys.first().filter(|_| is_path)?)?, keys.len() == 1))
        }
    }

    /// Returns the name of a column with at most one cast, the resulting type, and the scale to which the cast rounds.
    unsafe fn column(&self, found: *mut Node) -> Option<(String, Oid, Option<i32>)> {
        // SAFETY: each cast follows a check of the tag.
        unsafe {
            if let Some(relabeled) = node::cast::<pg_sys::RelabelType>(found) {
                return self.column((*relabeled).arg.cast());
            }
            let ty = pg_sys::exprType(found);
            let mut inner = found;
            if let Some(call) = node::cast::<pg_sys::FuncExpr>(found) {
                use pg_sys::CoercionForm::{COERCE_EXPLICIT_CAST, COERCE_IMPLICIT_CAST};
                let is_cast = matches!((*call).funcformat, COERCE_EXPLICIT_CAST | COERCE_IMPLICIT_CAST);
                match node::members::<Node>((*call).args)[..] {
                    [number, _] if is_cast && (*call).funcid.to_u32() == pg_sys::F_NUMERIC_NUMERIC_INT4 => {
                        let scale = (((pg_sys::exprTypmod(found) - 4) & 0x7ff) ^ 1024) - 1024;
                        let (name, _, earlier) = self.column(number)?;
                        return earlier.is_none().then_some((name, ty, Some(scale)));
                    }
                    // A cast that the user has defined can compute anything.
                    [argument]
                        if is_cast
                            && ((*call).funcid.to_u32() < pg_sys::FirstNormalObjectId
                                || engine_value::is_type(pg_sys::exprType(argument))) =>
                    {
                        inner = argument
                    }
                    _ => return None,
                }
            } else if let Some(cast) = node::cast::<pg_sys::CoerceViaIO>(found) {
                inner = (*cast).arg.cast();
                // A cast from or to JSON adds or removes quotes.
                if pg_sys::exprType(inner) != pg_sys::TEXTOID || ty == pg_sys::JSONBOID || engine_value::is_type(ty) {
                    return None;
                }
            }
            let (name, is_whole) = self.path(inner, 0)?;
            is_whole.then_some((
                name,
                ty,
                matches!(ty, pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID).then_some(0),
            ))
        }
    }

    /// Returns a condition that the clause implies. `is_optional` says that PostgreSQL might not evaluate the clause.
    unsafe fn condition(&mut self, clause: *mut Node, is_optional: bool) -> Option<Condition> {
        // SAFETY: each cast follows a check of the tag.
        unsafe {
            let (operator, operands, collation) = match (*clause).type_ {
                Tag::T_BoolExpr => {
                    let clause = &*clause.cast::<pg_sys::BoolExpr>();
                    let parts = node::members::<Node>(clause.args);
                    if clause.boolop == pg_sys::BoolExprType::NOT_EXPR {
                        return self.compare(parts[0], "=", pg_sys::makeBoolConst(false, false), Oid::INVALID);
                    }
                    let parts = parts.into_iter().map(|part| self.condition(part, true));
                    return match clause.boolop {
                        pg_sys::BoolExprType::AND_EXPR => Some(Condition::All(parts.flatten().collect())),
                        _ => parts.collect::<Option<_>>().map(Condition::Any),
                    };
                }
                Tag::T_NullTest => {
                    let test = &*clause.cast::<pg_sys::NullTest>();
                    let is_plain = test.nulltesttype == pg_sys::NullTestType::IS_NULL && !test.argisrow;
                    return self.column(test.arg.cast()).filter(|_| is_plain).map(|(name, ..)| Condition::IsNull(name));
                }
                Tag::T_OpExpr => {
                    let clause = &*clause.cast::<pg_sys::OpExpr>();
                    (clause.opno, clause.args, clause.inputcollid)
                }
                Tag::T_ScalarArrayOpExpr => {
                    let clause = clause.cast::<pg_sys::ScalarArrayOpExpr>().as_ref().filter(|it| it.useOr)?;
                    (clause.opno, clause.args, clause.inputcollid)
                }
                _ => return self.compare(clause, "=", pg_sys::makeBoolConst(true, false), Oid::INVALID),
            };
            let [left, right] = node::members::<Node>(operands)[..] else { return None };
            let (column, operator, value) = match self.column(left).is_none() && (*clause).type_ == Tag::T_OpExpr {
                true => (right, pg_sys::get_commutator(operator), left),
                false => (left, operator, right),
            };
            let is_known = operator != Oid::INVALID
                && (operator.to_u32() < pg_sys::FirstNormalObjectId || engine_value::is_type(pg_sys::exprType(column)));
            if !is_known || (is_optional && may_raise(Tree::new(value))) {
                return None;
            }
            self.compare(column, &catalog::text(pg_sys::get_opname(operator)), value, collation)
        }
    }

    unsafe fn compare(
        &mut self,
        column: *mut Node,
        operator: &str,
        value: *mut Node,
        collation: Oid,
    ) -> Option<Condition> {
        // SAFETY: both operands are valid expressions.
        unsafe {
            let (column, mut cast, scale) = self.column(column)?;
            let is_fixed = !pg_sys::contain_var_clause(value)
                && !pg_sys::contain_volatile_functions(value)
                && !depends_on_plan(value);
            let is_scalar = pg_sys::get_element_type(cast) == Oid::INVALID;
            if !is_fixed
                || !is_scalar
                || !["=", "<", "<=", ">", ">="].contains(&operator)
                || self.values.len() == VALUES_MAX
            {
                return None;
            }
            let value_type = pg_sys::exprType(value);
            if engine_value::is_type(cast) {
                // The planner does not inline the operators of ANY, which cast the column like this.
                cast = match pg_sys::get_element_type(value_type) {
                    pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID => pg_sys::NUMERICOID,
                    element => element,
                };
            }
            self.values.push(node::copy(value));
            let (operator, value) = (operator.to_owned(), self.values.len() as i16);
            Some(Condition::Compare(Comparison { column, operator, value, value_type, cast, scale, collation }))
        }
    }
}
