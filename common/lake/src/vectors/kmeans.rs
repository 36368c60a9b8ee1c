//! Trains centroids with k-means by cosine, seeded by k-means++ (Arthur and Vassilvitskii, 2007).

use arrow_array::ListArray;
use coldfront_core::vector::{dot, squared_distance};
use fastrand::Rng;

use super::centroids::{Centroids, Points, length, vectors};
use crate::error::{LakeError, Result};

/// The number of vectors that are assigned between two checks for cancellation.
const STEP_ROWS: usize = 4096;

/// A uniform sample of the vectors that have a direction.
pub struct Sample {
    points: Option<Points>,
    capacity: usize,
    memory_bytes: usize,
    seen: usize,
    random: Rng,
}

impl Sample {
    pub fn new(capacity: usize, memory_bytes: usize) -> Self {
        // A fixed seed makes a training repeatable.
        Self { points: None, capacity, memory_bytes, seen: 0, random: Rng::with_seed(1) }
    }

    pub fn add(&mut self, list: &ListArray) -> Result<()> {
        for vector in vectors(list).filter(|vector| length(vector).is_some()) {
            let points = self.points.get_or_insert_with(|| Points::new(vector.len()));
            if vector.len() != points.dimensions {
                let (one, other) = (points.dimensions, vector.len());
                return Err(LakeError::Refused(format!("it has vectors of {one} and of {other} dimensions")));
            }
            self.seen += 1;
            if self.seen <= self.capacity {
                points.values.extend_from_slice(vector);
            } else if let at = self.random.usize(..self.seen)
                && at < self.capacity
            {
                points.values[at * vector.len()..][..vector.len()].copy_from_slice(vector);
            }
            // Training keeps a second copy.
            if 2 * size_of_val(&points.values[..]) > self.memory_bytes {
                let most = points.len() - 1;
                return Err(LakeError::Refused(format!(
                    "the engine's memory limit allows a sample of only {most} vectors"
                )));
            }
        }
        Ok(())
    }
}

/// Returns at most `count` centroids, ordered so that neighbors are similar. The result of a canceled training is useless.
pub fn train(mut sample: Sample, count: usize, iterations: u32, is_canceled: &dyn Fn() -> bool) -> Result<Centroids> {
    let empty = || LakeError::Refused("its cold rows have no vector that is nonzero and finite".to_owned());
    let points = sample.points.ok_or_else(empty)?;
    let (directions, origin) = points.directions();
    let mut centroids = seed(&points, &directions, count, &mut sample.random, is_canceled);
    for _ in 0..iterations {
        let mut current = Points::new(points.dimensions);
        centroids.iter().for_each(|centroid| _ = current.push_direction(centroid, &origin));
        let steps = directions.values.chunks(STEP_ROWS * points.dimensions).take_while(|_| !is_canceled());
        let clusters: Vec<usize> = steps.flat_map(|step| current.nearest(step)).collect();
        let next = means(&points, &clusters, current.len());
        if next.values.is_empty() || next.values == centroids.values {
            break;
        }
        centroids = next;
    }
    let mut order: Vec<usize> = (0..centroids.len()).collect();
    arrange(&centroids.directions().0, &mut order);
    let values = order.into_iter().flat_map(|at| centroids.get(at)).copied().collect();
    Centroids::new(Points { values, ..centroids }).ok_or_else(empty)
}

/// Draws each centroid with a probability that is proportional to its squared distance from the earlier ones.
fn seed(
    points: &Points,
    directions: &Points,
    count: usize,
    random: &mut Rng,
    is_canceled: &dyn Fn() -> bool,
) -> Points {
    let (mut centroids, mut weights) = (Points::new(points.dimensions), vec![f32::MAX; points.len()]);
    while centroids.len() < count && !is_canceled() {
        let mut rest = random.f64() * weights.iter().map(|weight| f64::from(*weight)).sum::<f64>();
        let is_drawn = |weight: &f32| {
            rest -= f64::from(*weight);
            rest < 0.0
        };
        // All weights are zero once every distinct direction is a centroid.
        let Some(drawn) = weights.iter().position(is_drawn) else { break };
        centroids.values.extend_from_slice(points.get(drawn));
        for (weight, direction) in weights.iter_mut().zip(directions.iter()) {
            *weight = weight.min(squared_distance(direction, directions.get(drawn)));
        }
    }
    centroids
}

