//! `query()` and `iceberg_scan()`, which return each row of raw engine SQL as one value. Each is declared both with the
//! result `jsonb` and with `duckdb.row`. The planner appends a [`Request`] and its values to the arguments.

use coldfront_core::{frame::Scope, quote, sqlstate};
use pgrx::{AnyElement, FromDatum, iter::SetOfIterator, pg_extern, pg_sys};

use super::engine::{quoted_path, read_scope};
use crate::{
    convert::{
        engine_value::{self, RowTypes},
        nested, text_rows,
    },
    engine::{heap_catalog, query::collect},
    error::{OrRaise, Result},
    pg::{call::Call, io},
    pushdown::raw_calls::request::{Column, Request},
};

#[pg_extern]
fn query(sql: &str, info: Call<'_>) -> SetOfIterator<'static, AnyElement> {
    let mut sql = heap_catalog::resolve(sql).or_raise();
    let result = info.declared_result_type();
    // SAFETY: PostgreSQL passes valid call information.
    let request = unsafe { Request::of_call(info.as_ptr()) };
    let is_jsonb = result == pg_sys::JSONBOID;
    let mut columns = if is_jsonb && request.is_none() { Vec::new() } else { describe(&sql).or_raise() };
    if let Some((request, values)) = request {
        // SAFETY: the values belong to the request.
        let condition = unsafe { request.condition.sql(&columns, values) };
        columns.retain(|column| request.columns.as_ref().is_none_or(|used| used.contains(&column.name)));
        let names: Vec<String> = columns.iter().map(|column| format!("q.{}", quote::ident(&column.name))).collect();
        let outputs = if names.is_empty() { "TRUE AS coldfront_row".to_owned() } else { names.join(", ") };
        sql = format!("SELECT {outputs} FROM ({sql}\n) AS q WHERE {}", condition.as_deref().unwrap_or("TRUE"));
    }
    let types = RowTypes::new(columns.iter().filter_map(|it| Some((&*it.name, engine_value::column_type(&it.ty)?))));
    SetOfIterator::new(objects(&sql, true).into_iter().filter_map(move |json| match is_jsonb {
        true => io::jsonb(&json),
        // SAFETY: the function is declared to return such values.
        false => unsafe { AnyElement::from_polymorphic_datum(types.row(&json), false, result) },
    }))
}

#[pg_extern]
fn iceberg_scan(table: &str, info: Call<'_>) -> SetOfIterator<'static, AnyElement> {
    query(&format!("SELECT * FROM {}", quoted_path(table).or_raise()), info)
}

#[pg_extern]
fn _scan_lake(sql: &str) -> SetOfIterator<'static, AnyElement> {
    SetOfIterator::new(objects(sql, false).into_iter().filter_map(|json| io::jsonb(&json)))
}

/// Returns the columns of a query without running it.
fn describe(sql: &str) -> Result<Vec<Column>> {
    // The keyword DESCRIBE would make the engine skip its check for damaged manifests, on which DuckDB aborts.
    let sql = format!("SELECT column_name, column_type FROM (DESC SELECT * FROM ({sql}\n) AS q)");
    let rows = collect(&sql, read_scope(), true, usize::MAX, text_rows::rows)?.unwrap_or_default();
    let mut texts = rows.into_iter().flatten().map(text_rows::Value::text);
    Ok(std::iter::from_fn(|| Some(Column { name: texts.next()?, ty: texts.next()? })).collect())
}

/// Returns the rows of a query as JSON objects.
fn objects(sql: &str, is_raw: bool) -> Vec<String> {
    let scope = read_scope();
    match collect(&format!("SELECT * FROM ({sql}\n) AS q"), scope, is_raw, usize::MAX, text_rows::objects) {
        Ok(Some(rows)) => rows,
        Err(error) if scope == Scope::Write || error.sqlstate() != sqlstate::FEATURE_NOT_SUPPORTED => error.raise(),
        // The engine can convert every type to JSON, though not always exactly.
        _ => {
            let wrapped = format!("SELECT {} FROM ({sql}\n) AS q", nested::to_json("q"));
            let texts = collect(&wrapped, scope, is_raw, usize::MAX, text_rows::rows).or_raise().unwrap_or_default();
            texts.into_iter().flatten().map(text_rows::Value::text).collect()
        }
    }
}
