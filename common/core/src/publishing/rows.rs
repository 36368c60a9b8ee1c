//! Says which rows of its sources a published file has. A *source* is a heap or a cold file, in which each row has an ID.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// A set of numbers that can be stored. In JSON it is a hexadecimal string.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bitmap(pub RoaringTreemap);

impl Serialize for Bitmap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut compact, mut bytes) = (self.0.clone(), Vec::new());
        compact.optimize();
        compact.serialize_into(&mut bytes).map_err(ser::Error::custom)?;
        match serializer.is_human_readable() {
            true => serializer.serialize_str(&hex::encode(bytes)),
            false => serializer.serialize_bytes(&bytes),
        }
    }
}

impl<'a> Deserialize<'a> for Bitmap {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        let found = match deserializer.is_human_readable() {
            true => {
                let bytes = hex::decode(String::deserialize(deserializer)?).map_err(de::Error::custom)?;
                RoaringTreemap::deserialize_from(&*bytes)
            }
            false => RoaringTreemap::deserialize_from(<&[u8]>::deserialize(deserializer)?),
        };
        found.map(Self).map_err(de::Error::custom)
    }
}

/// The IDs of some rows, by the name of their source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rows(BTreeMap<String, Bitmap>);

impl Rows {
    pub fn add(&mut self, source: &str, ids: RoaringTreemap) {
        if !ids.is_empty() {
            self.0.entry(source.to_owned()).or_default().0 |= ids;
        }
    }

    pub fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(source, ids)| self.add(&source, ids.0));
    }

    pub fn get(&self, source: &str) -> Option<&RoaringTreemap> {
        self.0.get(source).map(|ids| &ids.0)
    }

    /// Removes the rows of a source, and returns them.
    pub fn take(&mut self, source: &str) -> RoaringTreemap {
        self.0.remove(source).unwrap_or_default().0
    }

    pub fn len(&self) -> u64 {
        self.0.values().map(|ids| ids.0.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The rows of a file in the order of their positions, as *runs* of ascending IDs from one source. A row's position is
/// therefore its rank, and needs no space of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Order(Vec<(String, Bitmap)>);

impl Order {
    /// Appends rows. A scan of cold files may return them in any order, which only makes the runs shorter.
    pub fn extend(&mut self, source: &str, ids: &[u64]) {
        for ascending in ids.chunk_by(|one, next| one < next) {
            let continues = |(last, run): &(String, Bitmap)| last == source && run.0.max() < Some(ascending[0]);
            if !self.0.last().is_some_and(continues) {
                self.0.push((source.to_owned(), Bitmap::default()));
            }
            let (_, run) = self.0.last_mut().expect("there is a run");
            for adjacent in ascending.chunk_by(|one, next| one + 1 == *next) {
                run.0.insert_range(adjacent[0]..=adjacent[adjacent.len() - 1]);
            }
        }
    }

    pub fn len(&self) -> u64 {
        self.0.iter().map(|(_, run)| run.0.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the first `count` rows, and returns them.
    pub fn split_off_first(&mut self, mut count: u64) -> Self {
        let fits =
            |(_, run): &&(String, Bitmap)| count.checked_sub(run.0.len()).inspect(|rest| count = *rest).is_some();
        let whole = self.0.iter().take_while(fits).count();
        let mut first: Vec<_> = self.0.drain(..whole).collect();
        if let Some((source, run)) = self.0.first_mut().filter(|_| count > 0) {
            let (mut head, boundary) = (run.clone(), run.0.select(count).expect("the run is longer"));
            head.0.remove_range(boundary..=run.0.max().unwrap_or(boundary));
            run.0 -= &head.0;
            first.push((source.clone(), head));
        }
        Self(first)
    }

    /// Returns the rows that are not `deleted`. With `among`, it returns only those that this has too.
    pub fn remaining(&self, deleted: &Rows, among: Option<&Rows>) -> Rows {
        let mut found = Rows::default();
        for (source, run) in &self.0 {
            let mut ids = match among.map(|rows| rows.get(source)) {
                Some(None) => continue,
                Some(Some(wanted)) => wanted & &run.0,
                None => run.0.clone(),
            };
            deleted.get(source).into_iter().for_each(|deleted| ids -= deleted);
            found.add(source, ids);
        }
        found
    }

    /// Returns the positions of those rows that the file has.
    pub fn positions(&self, rows: &Rows) -> RoaringTreemap {
        let (mut positions, mut start) = (RoaringTreemap::new(), 0);
        for (source, Bitmap(run)) in &self.0 {
            // Each rank continues from the previous one, because `rank()` would count the whole run again.
            let (mut position, mut previous) = (start, 0);
            for id in rows.get(source).map(|ids| ids & run).unwrap_or_default() {
                position += run.range_cardinality(previous..id);
                positions.insert(position);
                previous = id;
            }
            start += run.len();
        }
        positions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::seek;

    #[test]
    fn a_position_is_the_place_at_which_a_row_arrived() {
        let far = 1 << 40;
        let arrivals = [("a", 5), ("a", 9), ("a", 2), ("b", 5), ("a", 3), ("a", far), ("a", far + 70_000), ("b", 0)];
        let mut order = Order::default();
        arrivals.iter().for_each(|(source, id)| order.extend(source, &[*id]));
        for split in 0..=arrivals.len() {
            let mut rest = order.clone();
            let first = rest.split_off_first(split as u64);
            assert_eq!((first.len(), rest.len()), (split as u64, (arrivals.len() - split) as u64));
            for (at, (source, id)) in arrivals.iter().enumerate() {
                let mut row = Rows::default();
                row.add(source, [*id].into());
                let (own, other, position) = if at < split { (&first, &rest, at) } else { (&rest, &first, at - split) };
                assert_eq!(own.positions(&row), [position as u64].into());
                assert!(other.positions(&row).is_empty());
            }
        }
        assert_eq!(order.positions(&order.remaining(&Rows::default(), None)), (0..8).collect());
    }

    #[test]
    fn rows_are_stored_in_either_format() {
        let mut order = Order::default();
        order.extend("a", &[7, 8, 1 << 35, 1]);
        assert_eq!(seek::decode::<Order>(&seek::encode(&order)).unwrap().0, order);
        assert_eq!(serde_json::from_value::<Order>(serde_json::to_value(&order).unwrap()).unwrap(), order);
    }
}
