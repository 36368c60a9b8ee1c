//! Turns a template into engine SQL by filling in table versions and run-time values.

use std::collections::HashSet;

use coldfront_core::{frame::FRAME_MAX_BYTES, quote, sqlstate, types::ColumnType, vector};
use pgrx::pg_sys::Datum;

use super::node::ScanNode;
use crate::{
    catalog::time_travel_grants,
    convert,
    delta::{Overlay, Source, backlog},
    deparse::{
        literal::{self, LIST_MAX},
        local_rows,
        template::{Piece, Template, When},
    },
    engine::history,
    engine::version::Version,
    error::{Error, Result},
    gucs,
    pg::{io, zone},
};

/// A query falls back to PostgreSQL if the further copies of its run-time values take more than this.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// What a template depends on besides the node's run-time values.
#[derive(Default)]
pub struct Bindings<'a> {
    /// The version of each of the node's tables.
    pub versions: &'a [Version],
    /// The overlay of each table. This is empty if the engine reads only the data files.
    pub overlays: &'a [Overlay],
    /// The SQL that reads the rows that were sent for each heap table.
    pub heaps: &'a [String],
    /// Arithmetic uses wide decimals, which are slower but overflow later.
    pub is_wide: bool,
    pub can_fall_back: bool,
}

impl Bindings<'_> {
    fn source(&self, table: usize) -> Source<'_> {
        Source { version: self.versions[table], overlay: self.overlays.get(table) }
    }
}

/// Renders a template of the node's plan with the current values of its expressions.
///
/// # Safety
/// The template belongs to the plan of this node, so that its types are those of the node's values.
pub unsafe fn fill(template: &Template, node: &ScanNode, bindings: &Bindings) -> Result<String> {
    if template.is_too_long() {
        return Err(too_long());
    }
    let (mut sql, mut printed, mut repeated_bytes) = (String::new(), HashSet::new(), 0);
    for piece in template.pieces() {
        let start = sql.len();
        match piece {
            Piece::Text(text) => sql.push_str(text),
            Piece::Table(name) => sql.push_str(&bindings.source(0).of(name)),
            Piece::Source { table, alias } => {
                let at = node.tables.iter().position(|known| known.name.to_string() == *table);
                let source = bindings.source(at.expect("a plan lists every table of its SQL"));
                sql.push_str(&format!("{} AS {alias}", source.of(table)));
            }
            Piece::Past { table, relation, value, is_time } => {
                time_travel_grants::require(table)?;
                let point = node.value(*value).map(|datum| datum.value() as i64);
                let state = history::find(table, relation, point, *is_time)?;
                if let Some(time) = point.filter(|_| *is_time) {
                    // A change waits for one interval at most, and then for the drain itself.
                    let tolerance = gucs::drain_every().unwrap_or_default() * 2;
                    backlog::require_drained(table, relation, &state, time, tolerance)?;
                }
                sql.push_str(&format!("{table} AT (VERSION => {})", state.snapshot_id));
            }
            Piece::Heap { number, alias, .. } => sql.push_str(&format!("{} AS {alias}", bindings.heaps[*number])),
            Piece::Rows { value, columns } => {
                let rows = node.value(*value).expect("an ARRAY subquery is never NULL");
                // SAFETY: the planner built this value as an array of rows with these columns.
                let (input, query) = unsafe { local_rows::send(rows, columns) }?;
                node.own_input(input);
                sql.push_str(&query);
            }
            // SAFETY: the planner derived the type from that of the expression.
            Piece::Value(n, ty) => sql.push_str(&unsafe { render(node.value(*n), *ty) }?),
            // SAFETY: likewise.
            Piece::TimeBound(bound) => sql.push_str(&unsafe { bound.sql(node.value(bound.value)) }),
            Piece::Vector(n, ty) => {
                // The engine rejects a NULL element, and PostgreSQL then deals with the array.
                // SAFETY: the planner derived the type from that of the expression.
                let elements = node.value(*n).map(|array| unsafe { vector(array, *ty) });
                let text = elements.map(|all| all.map_or("[NULL]".into(), |all| vector::format(&all)));
                sql.push_str(&format!("CAST({} AS FLOAT[])", text.map_or("NULL".into(), |text| quote::literal(&text))));
            }
            Piece::Values(n, ty) => {
                let elements = match node.value(*n) {
                    // SAFETY: the expression is an array of the element type.
                    Some(array) => unsafe { io::array_elements(array) },
                    // A NULL array makes the test unknown, and so does a list of one NULL.
                    None => vec![None],
                };
                // SAFETY: the elements have that type.
                sql.push_str(&unsafe { list(&elements, *ty) }?);
            }
            Piece::Limit { count, offset } => {
                let number = |n: usize| node.value(n).map(|bigint| bigint.value() as i64);
                sql.push_str(&literal::limit(number(*count), offset.and_then(number))?);
            }
            Piece::Zone(name) => sql.push_str(&quote::literal(&zone::text(name.as_deref()))),
            Piece::When { when, text } => {
                let applies = match when {
                    When::Wide => bindings.is_wide,
                    When::Short => !bindings.is_wide,
                };
                if applies {
                    sql.push_str(text);
                }
            }
        }
        // All references to one parameter have the same datum.
        if piece.unbounded_value().and_then(|n| node.value(n)).is_some_and(|datum| !printed.insert(datum.value())) {
            repeated_bytes += sql.len() - start;
        }
        if sql.len() > FRAME_MAX_BYTES || (bindings.can_fall_back && repeated_bytes > REPEATED_BYTES_MAX) {
            return Err(too_long());
        }
    }
    Ok(sql)
}

