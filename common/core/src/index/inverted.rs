//! Searches an inverted index, such as a GIN index, in which a row has many keys.
//!
//! A query has keys too, and only the operator class knows which combinations of them match. Take `rare & common`. Listing
//! the rows of `common` would cost as much as a scan, so the search first asks the class which keys a match cannot do
//! without. It lists the rows of those, and then tests only these candidates for the other keys.
//!
//! The result may have rows that do not match. It lacks a row only if the operator class has rejected that row's keys.

use super::positions::Positions;

/// At most this many keys are tested, because each takes a request.
const TESTED_KEYS_MAX: usize = 64;
/// Fetching this many rows costs no more than testing them for more keys.
const FEW_ROWS: usize = 1;
const GROUPS_MAX_BYTES: usize = 16 << 20;

/// Whether a row has a key, or whether it matches. The values are those of PostgreSQL's `GinTernaryValue`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Ternary {
    False = 0,
    True = 1,
    Maybe = 2,
}

#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The estimated number of rows that have the key, or `None` if the index cannot look it up.
    pub rows: Option<u64>,
    /// The index finds no other rows. That is not so if it stores only a hash of the key.
    pub is_exact: bool,
}

pub struct Query<'a> {
    pub keys: &'a [Key],
    /// Tells whether a row matches, given what is known about each key.
    pub matches: &'a dyn Fn(&[Ternary]) -> Ternary,
}

pub struct Candidates {
    pub rows: Positions,
    /// All of them match, so they need no recheck.
    pub are_certain: bool,
}

/// The candidates that have the same keys, as far as those have been tested.
type Group = Vec<Ternary>;

