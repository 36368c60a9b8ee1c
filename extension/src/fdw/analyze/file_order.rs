//! Puts the sampled rows of an Iceberg table into a physical order, from which ANALYZE computes correlations.
//!
//! The rows of a file have an order, but the files have none: one commit can add a year of them, and compaction makes old
//! data look new. They are therefore sorted by their values, in the column that separates them best.

use std::collections::HashMap;

/// The values of a column in all sampled rows.
pub struct Column {
    pub values: Vec<Option<i64>>,
    pub is_time: bool,
}

/// A time column wins over a number that separates the files about as well, because a number may fall with time.
const TIME_PREFERENCE: f64 = 1.1;

/// Returns the indexes of the rows in physical order. `locations` has the file of each row, and its position there.
pub fn sort(locations: &[(i64, i64)], candidates: &[Column]) -> Vec<usize> {
    let judge = |column: &Column| {
        let ranks = mean_ranks(locations, &column.values);
        // If the files overlap, all their means are close to zero.
        let spread: f64 = locations.iter().map(|(file, _)| ranks[file].powi(2)).sum();
        (if column.is_time { spread * TIME_PREFERENCE } else { spread }, ranks)
    };
    let (_, ranks) = candidates.iter().map(judge).max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default();
    let mut order: Vec<usize> = (0..locations.len()).collect();
    order.sort_by_cached_key(|row| (ranks.get(&locations[*row].0).map(|rank| *rank as i64), locations[*row]));
    order
}

/// Returns the mean rank of each file's values among all values, counted from the median. Outliers do not distort ranks.
fn mean_ranks(locations: &[(i64, i64)], values: &[Option<i64>]) -> HashMap<i64, f64> {
    let mut sorted: Vec<_> = values.iter().zip(locations).map(|(value, (file, _))| (*value, *file)).collect();
    sorted.sort_unstable();
    let mut sums = HashMap::<i64, (f64, f64)>::new();
    let mut first_rank = -(values.len() as f64) / 2.0;
    for equals in sorted.chunk_by(|a, b| a.0 == b.0) {
        for (_, file) in equals {
            let (sum, count) = sums.entry(*file).or_default();
            *sum += first_rank + equals.len() as f64 / 2.0;
            *count += 1.0;
        }
        first_rank += equals.len() as f64;
    }
    sums.into_iter().map(|(file, (sum, count))| (file, sum / count)).collect()
}
