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
    pg_sys::{self, panic::ErrorReport},
};

use crate::{
    catalog::registry,
    deparse::{
        literal,
        statement::value_type,
        table_scan::TableScan,
        template::{Piece, When},
    },
    error::Error,
    pg::{
        catalog, functions,
        node::{self, Step},
        tree::{Builder, Kind, Params, Tree, Walk},
        types,
    },
};
use operands::depends_on_plan;

/// The functions that return each row as one value.
const ROW_FUNCTIONS: &[&str] = &["iceberg_scan", "query", "jsonb_scan", "jsonb_query", "row_scan", "row_query"];

/// Returns the call if the node is a call of one of these functions of the extension.
fn own_call<'a>(found: Tree<'a>, names: &[&str]) -> Option<Tree<'a, pg_sys::FuncExpr>> {
    let call = found.downcast::<pg_sys::FuncExpr>()?;
    let function = call.funcid();
    (call.funcretset()
        && function.to_u32() >= pg_sys::FirstNormalObjectId
        && names.contains(&&*functions::name(function))
        && catalog::extension_of(pg_sys::ProcedureRelationId, function) == catalog::extension_oid(c"coldfront")
        && registry::exists())
    .then_some(call)
}

/// Passes the shippable conditions of a function scan in the call's second argument, unless the user has passed one.
#[pg_guard]
pub extern "C-unwind" fn push_conditions(
    root: Tree<pg_sys::PlannerInfo>,
    rel: Tree<pg_sys::RelOptInfo>,
    entry: Tree<pg_sys::RangeTblEntry>,
) {
    let Some([function]) = entry.functions().exactly() else { return };
    if let Some(call) = own_call(function.funcexpr(), ROW_FUNCTIONS) {
        // coldfront.query() always runs the query as it is written.
        let is_verbatim = own_call(call.node(), &["query"]).is_some() && call.funcresulttype() == pg_sys::JSONBOID;
        if !is_verbatim && !entry.funcordinality() {
            uses::add_request(root, rel, call);
        }
        return;
    }
    let Some(call) = own_call(function.funcexpr(), &["typed_scan", "typed_query"]) else { return };
    let Some([source, given]) = call.args().exactly() else { return };
    let is_free = given.downcast::<pg_sys::Const>().is_some_and(|given| given.constisnull());
    if !is_free || entry.funcordinality() {
        return;
    }
    let names = function.funccolnames();
    let mut scan = TableScan::of_function(
        root,
        rel.relid(),
        names.iter().map(|name| name.expect_kind::<pg_sys::String>().sval()).collect(),
    );
    let (build, mut parts) = (root.builder(), Vec::new());
    // SAFETY: all parts and pieces are texts.
    let concatenate = |left, right| unsafe { build.call(pg_sys::F_TEXTCAT, pg_sys::TEXTOID, &[left, right]) };
    for restriction in rel.baserestrictinfo() {
        let clause = restriction.clause();
        if !restriction.pseudoconstant()
            && !depends_on_plan(clause)
            && !clause.has_node(is_infinite_constant)
            && let Ok(sql) = scan.clause(clause)
            && let Some(pieces) =
                sql.pieces().iter().map(|piece| as_text(build, piece, scan.values())).collect::<Option<Vec<_>>>()
            && let Some(text) = pieces.into_iter().reduce(concatenate)
        {
            parts.push(build.text(if parts.is_empty() { "(" } else { " AND (" }));
            parts.push(or_true(build, text));
            parts.push(build.text(")"));
        }
    }
    // SAFETY: all parts are texts, and so is the argument that they replace.
    unsafe {
        if let Some(condition) = parts.into_iter().reduce(concatenate) {
            (*call.as_ptr()).args =
                node::list([source.as_ptr(), pg_sys::eval_const_expressions(root.as_ptr(), condition.as_ptr())]);
        }
    }
}

fn is_infinite_constant(found: Tree) -> bool {
    found.downcast::<pg_sys::Const>().is_some_and(|constant| {
        // SAFETY: the value has the type of its constant.
        constant.datum().is_some_and(|value| unsafe { literal::has_infinity(constant.consttype(), value) })
    })
}

