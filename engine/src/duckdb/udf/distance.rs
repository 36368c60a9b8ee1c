//! The distances between vectors. Their last digits can differ from pgvector's, so the extension only sorts by them.

use coldfront_core::vector::Metric;

use super::scalar::{Floats, function};
use super::{checked, unsupported};
use crate::duckdb::{Connection, Error};

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_cosine_distance", |a: Floats, b: Floats| -> f64 { distance(Metric::Cosine, &a, &b) });
    function!(c, c"coldfront_l2_distance", |a: Floats, b: Floats| -> f64 { distance(Metric::Euclidean, &a, &b) });
    function!(c, c"coldfront_negative_inner_product", |a: Floats, b: Floats| -> f64 {
        distance(Metric::NegativeInnerProduct, &a, &b)
    });
    function!(c, c"coldfront_finite", |x: f64| -> f64 { checked(x.is_finite(), x, "a distance that is not finite") });
    Ok(())
}

fn distance(metric: Metric, left: &Floats, right: &Floats) -> Result<f64, String> {
    match left.0.zip(right.0) {
        Some((left, right)) if left.len() == right.len() => Ok(metric.distance(left, right)),
        _ => unsupported("vectors with NULL elements or different dimensions"),
    }
}
