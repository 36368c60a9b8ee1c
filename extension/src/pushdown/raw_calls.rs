//! Conditions on the functions that return the rows of raw engine SQL.
//!
//! Conditions on `typed_scan()` and `typed_query()` are passed to the call, and PostgreSQL checks them again. The calls of
//! `iceberg_scan()` and `duckdb.query()` declare no columns, so they get a [`request`] instead.

mod operands;
mod parameters;
pub mod request;
mod uses;
pub mod values;

use coldfront_core::types::ColumnType;
use pgrx::{
    PgLogLevel, PgSqlErrorCode, pg_guard,
    pg_sys::{self, Node, panic::ErrorReport},
};

use crate::{
    deparse::{
        statement::value_type,
        table_scan::TableScan,
        template::{Piece, When},
    },
    error::Error,
    pg::{
        catalog, io,
        node::{self, Step},
        tree::Tree,
    },
};
use operands::{depends_on_plan, text};

/// The functions that return each row as one value.
const ROW_FUNCTIONS: &[&str] = &["iceberg_scan", "query", "jsonb_scan", "jsonb_query", "row_scan", "row_query"];

/// Returns the call if the node is a call of one of these functions of the extension.
unsafe fn own_call(found: *mut Node, names: &[&str]) -> Option<*mut pg_sys::FuncExpr> {
    // SAFETY: the cast follows a check of the tag, and the called function exists.
    unsafe {
        let call: *mut pg_sys::FuncExpr = node::cast::<pg_sys::FuncExpr>(found)?;
        let function = (*call).funcid;
        ((*call).funcretset
            && function.to_u32() >= pg_sys::FirstNormalObjectId
            && names.contains(&&*catalog::text(pg_sys::get_func_name(function)))
            && pg_sys::getExtensionOfObject(pg_sys::ProcedureRelationId, function)
                == pg_sys::get_extension_oid(c"coldfront".as_ptr(), true)
            && catalog::has_schema("coldfront_cold"))
        .then_some(call)
    }
}

/// Passes the shippable conditions of a function scan in the call's second argument, unless the user has passed one.
#[pg_guard]
pub unsafe extern "C-unwind" fn push_conditions(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    entry: *mut pg_sys::RangeTblEntry,
) {
    // SAFETY: the planner owns the function entry and its call. Each cast follows a check of the tag.
    unsafe {
        let [function] = node::members::<pg_sys::RangeTblFunction>((*entry).functions)[..] else { return };
        if let Some(call) = own_call((*function).funcexpr, ROW_FUNCTIONS) {
            // coldfront.query(), and duckdb.query() without typed rows, always run the query as it is written.
            let is_verbatim = own_call(call.cast(), &["query"]).is_some() && (*call).funcresulttype == pg_sys::JSONBOID;
            if !is_verbatim && !(*entry).funcordinality {
                uses::add_request(root, rel, call);
            }
            return;
        }
        let Some(call) = own_call((*function).funcexpr, &["typed_scan", "typed_query"]) else { return };
        let [source, given] = node::members::<Node>((*call).args)[..] else { return };
        let is_free = node::cast::<pg_sys::Const>(given).is_some_and(|given| (*given).constisnull);
        if !is_free || (*entry).funcordinality {
            return;
        }
        let names = node::members::<pg_sys::String>((*function).funccolnames);
        let mut scan = TableScan::of_function(
            Tree::new(root),
            (*rel).relid,
            names.iter().map(|n| catalog::text((**n).sval)).collect(),
        );
        let mut parts = Vec::new();
        for restriction in node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo) {
            let clause = (*restriction).clause.cast();
            if !(*restriction).pseudoconstant
                && !depends_on_plan(clause)
                && let Ok(sql) = scan.clause(Tree::new(clause))
                && let Some(pieces) =
                    sql.0.iter().map(|piece| as_text(piece, scan.values())).collect::<Option<Vec<_>>>()
            {
                parts.push(text(if parts.is_empty() { "(" } else { " AND (" }));
                parts.extend(pieces);
                parts.push(text(")"));
            }
        }
        let concatenate = |left, right| node::call(pg_sys::F_TEXTCAT, pg_sys::TEXTOID, &[left, right]);
        if let Some(condition) = parts.into_iter().reduce(concatenate) {
            (*call).args = node::list([source, pg_sys::eval_const_expressions(root, condition)]);
        }
    }
}

