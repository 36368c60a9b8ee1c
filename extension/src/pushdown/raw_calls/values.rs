//! The parts of the behavior of `duckdb.row` and `duckdb.value` that their casts and operators cannot provide.

use std::{cell::Cell, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, NodeTag as Tag, Oid},
};

use super::{
    operands::{cast, depends_on_plan, jsonb_type},
    parameters,
};
use crate::{
    convert::engine_value::{Value, is_type},
    pg::{
        catalog,
        node::{self, Step},
    },
};

thread_local! {
    /// Whether the session has ever parsed a subscript of a value. Other sessions need not search their statements.
    static IS_USED: Cell<bool> = const { Cell::new(false) };
}

/// Gives a subscript, which has been analyzed as one of `jsonb`, the type `duckdb.value`.
pub fn set_type(subscript: &mut pg_sys::SubscriptingRef) {
    IS_USED.set(true);
    // SAFETY: the keys have the types of the cache's index.
    subscript.refrestype = unsafe {
        pg_sys::GetSysCacheOid(
            pg_sys::SysCacheIdentifier::TYPENAMENSP as i32,
            pg_sys::Anum_pg_type_oid as i16,
            c"value".as_ptr().into(),
            schema(subscript.refcontainertype).into(),
            pg_sys::Datum::null(),
            pg_sys::Datum::null(),
        )
    };
}

fn schema(ty: Oid) -> Oid {
    // SAFETY: the lookups accept any OID.
    unsafe { pg_sys::get_func_namespace(pg_sys::get_typsubscript(ty, null_mut())) }
}

/// Completes the analysis of a statement. Its result columns become `jsonb`, so that no client, table or view gets the type.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_analysis(parser: *mut pg_sys::ParseState, statement: *mut pg_sys::Query) {
    // SAFETY: the parser owns the tree, and each cast follows a check of the tag.
    unsafe {
        parameters::declare_as_jsonb(parser, statement);
        let utility = (*statement).utilityStmt;
        if utility.is_null() {
            if IS_USED.get() {
                adapt(statement);
            }
            return convert_results(statement);
        }
        let view = node::cast::<pg_sys::CreateTableAsStmt>(utility)
            .map_or(null_mut(), |create| (*(*create).into).viewQuery.cast());
        for query in [pg_sys::UtilityContainsQuery(utility), view].into_iter().filter(|query| !query.is_null()) {
            after_analysis(parser, query);
        }
    }
}

unsafe fn convert_results(query: *mut pg_sys::Query) {
    // SAFETY: the lists hold target entries, and those of a set operation are Vars in the order of its columns.
    unsafe {
        let is_select = (*query).commandType == pg_sys::CmdType::CMD_SELECT;
        for entry in
            node::members::<pg_sys::TargetEntry>(if is_select { (*query).targetList } else { (*query).returningList })
        {
            let Some(target) = jsonb_type(pg_sys::exprType((*entry).expr.cast())).filter(|_| !(*entry).resjunk) else {
                continue;
            };
            let reference = (*entry).ressortgroupref;
            let clauses = |list| node::members::<pg_sys::SortGroupClause>(list).into_iter();
            if let Some(set) = (*query).setOperations.cast::<pg_sys::SetOperationStmt>().as_mut() {
                // The planner casts the inputs of a set operation to its types.
                let (at, mut types) = ((*entry).resno as usize - 1, node::oids(set.colTypes));
                (types[at], (*(*entry).expr.cast::<pg_sys::Var>()).vartype) = (target, target);
                set.colTypes = node::oid_list(types);
                clauses(set.groupClauses).skip(at).take(1).for_each(|clause| use_jsonb_operators(&mut *clause));
            } else {
                if reference != 0 && !((*query).groupClause.is_null() && (*query).windowClause.is_null()) {
                    // Grouping and windows keep the original expression, from which other results may be computed.
                    let key = node::copy(entry);
                    (*query).targetList = pg_sys::lappend((*query).targetList, key.cast());
                    ((*key).resno, (*key).resjunk, (*key).resname) =
                        ((*(*query).targetList).length as i16, true, null_mut());
                    let entries = node::members::<pg_sys::TargetEntry>((*query).targetList);
                    (*entry).ressortgroupref = entries.iter().fold(0, |last, it| last.max((**it).ressortgroupref)) + 1;
                }
                (*entry).expr = cast((*entry).expr.cast(), target).cast();
            }
            for clause in clauses((*query).sortClause).chain(clauses((*query).distinctClause)) {
                if (*clause).tleSortGroupRef == reference {
                    (*clause).tleSortGroupRef = (*entry).ressortgroupref;
                    use_jsonb_operators(&mut *clause);
                }
            }
        }
    }
}

fn use_jsonb_operators(clause: &mut pg_sys::SortGroupClause) {
    for operator in [&mut clause.eqop, &mut clause.sortop] {
        if operator.to_u32() >= pg_sys::FirstNormalObjectId {
            // SAFETY: the operator exists.
            *operator = jsonb_operator(unsafe { catalog::text(pg_sys::get_opname(*operator)) }.trim_start_matches('*'));
        }
    }
}

