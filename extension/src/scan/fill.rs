//! Engine SQL as a statement sends it: a template with the values that its expressions have now.

use coldfront_core::{quote, sqlstate, types::ColumnType};
use pgrx::pg_sys::{self, Datum};

use crate::{
    delta::Source,
    deparse::{
        literal::{self, LIST_MAX, limit},
        template::{Piece, Template, UNPRUNED},
    },
    error::{Error, Result},
    pg::{expressions::evaluate, io, zone},
};

/// Renders a template with the values its expressions have now.
///
/// # Safety
/// `values` were initialised for the node whose context is given.
pub unsafe fn fill(
    template: &Template,
    source: Source,
    dirty: bool,
    values: &[*mut pg_sys::ExprState],
    econtext: *mut pg_sys::ExprContext,
) -> Result<String> {
    let mut sql = String::new();
    for piece in &template.0 {
        match piece {
            Piece::Text(text) => sql.push_str(text),
            Piece::Table(name) => sql.push_str(&source.of(name)),
            Piece::Value(n, ty) => {
                // SAFETY: the caller's promise.
                let (datum, null) = unsafe { evaluate(values[*n], econtext) };
                if null {
                    sql.push_str(&format!("CAST(NULL AS {})", ty.storage_type()));
                } else {
                    // SAFETY: the planner chose the type by the expression's own.
                    sql.push_str(&unsafe { literal::render(*ty, datum) }.ok_or_else(unrenderable)?);
                }
            }
            Piece::Values(n, ty) => {
                // SAFETY: the caller's promise.
                let (datum, null) = unsafe { evaluate(values[*n], econtext) };
                let elements = if null {
                    // NULL for the array makes the whole test unknown, as one NULL element does for what is not found.
                    vec![None]
                } else {
                    // SAFETY: the expression is an array of the element type.
                    unsafe { io::array_elements(datum) }
                };
                sql.push_str(&list(&elements, *ty)?);
            }
            Piece::Limit { count, offset } => {
                let number = |n: usize| {
                    // SAFETY: the expression was initialized for this context, and its type is bigint.
                    let (datum, null) = unsafe { evaluate(values[n], econtext) };
                    (!null).then(|| datum.value() as i64)
                };
                sql.push_str(&limit(number(*count), offset.and_then(number))?);
            }
            Piece::Zone(name) => sql.push_str(&quote::literal(&zone::text(name.as_deref()))),
            Piece::Source { .. } | Piece::Rows { .. } | Piece::Heap { .. } | Piece::When { .. } => {
                unreachable!("a statement for several tables is filled by its own scan")
            }
            Piece::Unpruned { .. } if dirty => sql.push_str(UNPRUNED),
            Piece::Unpruned { moment: None, .. } => {}
            Piece::Unpruned { moment: Some(n), is_array } => {
                // SAFETY: the caller's promise.
                let (datum, null) = unsafe { evaluate(values[*n], econtext) };
                let is_misjudged = if null {
                    false
                } else if *is_array {
                    // SAFETY: the planner says that it is an array.
                    let moments = unsafe { io::array_elements(datum) };
                    moments.into_iter().flatten().any(literal::is_misjudged)
                } else {
                    literal::is_misjudged(datum)
                };
                if is_misjudged {
                    sql.push_str(UNPRUNED);
                }
            }
        }
    }
    Ok(sql)
}

/// `(a, b, NULL)`; an empty list is a sub-select without rows, because the engine has no `()`.
pub fn list(elements: &[Option<Datum>], ty: ColumnType) -> Result<String> {
    if elements.is_empty() {
        return Ok(format!("(SELECT CAST(NULL AS {}) WHERE FALSE)", ty.storage_type()));
    }
    if elements.len() > LIST_MAX
        // SAFETY: the elements have the type that the planner chose.
        && let Some(query) = unsafe { literal::as_rows(ty, elements) }
    {
        return Ok(format!("({query})"));
    }
    let mut items = Vec::with_capacity(elements.len());
    for element in elements {
        items.push(match element {
            // SAFETY: elements have the type the planner chose.
            Some(datum) => unsafe { literal::render(ty, *datum) }.ok_or_else(unrenderable)?,
            None => format!("CAST(NULL AS {})", ty.storage_type()),
        });
    }
    Ok(format!("({})", items.join(", ")))
}

fn unrenderable() -> Error {
    Error::value(
        sqlstate::FEATURE_NOT_SUPPORTED,
        "coldfront: a query parameter has a value that the engine cannot take",
    )
}