fn too_long() -> Error {
    Error::refused(
        sqlstate::PROGRAM_LIMIT,
        "coldfront: the values in this statement are too long to be sent to the engine",
        "Refer to a large parameter only once, or put the values in a table.",
    )
}

/// Returns the elements of the value of a [`Piece::Vector`], if they form a plain list of finite numbers.
///
/// # Safety
/// The value has the type `ty` if that is a vector, and `real[]` otherwise.
pub unsafe fn vector(value: Datum, ty: ColumnType) -> Option<Vec<f32>> {
    // SAFETY: a vector is converted to `real[]` first.
    let elements = unsafe {
        io::real_elements(match ty {
            ColumnType::Vector { type_oid } => convert::vector_to_reals(value, type_oid).ok()?,
            _ => value,
        })
    };
    elements?.into_iter().map(|element| element.filter(|x| x.is_finite())).collect()
}

/// Renders a list such as `(a, b, NULL)`. An empty list becomes a subquery, because the engine does not accept `()`.
///
/// # Safety
/// The elements have the type `ty`.
pub unsafe fn list(elements: &[Option<Datum>], ty: ColumnType) -> Result<String> {
    if elements.is_empty() {
        return Ok(format!("(SELECT CAST(NULL AS {}) WHERE FALSE)", ty.storage_type()));
    }
    if elements.len() > LIST_MAX
        // SAFETY: the elements have this type.
        && let Some(query) = unsafe { literal::as_rows(ty, elements) }
    {
        return Ok(format!("({query})"));
    }
    // SAFETY: the elements have this type.
    let items = elements.iter().map(|element| unsafe { render(*element, ty) }).collect::<Result<Vec<_>>>()?;
    Ok(format!("({})", items.join(", ")))
}

/// Renders a value as a literal.
///
/// # Safety
/// The value has the type `ty`.
pub unsafe fn render(value: Option<Datum>, ty: ColumnType) -> Result<String> {
    let Some(datum) = value else { return Ok(format!("CAST(NULL AS {})", ty.storage_type())) };
    // SAFETY: the value has this type.
    unsafe { literal::render(ty, datum) }.ok_or_else(|| {
        Error::value(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: cannot send the value of a query parameter to the engine",
        )
    })
}
