//! Sorts entries into a run, in a fixed amount of memory.

use std::collections::HashMap;

use super::block::{KEY_MAX_BYTES, Place};
use super::disk::{Destination, TEMPORARY};
use super::postings::Row;
use super::run::{CHECK_ROWS, Member, RUN, Run, RunWriter};
use crate::index::base::{self, Error, Result};
use crate::request::IsCanceled;

const MEMORY_BYTES: usize = if cfg!(test) { 200 << 10 } else { 32 << 20 };
/// The memory that a key in [`Sorter::lists`] takes, apart from its bytes and its rows.
const LIST_BYTES: usize = 128;

struct Item {
    /// The first bytes of the key, which decide most comparisons.
    head: u128,
    position: u64,
    file: u32,
    /// Where the key begins, where the payload begins, and where that ends.
    offsets: [u32; 3],
}

impl Item {
    fn place<'a>(&self, bytes: &'a [u8]) -> Place<'a> {
        (&bytes[self.offsets[0] as usize..self.offsets[1] as usize], self.file, self.position)
    }
}

/// How a run is written.
#[derive(Clone, Copy)]
pub struct Form {
    pub has_filters: bool,
    pub may_abridge: bool,
}

pub struct Sorter<'a> {
    destination: Destination<'a>,
    is_canceled: IsCanceled<'a>,
    bytes: Vec<u8>,
    items: Vec<Item>,
    /// The rows of each key of an inverted index, and the memory that they take.
    lists: HashMap<Vec<u8>, Vec<Row>>,
    list_bytes: usize,
    spilled: Vec<Run>,
}

impl<'a> Sorter<'a> {
    pub fn new(destination: Destination<'a>, is_canceled: IsCanceled<'a>) -> Self {
        let (bytes, items, lists, list_bytes, spilled) = Default::default();
        Self { destination, is_canceled, bytes, items, lists, list_bytes, spilled }
    }

    /// Takes the place of [`Self::push`] for all entries of an inverted index. Its keys repeat so often that grouping them
    /// is several times faster than sorting them. A row may have a key more than once.
    pub fn push_posting(&mut self, key: &[u8], row: Row) -> Result<()> {
        if self.list_bytes >= MEMORY_BYTES {
            self.spill()?;
        }
        self.list_bytes += size_of::<Row>();
        match self.lists.get_mut(key) {
            Some(rows) if rows.last() == Some(&row) => {}
            Some(rows) => rows.push(row),
            None => {
                self.list_bytes += LIST_BYTES + key.len();
                self.lists.insert(key.to_vec(), vec![row]);
            }
        }
        Ok(())
    }

    fn drain_lists(&mut self, writer: &mut RunWriter<'_>) -> Result<()> {
        let mut lists: Vec<_> = self.lists.drain().collect();
        lists.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (key, mut rows) in lists {
            base::check(self.is_canceled)?;
            rows.sort();
            rows.into_iter().try_for_each(|(file, position)| writer.push((&key, file, position), &[]))?;
        }
        self.list_bytes = 0;
        Ok(())
    }

    pub fn push(&mut self, (key, file, position): Place<'_>, payload: &[u8]) -> Result<()> {
        if key.len() > KEY_MAX_BYTES || payload.len() > MEMORY_BYTES {
            return Err(Error::Declined(format!("an entry of {} bytes is too large", key.len() + payload.len())));
        }
        if self.bytes.len() + self.items.len() * size_of::<Item>() >= MEMORY_BYTES {
            self.spill()?;
        }
        let (mut head, length, start) = ([0; 16], key.len().min(16), self.bytes.len() as u32);
        head[..length].copy_from_slice(&key[..length]);
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(payload);
        let offsets = [start, start + key.len() as u32, self.bytes.len() as u32];
        self.items.push(Item { head: u128::from_be_bytes(head), position, file, offsets });
        Ok(())
    }

    fn drain(&mut self, writer: &mut RunWriter<'_>) -> Result<()> {
        self.drain_lists(writer)?;
        let bytes = &self.bytes;
        self.items.sort_unstable_by(|a, b| a.head.cmp(&b.head).then_with(|| a.place(bytes).cmp(&b.place(bytes))));
        for items in self.items.chunks(CHECK_ROWS as usize) {
            base::check(self.is_canceled)?;
            for item in items {
                writer.push(item.place(bytes), &bytes[item.offsets[1] as usize..item.offsets[2] as usize])?;
            }
        }
        self.items.clear();
        self.bytes.clear();
        Ok(())
    }

    fn spill(&mut self) -> Result<()> {
        let mut writer = RunWriter::create(self.destination, TEMPORARY, false)?;
        self.drain(&mut writer)?;
        self.spilled.push(writer.finish(Vec::new())?);
        Ok(())
    }

    /// The run also gets the rows of `others`, as in [`RunWriter::merge`].
    pub fn finish(mut self, members: Vec<Member>, form: Form, others: &[(&Run, &[Option<u32>])]) -> Result<Run> {
        let mut writer = RunWriter::create(self.destination, RUN, form.has_filters)?;
        if form.may_abridge {
            writer.abridge(&members);
        }
        if self.spilled.is_empty() && others.is_empty() {
            self.drain(&mut writer)?;
        } else {
            if !self.items.is_empty() || !self.lists.is_empty() {
                self.spill()?;
            }
            drop((self.items, self.bytes, self.lists));
            let numbers: Vec<_> = (0..members.len() as u32).map(Some).collect();
            let spilled = self.spilled.iter().map(|run| (run, &numbers[..]));
            writer.merge(spilled.chain(others.iter().copied()), self.is_canceled)?;
        }
        writer.finish(members)
    }
}