/// Returns an expression that yields the SQL of a piece when the statement runs.
unsafe fn as_text(piece: &Piece, values: &[Tree]) -> Option<*mut Node> {
    // SAFETY: the values are valid expressions, and the function gets an argument of a type that it can render.
    unsafe {
        let rendered = |name, declared, value, type_oid, ty: &ColumnType| {
            let function =
                catalog::extension_function(name, &[declared]).filter(|_| value_type(type_oid) == Some(*ty))?;
            Some(node::call(function.to_u32(), pg_sys::TEXTOID, &[value]))
        };
        match piece {
            Piece::Text(sql) | Piece::When { when: When::Short, text: sql } => Some(text(sql)),
            Piece::Value(n, ty) => {
                rendered(c"_engine_literal", pg_sys::ANYELEMENTOID, values[*n].as_ptr(), values[*n].type_oid(), ty)
            }
            Piece::Values(n, ty) => {
                let element = pg_sys::get_base_element_type(values[*n].type_oid());
                rendered(c"_engine_list", pg_sys::ANYARRAYOID, values[*n].as_ptr(), element, ty)
            }
            _ => None,
        }
    }
}

/// Reports comparisons such as `r['status']::text = 'done'` in a statement that reads `jsonb` rows from the engine. The
/// cast keeps the quotes of a JSON string, so they would silently find nothing. Also applies [`values::adapt`].
#[pg_guard]
pub unsafe extern "C-unwind" fn prepare(statement: *mut pg_sys::Query, params: pg_sys::ParamListInfo) {
    let (mut has_call, mut comparisons) = (false, Vec::new());
    // SAFETY: the planner owns the tree.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| {
            has_call |= own_call(found, ROW_FUNCTIONS).is_some();
            comparisons.extend(compared_with_cast(found));
            Step::Into
        });
        if has_call {
            values::adapt(statement);
        }
    }
    for (function, operand) in comparisons.into_iter().filter(|_| has_call) {
        // SAFETY: the operand is an expression of the statement.
        let values = unsafe { known_strings(operand, params) };
        let is_json = |value: &String| serde_json::from_str::<serde::de::IgnoredAny>(value).is_ok();
        let message = "coldfront: a cast of r['column'] to text keeps the quotes of a JSON string";
        let hint = "Write r ->> 'column', or use coldfront.typed_scan() or coldfront.typed_query().";
        match values {
            Some(values) if [pg_sys::F_TEXTEQ, pg_sys::F_TEXTNE].contains(&function) && !values.iter().all(is_json) => {
                Error::refused("22P02", format!("{message}, so it can never equal an unquoted one"), hint).raise()
            }
            Some(values) if values.iter().all(|value| value.starts_with(['"', '[', '{'])) => {}
            _ => ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "prepare")
                .set_hint(hint)
                .report(PgLogLevel::WARNING),
        }
    }
}

/// Returns the function and the other operand of a comparison in which one operand is a `jsonb` subscript cast to text.
unsafe fn compared_with_cast(found: *mut Node) -> Option<(u32, *mut Node)> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let (function, operands) = match node::cast::<pg_sys::OpExpr>(found) {
            Some(operator) if (*operator).opresulttype == pg_sys::BOOLOID => ((*operator).opfuncid, (*operator).args),
            _ => {
                let list: *mut pg_sys::ScalarArrayOpExpr = node::cast::<pg_sys::ScalarArrayOpExpr>(found)?;
                ((*list).opfuncid, (*list).args)
            }
        };
        let is_cast = |operand: *mut Node| {
            let relabeled = node::cast::<pg_sys::RelabelType>(operand);
            node::cast::<pg_sys::CoerceViaIO>(relabeled.map_or(operand, |it| (*it).arg.cast()))
                .and_then(|cast| node::cast::<pg_sys::SubscriptingRef>((*cast).arg))
                .is_some_and(|subscript| (*subscript).refcontainertype == pg_sys::JSONBOID)
        };
        match node::members::<Node>(operands)[..] {
            [left, right] if is_cast(left) != is_cast(right) => {
                Some((function.to_u32(), if is_cast(left) { right } else { left }))
            }
            _ => None,
        }
    }
}

/// Returns the strings of an operand that is a constant `text` or `text[]`, or a parameter with such a value.
unsafe fn known_strings(operand: *mut Node, params: pg_sys::ParamListInfo) -> Option<Vec<String>> {
    // SAFETY: a copy of the valid operand is folded, and the constant is read as its own type unless it is NULL.
    unsafe {
        if crate::pg::expressions::may_raise(Tree::new(operand)) {
            return None;
        }
        let folded = pg_sys::eval_const_expressions(node::planner_state(params), node::copy(operand));
        let constant = &*node::cast::<pg_sys::Const>(folded)?;
        let values = match constant.consttype {
            _ if constant.constisnull => Vec::new(),
            pg_sys::TEXTOID => vec![Some(constant.constvalue)],
            pg_sys::TEXTARRAYOID => io::array_elements(constant.constvalue),
            _ => return None,
        };
        Some(values.into_iter().flatten().map(|value| io::output(value, pg_sys::TEXTOID)).collect())
    }
}
