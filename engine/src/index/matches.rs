//! Turns the positions that a [bitmap](super::bitmap) has listed into exactly those of the rows that a lookup would return.
//! A count needs nothing else, so it reads pages only for the abridged rows at the ends of its ranges.

use std::collections::{BTreeMap, BTreeSet};

use coldfront_core::index::key::Order;
use coldfront_core::index::positions::Positions;
use coldfront_core::index::seek::Range;
use coldfront_core::index::{Column, Definition, Keys};

use super::abridged::{KeyReader, ReadRows};
use super::base::{Error, Id, Result};
use super::source::keys::Layout;
use super::source::state::State;
use super::target::Target;
use crate::request::IsCanceled;

pub struct Matches<'a> {
    pub target: &'a Target,
    pub keys: &'a KeyReader,
    pub state: &'a State,
    /// Without this, anything slow fails.
    pub is_canceled: Option<IsCanceled<'a>>,
}

impl Matches<'_> {
    fn number(&self, file: Id) -> usize {
        self.state.number_of(file).expect("a bitmap has only files of its state")
    }

    /// Whether the bounds of their files prove that a column of all rows has a lesser key than this one, and is not NULL.
    pub fn are_below(&self, rows: &Positions, (column, key): &(Column, Vec<u8>)) -> bool {
        let keys = Keys::Stored(vec![(column.clone(), Order::default())]);
        let definition = Definition { keys, included: Vec::new(), is_unique: false };
        Layout::new(&self.state.metadata, &self.target.schema, &definition).is_ok_and(|layout| {
            rows.files().all(|(file, _)| {
                matches!(layout.bounds(&self.state.files[self.number(file)].data), [Some((_, end)), None] if end <= *key)
            })
        })
    }

    /// Removes the deleted rows.
    pub fn remove_deleted(&self, rows: &mut Positions) -> Result<()> {
        let numbers = Vec::from_iter(rows.files().map(|(file, _)| (file, self.number(file))));
        if numbers.iter().any(|(_, number)| self.state.deleted_in(*number).is_none()) {
            self.state.load_deletes(numbers.iter().map(|(_, number)| *number), self.is_canceled.ok_or(Error::Slow)?)?;
        }
        let of_file = |(file, number)| Some((file, self.state.deleted_in(number).expect("the deletes are loaded")?));
        let deleted = BTreeMap::from_iter(numbers.into_iter().filter_map(of_file));
        if !deleted.is_empty() {
            rows.retain(|file, position| deleted.get(&file).is_none_or(|all| !all.contains(position.into())));
        }
        Ok(())
    }

    /// Removes those of some abridged rows whose whole keys are in none of the ascending ranges.
    pub fn remove_outside(&self, rows: &mut Positions, doubtful: &[(Id, u64)], ranges: &[Range]) -> Result<()> {
        let in_state = |(file, position): &(Id, u64)| Some((self.state.number_of(*file)?, *position));
        let (mut unread, mut outside) = (Vec::from_iter(doubtful.iter().filter_map(in_state)), BTreeSet::new());
        let is_inside = |key: &[u8]| {
            ranges.get(ranges.partition_point(|range| &range.high[..] <= key)).is_some_and(|it| &it.low[..] <= key)
        };
        while !unread.is_empty() {
            let mut read = ReadRows::default();
            self.keys.read(self.target, self.state, &unread, &mut read, self.is_canceled)?;
            unread.retain(|&(number, position)| {
                let key = read.key((number, position));
                if key.is_some_and(|key| !is_inside(key)) {
                    outside.insert((self.state.files[number].id, position));
                }
                key.is_none()
            });
        }
        if !outside.is_empty() {
            rows.retain(|file, position| !outside.contains(&(file, position.into())));
        }
        Ok(())
    }
}