/// Returns the mean direction of each cluster that has one, with the mean length of its points.
fn means(points: &Points, clusters: &[usize], count: usize) -> Points {
    let (mut sums, mut lengths) = (vec![vec![0.0; points.dimensions]; count], vec![(0.0, 0.0); count]);
    for (point, cluster) in points.iter().zip(clusters) {
        let length = f64::from(length(point).unwrap_or(1.0));
        sums[*cluster].iter_mut().zip(point).for_each(|(sum, value)| *sum += f64::from(*value) / length);
        lengths[*cluster] = (lengths[*cluster].0 + length, lengths[*cluster].1 + 1.0);
    }
    let mut means = Points::new(points.dimensions);
    for (sum, (total, members)) in sums.iter().zip(lengths) {
        let scale = total / members / sum.iter().map(|value| value * value).sum::<f64>().sqrt();
        let mean: Vec<f32> = sum.iter().map(|value| (value * scale) as f32).collect();
        means.values.extend(length(&mean).map_or(&[][..], |_| &mean));
    }
    means
}

/// Orders points by recursive bisection between two distant ones. Small clusters share a row group with their neighbors,
/// which a search is then likely to need too.
fn arrange(points: &Points, order: &mut [usize]) {
    if order.len() <= 2 {
        return;
    }
    let farthest = |from: usize| {
        let distance = |at: &usize| squared_distance(points.get(*at), points.get(from)).to_bits();
        order.iter().copied().max_by_key(distance).unwrap_or(from)
    };
    let start = farthest(order[0]);
    let axis: Vec<f32> =
        points.get(farthest(start)).iter().zip(points.get(start)).map(|(to, from)| to - from).collect();
    let mut placed: Vec<(f32, usize)> = order.iter().map(|at| (dot(points.get(*at), &axis), *at)).collect();
    placed.sort_by(|left, right| left.0.total_cmp(&right.0));
    order.iter_mut().zip(placed).for_each(|(slot, (_, at))| *slot = at);
    let (first, second) = order.split_at_mut(order.len() / 2);
    arrange(points, first);
    arrange(points, second);
}

#[cfg(test)]
mod tests {
    use arrow_array::types::Float32Type;
    use coldfront_core::vector::Metric;

    use super::*;

    fn list(vectors: &[[f32; 2]]) -> ListArray {
        ListArray::from_iter_primitive::<Float32Type, _, _>(vectors.iter().map(|vector| Some(vector.map(Some))))
    }

    fn trained(vectors: &[[f32; 2]], count: usize) -> Result<Centroids> {
        let mut sample = Sample::new(100, usize::MAX);
        sample.add(&list(vectors))?;
        train(sample, count, 8, &|| false)
    }

    #[test]
    fn groups_in_a_narrow_cone_are_separated() {
        let places: Vec<[f32; 2]> =
            (0..300_u16).map(|n| [52.5 + 0.01 * f32::from(n % 3), 13.4 + 1e-6 * f32::from(n)]).collect();
        let centroids = trained(&places, 3).unwrap();
        let clusters = centroids.assign(&list(&places));
        assert!(clusters[0] != clusters[1] && clusters[1] != clusters[2] && clusters[0] != clusters[2]);
        assert_eq!(clusters[..297], clusters[3..]);
        assert_eq!(centroids.rank(Metric::Euclidean, &places[0]).unwrap().pop(), clusters[2]);
    }

    #[test]
    fn degenerate_vectors_have_no_cluster() {
        let centroids = trained(&[[1.0, 0.0], [2.0, 0.0], [0.0, 0.0], [f32::NAN, 1.0]], 5).unwrap();
        assert_eq!(centroids.iter().collect::<Vec<_>>(), [[1.5, 0.0]]);
        assert_eq!(centroids.assign(&list(&[[0.0, 0.0], [1.0, 1.0], [f32::INFINITY, 0.0]])), [None, Some(0), None]);
        assert!(trained(&[[0.0, 0.0]], 1).is_err());
        assert!(trained(&[[1.0, 0.0], [-1.0, 0.0]], 1).is_ok());
    }
}
