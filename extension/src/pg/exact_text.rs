//! Tells whether the printed form of a stored expression still means that expression.
//!
//! The extension prints some expressions and has them parsed again. Since the original was parsed, another role may have
//! created a cast for its type, or a function or an operator that fits the arguments better. The parser would choose that,
//! although PostgreSQL itself keeps running the stored tree. The answer lasts while `stable_names::keep()` is in effect.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, CoercionPathType as Path, Oid};

use super::{
    catalog::{self, is_built_in},
    functions, node, syscache,
    tree::{Kind, List, Tree, Walk},
    types,
};

/// Describes the first cast, function or operator of a tree that would now be resolved differently. The current user must be
/// able to use their schemas.
pub fn first_change(tree: Tree) -> Option<String> {
    let mut found = None;
    tree.has_node(|part| {
        found = change_of(part);
        found.is_some()
    });
    found
}

fn change_of(part: Tree) -> Option<String> {
    match part.kind() {
        Kind::CoerceViaIO(cast) => changed_cast(cast.arg(), part, (Path::COERCION_PATH_COERCEVIAIO, Oid::INVALID)),
        Kind::ArrayCoerceExpr(cast) => changed_cast(cast.arg(), part, (Path::COERCION_PATH_ARRAYCOERCE, Oid::INVALID)),
        Kind::FuncExpr(call) if is_fixed(call.funcid(), &argument_types(call.args())) => None,
        Kind::FuncExpr(call) if call.funcformat() == pg_sys::CoercionForm::COERCE_EXPLICIT_CALL => {
            (function_for(call) != call.funcid()).then(|| format!("function {}", functions::name(call.funcid())))
        }
        Kind::FuncExpr(call) if call.funcformat() == pg_sys::CoercionForm::COERCE_SQL_SYNTAX => None,
        Kind::FuncExpr(cast) => changed_cast(cast.args().first()?, part, (Path::COERCION_PATH_FUNC, cast.funcid())),
        Kind::OpExpr(call) | Kind::DistinctExpr(call) | Kind::NullIfExpr(call) => {
            changed_operator(call.opno(), &argument_types(call.args()))
        }
        Kind::ScalarArrayOpExpr(call) => {
            // SAFETY: the lookup accepts any OID.
            let element = unsafe { pg_sys::get_base_element_type(call.args().at(1).type_oid()) };
            changed_operator(call.opno(), &[call.args().at(0).type_oid(), element])
        }
        Kind::RowCompareExpr(rows) => (0..rows.opnos().len()).find_map(|at| {
            changed_operator(rows.opnos().at(at), &[rows.largs(), rows.rargs()].map(|side| side.at(at).type_oid()))
        }),
        _ => None,
    }
}

/// The search path of the extension has only `pg_catalog`, to which no ordinary role can add anything. An implicit cast of an
/// argument can still make the parser prefer another built-in function or operator.
fn is_fixed(callee: Oid, arguments: &[Oid]) -> bool {
    is_built_in(callee) && arguments.iter().copied().all(is_built_in)
}

fn argument_types(arguments: List) -> Vec<Oid> {
    arguments.iter().map(Tree::type_oid).collect()
}

fn qualified(schema: &str, name: &str) -> *mut pg_sys::List {
    // SAFETY: both names are new C strings.
    node::list([schema, name].map(|part| unsafe { pg_sys::makeString(node::c_string(part)) }))
}

fn changed_cast(value: Tree, cast: Tree, stored: (Path::Type, Oid)) -> Option<String> {
    let (from, to, mut function) = (types::base(value.type_oid()), types::base(cast.type_oid()), Oid::INVALID);
    // A cast within one type only applies a length.
    if from == to || (is_built_in(from) && is_built_in(to)) {
        return None;
    }
    let context = pg_sys::CoercionContext::COERCION_EXPLICIT;
    // SAFETY: both types exist, because the stored expression depends on them.
    let path = unsafe { pg_sys::find_coercion_pathway(to, from, context, &raw mut function) };
    let is_other = function != Oid::INVALID && (path, function) != stored;
    is_other.then(|| format!("cast from {} to {}", types::name(from), types::name(to)))
}

/// Returns the function that the printed call names, or an invalid OID if that is ambiguous.
fn function_for(call: Tree<pg_sys::FuncExpr>) -> Oid {
    let name = qualified(&functions::schema_name(call.funcid()), &functions::name(call.funcid()));
    let mut types = argument_types(call.args());
    let named = call.args().iter().filter_map(Tree::downcast::<pg_sys::NamedArgExpr>);
    let (mut function, mut result, mut returns_set) = (Oid::INVALID, Oid::INVALID, false);
    let (mut variadic_count, mut variadic_type, mut declared) = (0, Oid::INVALID, null_mut());
    // SAFETY: there is a type for each argument, and each pointer is valid. The arguments are only inspected, to
    // tell whether the call is a cast, which leaves the function invalid.
    unsafe {
        pg_sys::func_get_detail(
            name,
            call.args().as_ptr(),
            node::list(named.map(|argument| (*argument.as_ptr()).name)),
            types.len() as i32,
            types.as_mut_ptr(),
            !call.funcvariadic(),
            true,
            false,
            &raw mut function,
            &raw mut result,
            &raw mut returns_set,
            &raw mut variadic_count,
            &raw mut variadic_type,
            &raw mut declared,
            null_mut(),
        );
    }
    function
}

fn changed_operator(operator: Oid, operands: &[Oid]) -> Option<String> {
    if is_fixed(operator, operands) {
        return None;
    }
    let schema = syscache::read(operator, |row: &pg_sys::FormData_pg_operator| row.oprnamespace)?;
    let symbol = functions::operator_name(operator);
    let name = qualified(&catalog::schema_name(schema), &symbol);
    // SAFETY: the lookups return null or an entry of the system cache, which is released.
    let chosen = unsafe {
        let row = match *operands {
            [left, right] => pg_sys::oper(null_mut(), name, left, right, true, -1),
            _ => pg_sys::left_oper(null_mut(), name, operands[0], true, -1),
        };
        (!row.is_null()).then(|| {
            let chosen = pg_sys::oprid(row);
            pg_sys::ReleaseSysCache(row);
            chosen
        })
    };
    (chosen != Some(operator)).then(|| format!("operator {symbol}"))
}
