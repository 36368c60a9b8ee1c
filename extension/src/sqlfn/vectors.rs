//! The distances between `real[]` values, and the description of vector indexes.

use coldfront_core::{
    frame::{Kind, Scope},
    sqlstate,
    vector::{self, Inspection, Metric},
};
use pgrx::{Array, JsonB, pg_extern};

use crate::{
    catalog::{lake, registry},
    engine::{
        client::{Connection, Interrupts, decode},
        session,
    },
    error::{Error, OrRaise, Result},
};

#[pg_extern]
fn cosine_distance(left: Array<f32>, right: Array<f32>) -> f64 {
    distance(Metric::Cosine, &left, &right).or_raise()
}

#[pg_extern]
fn l2_distance(left: Array<f32>, right: Array<f32>) -> f64 {
    distance(Metric::Euclidean, &left, &right).or_raise()
}

#[pg_extern]
fn negative_inner_product(left: Array<f32>, right: Array<f32>) -> f64 {
    distance(Metric::NegativeInnerProduct, &left, &right).or_raise()
}

/// The SQLSTATEs are those of pgvector.
fn distance(metric: Metric, left: &Array<f32>, right: &Array<f32>) -> Result<f64> {
    match (left.as_slice(), right.as_slice()) {
        (Ok(left), Ok(right)) if left.len() == right.len() => Ok(metric.distance(left, right)),
        (Ok(left), Ok(right)) => Err(Error::value(
            "22000",
            format!("coldfront: different vector dimensions {} and {}", left.len(), right.len()),
        )),
        _ => Err(Error::value("22004", "coldfront: a vector must not contain nulls")),
    }
}

#[pg_extern]
fn to_vector(text: &str) -> Vec<f32> {
    let invalid = || {
        let start: String = text.chars().take(40).collect();
        let message = format!(
            "coldfront: invalid input syntax for a vector: \"{start}{}\"",
            if start == text { "" } else { "…" }
        );
        Error::refused("22P02", message, "Write finite numbers in brackets, as in '[1,2.5,3]'.")
    };
    vector::parse(text).ok_or_else(invalid).or_raise()
}

/// `detail` is a [`vector::Detail`].
#[pg_extern]
fn _vector_index(table_ref: &str, column: String, detail: JsonB) -> JsonB {
    let table = registry::parse_table_ref(table_ref);
    let invalid = |cause| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid request: {cause}"));
    let detail = serde_json::from_value(detail.0).map_err(invalid).or_raise();
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    let response = session::with(|s| {
        s.refuse_doomed()?;
        let scope = if s.txn.changes_of(&table) > 0 { Scope::Write } else { Scope::Read(s.new_snapshot()) };
        s.send_context(scope, table_ref)?;
        let request = Inspection { scope, table, column, detail };
        let call = |c: &mut Connection| c.call(Kind::Vectors, Kind::Done, &request, Interrupts::Serve);
        if scope == Scope::Write { s.write_call(call) } else { call(s.connection()?) }
    });
    JsonB(decode(&response.map_err(|error| error.on_relation(table_ref)).or_raise()).or_raise())
}
