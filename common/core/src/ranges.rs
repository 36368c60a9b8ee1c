//! Sets of 64-bit keys, in which rollups record times and buckets.

use serde::{Deserialize, Serialize};

/// The key of SQL's NULL.
pub const NULL: i64 = i64::MIN;
/// As a bound, each of these keys means that there is none.
pub const LOWEST: i64 = i64::MIN + 1;
pub const HIGHEST: i64 = i64::MAX;

/// Both bounds are included. A range whose bounds are reversed is empty.
pub type Range = (i64, i64);

pub const EVERYTHING: Range = (NULL, HIGHEST);

/// Sorted ranges that neither overlap nor touch. [`NULL`] is always a range of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges(Vec<Range>);

impl Ranges {
    pub fn of(range: Range) -> Self {
        [range].into_iter().collect()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range> + ExactSizeIterator {
        self.0.iter().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn covers(&self, (low, high): Range) -> bool {
        self.0.get(self.0.partition_point(|range| range.1 < high)).is_some_and(|range| range.0 <= low)
    }

    pub fn add(&mut self, range: Range) {
        self.bridge(range, 1);
    }

    /// Adds a range, and joins it with those that are at most `distance` away.
    fn bridge(&mut self, (low, high): Range, distance: u64) {
        if low == NULL && !self.covers((NULL, NULL)) {
            self.0.insert(0, (NULL, NULL));
        }
        let low = low.max(LOWEST);
        if low > high {
            return;
        }
        let first = self.0.partition_point(|range| range.1 < low.saturating_sub_unsigned(distance).max(LOWEST));
        let end = self.0.partition_point(|range| range.0 <= high.saturating_add_unsigned(distance));
        if first == end {
            return self.0.insert(first, (low, high));
        }
        self.0[first] = (low.min(self.0[first].0), high.max(self.0[end - 1].1));
        self.0.drain(first + 1..end);
    }

    pub fn within(&self, (low, high): Range) -> Self {
        self.iter().map(|range| (range.0.max(low), range.1.min(high))).collect()
    }

    pub fn without(&self, (low, high): Range) -> Self {
        let below = low.checked_sub(1).map(|end| (NULL, end));
        let above = high.checked_add(1).map(|start| (start, HIGHEST));
        below.into_iter().chain(above).flat_map(|side| self.within(side).0).collect()
    }

    /// Like [`Self::without`], for all ranges of another set.
    pub fn minus(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for (low, high) in self.iter() {
            let mut next = Some(low);
            let later = &other.0[other.0.partition_point(|removed| removed.1 < low)..];
            for removed in later.iter().take_while(|removed| removed.0 <= high) {
                rest.extend(next.filter(|next| *next < removed.0).map(|next| (next, removed.0 - 1)));
                next = removed.1.checked_add(1);
            }
            rest.extend(next.filter(|next| *next <= high).map(|next| (next, high)));
        }
        Self(rest)
    }

    /// Closes the smallest gaps until at most `count` ranges of values remain. Returns the widest distance that it bridged.
    pub fn coarsen(&mut self, count: usize) -> u64 {
        let pairs = self.0.windows(2).filter(|pair| pair[0].0 != NULL);
        let mut gaps: Vec<Range> = pairs.map(|pair| (pair[0].1, pair[1].0)).collect();
        gaps.sort_by_key(|gap| gap.0.abs_diff(gap.1));
        gaps.truncate((gaps.len() + 1).saturating_sub(count));
        self.extend(gaps.iter().copied());
        gaps.last().map_or(0, |gap| gap.0.abs_diff(gap.1))
    }
}

impl Extend<Range> for Ranges {
    fn extend<I: IntoIterator<Item = Range>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.add(range));
    }
}

impl FromIterator<Range> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range>>(ranges: I) -> Self {
        let mut all = Self::default();
        all.extend(ranges);
        all
    }
}

/// A superset of any number of ranges, in constant space. Distant clusters stay apart.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    ranges: Ranges,
    distance: u64,
}

impl Outline {
    const RANGES_MAX: usize = 32;

    pub fn add(&mut self, range: Range) {
        // Most rows follow the previous one closely.
        if let Some(last) = self.ranges.0.last_mut().filter(|last| last.0 != NULL)
            && (last.0..=last.1.saturating_add_unsigned(self.distance)).contains(&range.0)
        {
            last.1 = last.1.max(range.1);
            return;
        }
        self.ranges.bridge(range, self.distance.max(1));
        if self.ranges.0.len() > Self::RANGES_MAX {
            self.distance = self.distance.max(self.ranges.coarsen(Self::RANGES_MAX / 2));
        }
    }

    pub fn ranges(&self) -> &Ranges {
        &self.ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtracting_a_set_equals_subtracting_its_ranges() {
        let sets: [&[Range]; 5] =
            [&[], &[EVERYTHING], &[(NULL, NULL), (3, 5), (9, HIGHEST)], &[(LOWEST, 3), (5, 5), (7, 9)], &[(4, 4)]];
        let sets = sets.map(|ranges| ranges.iter().copied().collect::<Ranges>());
        for (one, other) in sets.iter().flat_map(|one| sets.iter().map(move |other| (one, other))) {
            assert_eq!(one.minus(other), other.iter().fold(one.clone(), |rest, range| rest.without(range)));
        }
    }

    #[test]
    fn null_never_joins_the_values() {
        let mut all = Ranges::of(EVERYTHING).without((0, 9));
        assert_eq!(all.0, [(NULL, NULL), (LOWEST, -1), (10, HIGHEST)]);
        all.coarsen(1);
        assert_eq!(all, Ranges::of(EVERYTHING));
        assert_eq!(all.without((LOWEST, HIGHEST)).0, [(NULL, NULL)]);
        assert!(all.without(EVERYTHING).is_empty());
    }

    #[test]
    fn an_outline_covers_its_keys_but_not_the_space_between_clusters() {
        let keys: Vec<i64> = (0..10_000).map(|n| n * 7919 % 10_007 * 10 + n % 2 * 1_000_000_000).collect();
        let mut outline = Outline::default();
        keys.iter().for_each(|key| outline.add((*key, *key)));
        assert!(keys.iter().all(|key| outline.ranges.covers((*key, *key))));
        assert!(outline.ranges.within((200_000, 999_999_999)).is_empty());
        assert!(outline.ranges.0.len() <= Outline::RANGES_MAX);
    }
}