impl Query<'_> {
    fn may_match(&self, keys: &[Ternary]) -> bool {
        (self.matches)(keys) != Ternary::False
    }

    /// Returns the numbers of the keys that can be looked up, the rarest first.
    fn by_rarity(&self) -> Vec<usize> {
        let mut keys: Vec<_> = (0..self.keys.len()).filter(|key| self.keys[*key].rows.is_some()).collect();
        keys.sort_by_key(|key| self.keys[*key].rows);
        keys
    }

    /// Returns rare keys of which every match has at least one, or `None` if a row may match without any.
    pub fn required_keys(&self) -> Option<Vec<usize>> {
        let suffice = |absent: &[usize]| {
            let mut keys = vec![Ternary::Maybe; self.keys.len()];
            absent.iter().for_each(|key| keys[*key] = Ternary::False);
            !self.may_match(&keys)
        };
        let mut keys = self.by_rarity();
        let counts = Vec::from_iter(0..keys.len());
        keys.truncate(counts.partition_point(|count| !suffice(&keys[..*count])));
        suffice(&keys).then_some(())?;
        // For `(a & b) | c`, the rarest keys may include both `a` and `b`, of which one is enough.
        for at in (0..keys.len()).rev().take(TESTED_KEYS_MAX).skip(1) {
            let key = keys.remove(at);
            if !suffice(&keys) {
                keys.insert(at, key);
            }
        }
        Some(keys)
    }

    /// Returns the candidates among `within`, or among all rows. The result is `None` if the index cannot narrow them down.
    ///
    /// `find` returns the rows that have any of some keys, likewise among some rows or all. It may return `None` if there
    /// are too many.
    pub fn search<E>(
        &self,
        within: Option<&Positions>,
        mut find: impl FnMut(&[usize], Option<&Positions>) -> Result<Option<Positions>, E>,
    ) -> Result<Option<Candidates>, E> {
        let Some(required) = self.required_keys() else { return Ok(None) };
        let Some(mut rows) = find(&required, within)? else { return Ok(None) };
        let (mut known, mut untested) = (vec![Ternary::Maybe; self.keys.len()], self.by_rarity());
        if let [only] = required[..] {
            known[only] = self.presence(only);
            untested.retain(|key| *key != only);
        }
        if self.is_disjunction(&required) {
            let is_proof = |key: &usize| {
                let mut keys = known.clone();
                keys[*key] = self.presence(*key);
                (self.matches)(&keys) == Ternary::True
            };
            let are_certain = required.len() <= TESTED_KEYS_MAX && required.iter().all(is_proof);
            return Ok(Some(Candidates { rows, are_certain }));
        }
        let (mut groups, mut group_of_row) = (vec![known], vec![0; rows.len()]);
        for key in untested.into_iter().take(TESTED_KEYS_MAX) {
            if group_of_row.len() <= FEW_ROWS || groups.len() * self.keys.len() > GROUPS_MAX_BYTES {
                break;
            }
            if let Some(found) = find(&[key], Some(&rows))? {
                (groups, group_of_row) = self.split((&groups, &group_of_row), &mut rows, key, &found);
            }
        }
        Ok(Some(Candidates { rows, are_certain: groups.iter().all(|keys| (self.matches)(keys) == Ternary::True) }))
    }

    fn presence(&self, key: usize) -> Ternary {
        if self.keys[key].is_exact { Ternary::True } else { Ternary::Maybe }
    }

    /// Whether the query looks like `a | b | c`, for which further tests would remove no candidate.
    fn is_disjunction(&self, required: &[usize]) -> bool {
        let suffices = |key: &usize| {
            let mut keys = vec![Ternary::False; self.keys.len()];
            keys[*key] = Ternary::True;
            self.may_match(&keys)
        };
        required.iter().take(TESTED_KEYS_MAX).all(suffices) && self.may_match(&vec![Ternary::True; self.keys.len()])
    }

    /// Splits each group by one more key, and removes the rows of the new groups that cannot match. The operator class is
    /// thus asked once for each combination of keys, and not once for each row.
    fn split(
        &self,
        (groups, group_of_row): (&[Group], &[usize]),
        rows: &mut Positions,
        key: usize,
        with_key: &Positions,
    ) -> (Vec<Group>, Vec<usize>) {
        let (mut new_groups, mut new_group_of_row) = (Vec::new(), Vec::new());
        let mut successors = vec![[None; 2]; groups.len()];
        let (mut with_key, mut group_of_row) = (with_key.rows().peekable(), group_of_row.iter());
        rows.retain(|file, position| {
            let group = *group_of_row.next().expect("each row has a group");
            let has_key = with_key.next_if_eq(&(file, position)).is_some();
            let successor = *successors[group][usize::from(has_key)].get_or_insert_with(|| {
                let mut keys = groups[group].clone();
                keys[key] = if has_key { self.presence(key) } else { Ternary::False };
                self.may_match(&keys).then(|| {
                    new_groups.push(keys);
                    new_groups.len() - 1
                })
            });
            new_group_of_row.extend(successor);
            successor.is_some()
        });
        (new_groups, new_group_of_row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The row at each position has the keys whose bits are set in that position. Key 0 is the rarest.
    const KEYS: usize = 4;

    fn has(row: u32, key: usize) -> bool {
        row >> key & 1 == 1
    }

    /// Returns the candidates of a condition, and the keys whose rows were listed.
    fn search(condition: impl Fn(u32) -> bool) -> Option<(Vec<u32>, Vec<usize>)> {
        let matches = |known: &[Ternary]| {
            let agrees = |row: u32, key| known[key] == Ternary::Maybe || (known[key] == Ternary::True) == has(row, key);
            let rows = || (0..1 << KEYS).filter(|row| (0..KEYS).all(|key| agrees(*row, key)));
            match (rows().all(&condition), rows().any(&condition)) {
                (true, _) => Ternary::True,
                (_, true) => Ternary::Maybe,
                _ => Ternary::False,
            }
        };
        let keys = Vec::from_iter((0..KEYS as u64).map(|rows| Key { rows: Some(rows), is_exact: true }));
        let mut listed = Vec::new();
        let found = Query { keys: &keys, matches: &matches }.search::<()>(None, |keys, within| {
            let mut rows = within.cloned().unwrap_or_default();
            if within.is_none() {
                listed.extend(keys);
                rows.add(7, (0..1 << KEYS).collect());
            }
            rows.retain(|_, row| keys.iter().any(|key| has(row, *key)));
            Ok(Some(rows))
        });
        let Candidates { rows, are_certain } = found.unwrap()?;
        assert!(!are_certain || rows.rows().all(|(_, row)| condition(row)));
        Some((rows.rows().map(|(_, row)| row).collect(), listed))
    }

    #[test]
    fn no_condition_loses_a_match() {
        for truth_table in (0..=u32::from(u16::MAX)).step_by(37) {
            let condition = |row| has(truth_table, row as usize);
            match search(condition) {
                Some((found, _)) => assert!((0..16).filter(|row| condition(*row)).all(|row| found.contains(&row))),
                None => assert!(condition(0)),
            }
        }
    }

    #[test]
    fn only_the_rarest_keys_are_listed() {
        assert_eq!(search(|row| row == 15), Some((vec![15], vec![0])));
        assert_eq!(search(|row| row.count_ones() >= 3), Some((vec![7, 11, 13, 14, 15], vec![0, 1])));
        assert_eq!(search(|row| has(row, 0) && !has(row, 3)), Some((vec![1, 3, 5, 7], vec![0])));
    }
}
