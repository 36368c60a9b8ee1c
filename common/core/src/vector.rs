//! Distances between vectors, the text format of pgvector, and the engine's requests for vector indexes.

use serde::{Deserialize, Serialize};

use crate::{frame::Scope, ident::TableRef};

/// The Iceberg column with this prefix and the name of a vector column holds the cluster of each row.
pub const CLUSTER_PREFIX: &str = "_cf_vec_list_";

/// Sums are kept in this many lanes, so that the compiler can use SIMD instructions.
const LANES: usize = 16;

/// The distances of pgvector's operators `<=>`, `<->` and `<#>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Metric {
    Cosine,
    Euclidean,
    NegativeInnerProduct,
}

impl Metric {
    /// The name of the function, in the schema `coldfront` and after the engine's prefix.
    pub const fn function(self) -> &'static str {
        match self {
            Self::Cosine => "cosine_distance",
            Self::Euclidean => "l2_distance",
            Self::NegativeInnerProduct => "negative_inner_product",
        }
    }

    /// Computes the distance between vectors of the same length, with single-precision sums as in pgvector.
    pub fn distance(self, left: &[f32], right: &[f32]) -> f64 {
        match self {
            Self::Cosine => {
                let norms = f64::from(dot(left, left)) * f64::from(dot(right, right));
                1.0 - (f64::from(dot(left, right)) / norms.sqrt()).clamp(-1.0, 1.0)
            }
            Self::Euclidean => f64::from(squared_distance(left, right)).sqrt(),
            Self::NegativeInnerProduct => f64::from(-dot(left, right)),
        }
    }
}

pub fn dot(left: &[f32], right: &[f32]) -> f32 {
    sum(left, right, |a, b| a * b)
}

pub fn squared_distance(left: &[f32], right: &[f32]) -> f32 {
    sum(left, right, |a, b| (a - b) * (a - b))
}

fn sum(left: &[f32], right: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let ((left, left_rest), (right, right_rest)) = (left.as_chunks::<LANES>(), right.as_chunks::<LANES>());
    let mut lanes = [0.0; LANES];
    for (a, b) in left.iter().zip(right) {
        for lane in 0..LANES {
            lanes[lane] += term(a[lane], b[lane]);
        }
    }
    left_rest.iter().zip(right_rest).fold(lanes.iter().sum(), |total, (a, b)| total + term(*a, *b))
}

/// Parses finite numbers in the format of pgvector, `[1,2]`, or in that of an array, `{1,2}`.
pub fn parse(text: &str) -> Option<Vec<f32>> {
    let between = |open, close| text.trim().strip_prefix(open)?.strip_suffix(close);
    let numbers = between('[', ']').or_else(|| between('{', '}'))?.split(',');
    numbers.map(|number| number.trim().parse().ok().filter(|number: &f32| number.is_finite())).collect()
}

/// Formats a vector so that [`parse`] and the engine read the same numbers.
pub fn format(vector: &[f32]) -> String {
    format!("[{}]", vector.iter().map(|number| format!("{number:e}")).collect::<Vec<_>>().join(","))
}

/// Makes a query approximate, if the column has an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    pub table: TableRef,
    pub column: String,
    pub metric: Metric,
    /// The query vector, as [`format`] writes it.
    pub vector: String,
    /// The smallest number of clusters to read.
    pub probes: u32,
    /// The number of probes is doubled until this query returns a row.
    pub enough: String,
}

/// The arguments of `coldfront.vector_train()`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Training {
    pub column: String,
    pub clusters: u32,
    pub sample: u32,
    pub iterations: u32,
}

/// Asks for a description of a column's index, whose `generation` is 0 if it has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// A read scope is released by the request.
    pub scope: Scope,
    pub table: TableRef,
    pub column: String,
    pub detail: Detail,
}

/// What an [`Inspection`] returns besides `generation`, `clusters` and `orders_files`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detail {
    Nothing,
    /// `first_id` and `centroids`.
    Centroids,
    /// `rows_total`, `rows_unassigned`, `clusters_occupied`, and the `probe_fraction` with this number of probes.
    Rows(u32),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_cover_all_lanes_and_the_rest() {
        let (left, right): (Vec<f32>, Vec<f32>) = (1..=35_u8).map(|n| (f32::from(n), f32::from(n) + 2.0)).unzip();
        assert_eq!(Metric::Euclidean.distance(&left, &right), 140_f64.sqrt());
        assert_eq!(Metric::NegativeInnerProduct.distance(&left, &right), -16170.0);
        assert_eq!(Metric::Cosine.distance(&left, &left), 0.0);
        assert_eq!(Metric::Cosine.distance(&[1.0, 0.0], &[-3.0, 0.0]), 2.0);
        assert!(Metric::Cosine.distance(&[0.0], &[1.0]).is_nan());
    }

    #[test]
    fn text_round_trips() {
        let vector = [0.1, -1e-40, f32::MAX];
        assert_eq!(parse(&format(&vector)).unwrap(), vector);
        assert_eq!(parse(" { 1, 2.5e1 }\n").unwrap(), [1.0, 25.0]);
        for text in ["", "[]", "[1,]", "[1}", "1,2", "[NaN]", "[1e39]"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
