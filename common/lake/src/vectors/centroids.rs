//! Finds the centroids that are nearest to vectors.
//!
//! Nearness is the angle, for which vectors are scaled to unit length. The mean direction is then subtracted, because
//! single precision could not otherwise distinguish the vectors of a narrow cone.

use arrow_array::cast::AsArray;
use arrow_array::types::Float32Type;
use arrow_array::{Array, ListArray};
use coldfront_core::vector::{Metric, dot, squared_distance};
use ndarray::{ArrayView2, Axis};

/// The number of vectors that are compared with all centroids in one matrix product.
const BLOCK_ROWS: usize = 256;

/// Points of the same dimension, one after the other.
#[derive(Clone)]
pub(super) struct Points {
    pub dimensions: usize,
    pub values: Vec<f32>,
}

impl Points {
    pub fn new(dimensions: usize) -> Self {
        Self { dimensions, values: Vec::new() }
    }

    pub fn iter(&self) -> std::slice::ChunksExact<'_, f32> {
        self.values.chunks_exact(self.dimensions)
    }

    pub fn len(&self) -> usize {
        self.iter().len()
    }

    pub fn get(&self, at: usize) -> &[f32] {
        &self.values[at * self.dimensions..][..self.dimensions]
    }

    /// Adds the direction of a vector, relative to `origin`. Returns false if it has none or another dimension.
    pub fn push_direction(&mut self, vector: &[f32], origin: &[f32]) -> bool {
        let Some(length) = length(vector).filter(|_| vector.len() == self.dimensions) else { return false };
        self.values.extend(vector.iter().zip(origin).map(|(value, origin)| value / length - origin));
        true
    }

    /// Returns the directions of the points relative to their mean, and that mean.
    pub fn directions(&self) -> (Self, Vec<f32>) {
        let mut sums = vec![0.0; self.dimensions];
        for point in self.iter() {
            let length = length(point).unwrap_or(1.0);
            sums.iter_mut().zip(point).for_each(|(sum, value)| *sum += f64::from(value / length));
        }
        let origin: Vec<f32> = sums.iter().map(|sum| (sum / self.len() as f64) as f32).collect();
        let mut directions = Self::new(self.dimensions);
        self.iter().for_each(|point| _ = directions.push_direction(point, &origin));
        (directions, origin)
    }

    /// Returns the position of the nearest point for each point in `others`, which has the same layout.
    pub fn nearest(&self, others: &[f32]) -> Vec<usize> {
        let halves: Vec<f32> = self.iter().map(|point| dot(point, point) / 2.0).collect();
        let mut found = Vec::new();
        for block in others.chunks(BLOCK_ROWS * self.dimensions) {
            for products in self.matrix(block).dot(&self.matrix(&self.values).t()).axis_iter(Axis(0)) {
                let scores = products.iter().zip(&halves).map(|(product, half)| product - half).enumerate();
                found.push(scores.fold((0, f32::MIN), |best, one| if one.1 > best.1 { one } else { best }).0);
            }
        }
        found
    }

    fn matrix<'a>(&self, values: &'a [f32]) -> ArrayView2<'a, f32> {
        ArrayView2::from_shape((values.len() / self.dimensions, self.dimensions), values)
            .expect("the rows are complete")
    }
}

/// Returns the length of a vector, unless it is zero or not finite.
pub(super) fn length(vector: &[f32]) -> Option<f32> {
    Some(dot(vector, vector).sqrt()).filter(|length| length.is_normal())
}

/// Returns the vectors of a list column. One that is NULL or has a NULL element is empty.
pub(super) fn vectors(list: &ListArray) -> impl Iterator<Item = &[f32]> {
    let elements = list.values().as_primitive_opt::<Float32Type>();
    list.offsets().windows(2).enumerate().map(move |(row, ends)| {
        let range = ends[0] as usize..ends[1] as usize;
        let is_complete = |all: &&_| {
            list.is_valid(row) && Array::nulls(*all).is_none_or(|nulls| range.clone().all(|at| nulls.is_valid(at)))
        };
        elements.filter(is_complete).map_or(&[][..], |all| &all.values()[range.clone()])
    })
}

/// The centroids of one generation. Each has the mean length of the vectors in its cluster.
pub struct Centroids {
    pub(super) points: Points,
    directions: Points,
    origin: Vec<f32>,
}

impl Centroids {
    /// Returns `None` unless there are points and each has a direction.
    pub(super) fn new(points: Points) -> Option<Self> {
        let (directions, origin) = (!points.values.is_empty()).then(|| points.directions())?;
        (directions.len() == points.len()).then_some(Self { points, directions, origin })
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[f32]> {
        self.points.iter()
    }

    pub fn memory_bytes(&self) -> usize {
        2 * size_of_val(&self.points.values[..])
    }

    /// Returns the position of each row's centroid. A vector without a direction or of another dimension has none.
    pub fn assign(&self, list: &ListArray) -> Vec<Option<usize>> {
        let mut directions = Points::new(self.points.dimensions);
        let is_usable: Vec<bool> =
            vectors(list).map(|vector| directions.push_direction(vector, &self.origin)).collect();
        let mut nearest = self.directions.nearest(&directions.values).into_iter();
        is_usable.into_iter().map(|is_usable| is_usable.then(|| nearest.next()).flatten()).collect()
    }

    /// Returns the positions of all centroids, the most promising first, or `None` if they say nothing about the query.
    pub fn rank(&self, metric: Metric, query: &[f32]) -> Option<Vec<usize>> {
        let mut direction = Points::new(self.points.dimensions);
        direction.push_direction(query, &self.origin).then_some(())?;
        let distances: Vec<f32> = match metric {
            Metric::NegativeInnerProduct => self.points.iter().map(|point| -dot(point, query)).collect(),
            // Vectors that are close to each other also have a small angle.
            _ => self.directions.iter().map(|point| squared_distance(point, &direction.values)).collect(),
        };
        let mut positions: Vec<usize> = (0..distances.len()).collect();
        positions.sort_by(|left, right| distances[*left].total_cmp(&distances[*right]));
        Some(positions)
    }
}