/// The SQL of a condition is NULL if one of its values is infinite. The engine then lets all rows pass.
fn or_true<'a>(build: Builder<'a>, sql: Tree<'a>) -> Tree<'a> {
    let coalesce = pg_sys::CoalesceExpr {
        coalescetype: pg_sys::TEXTOID,
        coalescecollid: pg_sys::DEFAULT_COLLATION_OID,
        args: build.list([sql, build.text("TRUE")]).as_ptr(),
        location: -1,
        ..Default::default()
    };
    // SAFETY: both arguments are texts.
    unsafe { build.make(coalesce) }.node()
}

/// Returns an expression that yields the SQL of a piece when the statement runs.
fn as_text<'a>(build: Builder<'a>, piece: &Piece, values: &[Tree<'a>]) -> Option<Tree<'a>> {
    let rendered = |name, declared, value, type_oid, ty: &ColumnType| {
        let function = functions::of_extension(name, &[declared]).filter(|_| value_type(type_oid) == Some(*ty))?;
        // SAFETY: the function gets an argument of a type that it can render, and returns a text.
        Some(unsafe { build.call(function.to_u32(), pg_sys::TEXTOID, &[value]) })
    };
    match piece {
        Piece::Text(sql) | Piece::When { when: When::Short, text: sql } => Some(build.text(sql)),
        Piece::Value(n, ty) => {
            rendered(c"_engine_literal", pg_sys::ANYELEMENTOID, values[*n], values[*n].type_oid(), ty)
        }
        Piece::Values(n, ty) => {
            let element = types::element(types::base(values[*n].type_oid()));
            rendered(c"_engine_list", pg_sys::ANYARRAYOID, values[*n], element, ty)
        }
        _ => None,
    }
}

/// Reports comparisons such as `r['status']::text = 'done'` in a statement that reads `jsonb` rows from the engine. The
/// cast keeps the quotes of a JSON string, so they would silently find nothing. Also applies [`values::adapt`].
#[pg_guard]
pub extern "C-unwind" fn prepare(statement: Tree<pg_sys::Query>, params: Params) {
    let (mut has_call, mut comparisons) = (false, Vec::new());
    statement.walk(|found, _| {
        has_call |= own_call(found, ROW_FUNCTIONS).is_some();
        comparisons.extend(compared_with_cast(found));
        Step::Into
    });
    if has_call {
        values::adapt(statement);
    }
    for (function, operand) in comparisons.into_iter().filter(|_| has_call) {
        let values = known_strings(operand, params);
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
fn compared_with_cast(found: Tree) -> Option<(u32, Tree)> {
    let (function, operands) = match found.kind() {
        Kind::OpExpr(operator) if operator.opresulttype() == pg_sys::BOOLOID => (operator.opfuncid(), operator.args()),
        Kind::ScalarArrayOpExpr(list) => (list.opfuncid(), list.args()),
        _ => return None,
    };
    let is_cast = |operand: Tree| {
        operand
            .unlabeled()
            .downcast::<pg_sys::CoerceViaIO>()
            .and_then(|cast| cast.arg().downcast::<pg_sys::SubscriptingRef>())
            .is_some_and(|subscript| subscript.refcontainertype() == pg_sys::JSONBOID)
    };
    let [left, right] = operands.exactly()?;
    (is_cast(left) != is_cast(right)).then(|| (function.to_u32(), if is_cast(left) { right } else { left }))
}

/// Returns the strings of an operand that is a constant `text` or `text[]`, or a parameter with such a value.
fn known_strings(operand: Tree, params: Params) -> Option<Vec<String>> {
    if crate::pg::expressions::may_raise(operand) {
        return None;
    }
    let constant = operand.folded(Some(params.planner_state(operand.builder()))).downcast::<pg_sys::Const>()?;
    let values = match constant.consttype() {
        _ if constant.constisnull() => Vec::new(),
        pg_sys::TEXTOID => vec![constant],
        pg_sys::TEXTARRAYOID => constant.elements()?,
        _ => return None,
    };
    Some(values.into_iter().filter_map(|value| value.output()).collect())
}