fn jsonb_operator(name: &str) -> Oid {
    // SAFETY: the list holds String nodes.
    unsafe {
        let name = node::list(["pg_catalog", name].map(|part| pg_sys::makeString(node::c_string(part))));
        pg_sys::OpernameGetOprid(name, pg_sys::JSONBOID, pg_sys::JSONBOID)
    }
}

/// Returns the argument if the node is a call of the type's function `name`.
///
/// # Safety
/// `found` is a valid node.
pub unsafe fn argument_of(found: *mut Node, name: &str) -> Option<*mut Node> {
    // SAFETY: the cast follows a check of the tag, and the called function exists.
    unsafe {
        let call: *mut pg_sys::FuncExpr = node::cast::<pg_sys::FuncExpr>(found)?;
        let [argument] = node::members::<Node>((*call).args)[..] else { return None };
        let ty = pg_sys::exprType(argument);
        (is_type(ty) && (*call).funcid == function(name, ty)).then_some(argument)
    }
}

/// Finds a function of one value, which requires no privilege on the schema.
fn function(name: &str, ty: Oid) -> Oid {
    // SAFETY: the keys have the types of the cache's index.
    unsafe {
        pg_sys::GetSysCacheOid(
            pg_sys::SysCacheIdentifier::PROCNAMEARGSNSP as i32,
            pg_sys::Anum_pg_proc_oid as i16,
            node::c_string(name).into(),
            pg_sys::buildoidvector(&raw const ty, 1).into(),
            schema(ty).into(),
            pg_sys::Datum::null(),
        )
    }
}

/// Completes IS DISTINCT FROM, and checks literals. A second call changes nothing.
/// The planner calls this too, because the parser has no hook for rules and for BEGIN ATOMIC.
///
/// # Safety
/// The caller owns the tree.
pub unsafe fn adapt(statement: *mut pg_sys::Query) {
    let mut compared = std::collections::HashSet::new();
    // SAFETY: each cast follows a check of the tag, and a DistinctExpr is an OpExpr.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| {
            match (*found).type_ {
                Tag::T_OpExpr | Tag::T_DistinctExpr | Tag::T_NullIfExpr => {
                    let operator = found.cast::<pg_sys::OpExpr>();
                    let [left, right] = node::members::<Node>((*operator).args)[..] else { return Step::Into };
                    compared.extend([left, right]);
                    if (*found).type_ == Tag::T_DistinctExpr && pg_sys::exprType(left) != pg_sys::exprType(right) {
                        (*operator).args = node::list([or_null(left), or_null(right)]);
                    }
                }
                Tag::T_ScalarArrayOpExpr => {
                    let operator = found.cast::<pg_sys::ScalarArrayOpExpr>();
                    if let [_, right] = node::members::<Node>((*operator).args)[..]
                        && let Some(array) = node::cast::<pg_sys::ArrayExpr>(right)
                    {
                        compared.extend(node::members::<Node>((*array).elements));
                    }
                }
                Tag::T_RowCompareExpr => {
                    let rows = &*found.cast::<pg_sys::RowCompareExpr>();
                    compared.extend([rows.largs, rows.rargs].into_iter().flat_map(|row| node::members::<Node>(row)));
                }
                // Outside a comparison a value behaves as jsonb, so coalesce(r['a'], 'none') must fail like it.
                Tag::T_Const if !compared.contains(&found) => {
                    let constant = &*found.cast::<pg_sys::Const>();
                    if !constant.constisnull && is_type(constant.consttype) {
                        Value::new(constant.constvalue).to_jsonb();
                    }
                }
                _ => {}
            }
            Step::Into
        });
    }
}

/// Makes IS DISTINCT FROM see a NULL column, which is a JSON null.
unsafe fn or_null(operand: *mut Node) -> *mut Node {
    // SAFETY: the operand is a valid expression, and the function takes and returns a value.
    unsafe {
        let ty = pg_sys::exprType(operand);
        match is_type(ty) && argument_of(operand, "_or_null").is_none() {
            true => node::call(function("_or_null", ty).to_u32(), ty, &[operand]),
            false => operand,
        }
    }
}

/// Turns a comparison of two columns into that of `jsonb`, which has the same result, but can hash and merge.
///
/// # Safety
/// `request` is a request to the support function of a comparison.
pub unsafe fn simplify(request: *mut Node) -> Option<*mut pg_sys::Expr> {
    const OPERATORS: [(&str, &str); 2] = [("_eq", "="), ("_ne", "<>")];
    // SAFETY: the cast follows a check of the tag, and a comparison has two values as its arguments.
    unsafe {
        let call = (*node::cast::<pg_sys::SupportRequestSimplify>(request)?).fcall;
        let name = catalog::text(pg_sys::get_func_name((*call).funcid));
        let operator = jsonb_operator(OPERATORS.iter().find(|(function, _)| *function == name)?.1);
        let [left, right] = node::members::<Node>((*call).args)[..] else { return None };
        [left, right].into_iter().all(|it| pg_sys::contain_var_clause(it) || depends_on_plan(it)).then(|| {
            let [left, right] = [left, right].map(|operand| cast(operand, pg_sys::JSONBOID).cast());
            let clause =
                pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, left, right, Oid::INVALID, Oid::INVALID);
            pg_sys::set_opfuncid(clause.cast());
            clause
        })
    }
}
