//! Answers the lookups of several statements from one reply of the engine.
//!
//! A cascading DELETE runs one statement for each parent row, and so do the checks of foreign keys and the loops of
//! functions. No plan knows their later keys, and a round trip for each takes longer than the rest of the work. The keys are
//! therefore guessed in two ways:
//!
//! * A lookup for the key of a deleted cold row will be followed by those for the rows that were deleted after it.
//! * After some ascending or descending keys, the next ones will be among the next rows of the index.
//!
//! A reply depends only on its subject and its Iceberg snapshot, and not on tombstones. It therefore stays valid, and the
//! reader tests the visibility of its rows for each statement as usual.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use coldfront_core::index::{
    key,
    seek::{Part, Range, Reply, Seek, Task, Values},
};
use coldfront_core::sqlstate;
use pgrx::pg_sys::Oid;

use super::ranges;
use crate::{
    catalog::embedded,
    error::{Error, Result},
};

/// Random keys seldom keep their direction this often. The number grows by the second one after rows were read in vain.
const STREAK_MIN: u32 = 6;
const PATIENCE_GROWTH: u32 = 8;
/// The number of keys or rows in a batch doubles for as long as at least half of its rows are used.
const FIRST_SIZE: u32 = 32;
const SIZE_MAX: u32 = 1024;
/// A batch for the keys of deleted rows has at most this many rows for each of them.
const ROWS_PER_KEY: u32 = 8;
const DELETED_KEYS_MAX: usize = 1 << 18;
const SEQUENCES_MAX: usize = 8;
/// A batch that is not cut short ends with this key.
const END: [u8; 1] = [u8::MAX];

/// A reply, and the values of its rows.
#[derive(Default)]
pub struct Answer {
    pub reply: Reply,
    pub payload: Vec<u8>,
    /// Where the values begin in the payload.
    pub values_at: usize,
}

/// All rows of some ascending ranges of keys.
struct Batch {
    ranges: Vec<Range>,
    answer: Answer,
    /// Where the values of each row begin in the payload, and where the last ones end.
    offsets: Vec<usize>,
    used_rows: usize,
}

/// The lookups that a transaction makes in one state of one index.
struct Sequence {
    subject: Rc<[u8]>,
    snapshot: Option<i64>,
    last_key: Vec<u8>,
    /// How many keys have gone in the same direction.
    streak: u32,
    streak_min: u32,
    is_descending: bool,
    batch_size: u32,
    batch: Option<Batch>,
}

/// A unique index, and the number of its leading columns that a key has.
type Prefix = (Oid, usize);

/// The keys of the cold rows that this transaction has deleted.
#[derive(Default)]
struct DeletedKeys {
    /// Each list is in the order of the deletions.
    by_index: HashMap<Prefix, Vec<Rc<[u8]>>>,
    places: HashMap<Rc<[u8]>, (Prefix, usize)>,
}

thread_local! {
    /// The most recently used comes last.
    static SEQUENCES: RefCell<Vec<Sequence>> = const { RefCell::new(Vec::new()) };
    static DELETED: RefCell<Option<DeletedKeys>> = const { RefCell::new(None) };
}

pub fn end_transaction() {
    SEQUENCES.take();
    DELETED.take();
}

/// Records the encoded key of a deleted row, for which triggers may look in other tables.
pub fn note_deleted(index: Prefix, key: &[u8]) {
    DELETED.with_borrow_mut(|deleted| {
        let DeletedKeys { by_index, places } = deleted.get_or_insert_default();
        if places.len() < DELETED_KEYS_MAX {
            let (keys, key) = (by_index.entry(index).or_default(), Rc::<[u8]>::from(key));
            places.insert(key.clone(), (index, keys.len()));
            keys.push(key);
        }
    });
}

/// Returns ascending ranges for a key and for those that were deleted next, unless there are none.
fn deleted_from(key: &[u8], count: usize) -> Option<Vec<Range>> {
    let mut keys = DELETED.with_borrow(|deleted| {
        let DeletedKeys { by_index, places } = deleted.as_ref()?;
        let (index, at) = places.get(key)?;
        Some(Vec::from_iter(by_index[index][*at..].iter().take(count).map(|key| key.to_vec())))
    })?;
    keys.sort_unstable();
    keys.dedup();
    (keys.len() > 1).then(|| keys.into_iter().map(ranges::with_prefix).collect())
}

/// Returns the range of a request for one key, unless the state of the table could change between two such requests.
fn single_key(request: &Seek) -> Option<&Range> {
    let [range] = &request.ranges[..] else { return None };
    let is_plain =
        request.task == Task::Fetch && !request.is_backward && range.resume.is_none() && range.positions.is_none();
    let is_lookup =
        is_plain && !range.low.is_empty() && range.low < range.high && range.high <= key::after(range.low.clone());
    (is_lookup && (request.snapshot.is_some() || embedded::is_used())).then_some(range)
}

/// Answers a request for rows of `columns` values, with `send` or from an earlier reply. Subjects are compared by their
/// addresses, and each write of the transaction to the lake leads to a new one.
pub fn answer(
    (subject, columns): (&Rc<[u8]>, usize),
    request: &mut Seek,
    mut send: impl FnMut(&mut Seek) -> Result<Answer>,
) -> Result<Answer> {
    let Some(range) = single_key(request) else { return send(request) };
    // The list is not borrowed during a request, which serves interrupts.
    let mut sequence = Sequence::take(subject, request.snapshot);
    if let Some(guess) = sequence.guess(range) {
        let mut wide =
            Seek { snapshot: request.snapshot, rows_per_range_max: guess.rows_max, lists_keys: true, ..guess };
        let answer = match send(&mut wide) {
            // A damaged or unavailable page may have only rows that nobody will ask for.
            Err(Error::Engine(failure)) if failure.sqlstate != sqlstate::QUERY_CANCELED => Answer::default(),
            other => other?,
        };
        sequence.batch = Some(Batch::new(wide, answer, columns));
    }
    let rows_max = request.rows_max.min(request.rows_per_range_max) as usize;
    let known = sequence.batch.as_mut().and_then(|batch| batch.part(range, rows_max));
    SEQUENCES.with_borrow_mut(|all| {
        all.drain(..(all.len() + 1).saturating_sub(SEQUENCES_MAX));
        all.push(sequence);
    });
    known.map_or_else(|| send(request), Ok)
}

impl Sequence {
    fn take(subject: &Rc<[u8]>, snapshot: Option<i64>) -> Self {
        let is_same = |it: &Self| Rc::ptr_eq(&it.subject, subject) && it.snapshot == snapshot;
        let known = SEQUENCES.with_borrow_mut(|all| Some(all.remove(all.iter().position(is_same)?)));
        known.unwrap_or_else(|| Self {
            subject: subject.clone(),
            snapshot,
            last_key: Vec::new(),
            streak: 0,
            streak_min: STREAK_MIN,
            is_descending: false,
            batch_size: FIRST_SIZE,
            batch: None,
        })
    }

    /// Notes the next key. Unless the batch has it, returns the request for a new batch, if one seems to pay.
    fn guess(&mut self, range: &Range) -> Option<Seek> {
        if range.low != self.last_key {
            let was_descending = std::mem::replace(&mut self.is_descending, range.low < self.last_key);
            self.streak = if self.is_descending == was_descending { self.streak + 1 } else { 1 };
        }
        self.last_key.clone_from(&range.low);
        match self.batch.take_if(|batch| !batch.covers(range)) {
            None if self.batch.is_some() => return None,
            None => {}
            Some(batch) if batch.has_paid() => self.batch_size = SIZE_MAX.min(2 * self.batch_size),
            Some(_) => {
                (self.streak, self.batch_size) = (0, FIRST_SIZE);
                self.streak_min = self.streak_min.saturating_mul(PATIENCE_GROWTH);
            }
        }
        let has_failed = self.streak_min > STREAK_MIN;
        if let Some(ranges) = (!has_failed).then(|| deleted_from(&range.low, self.batch_size as usize)).flatten() {
            return Some(Seek { ranges, rows_max: self.batch_size * ROWS_PER_KEY, ..Seek::default() });
        }
        (self.streak > self.streak_min).then(|| {
            let is_backward = self.is_descending;
            let (low, high) =
                if is_backward { (Vec::new(), range.high.clone()) } else { (range.low.clone(), END.to_vec()) };
            let ranges = vec![Range { low, high, ..Range::default() }];
            Seek { ranges, is_backward, rows_max: self.batch_size, ..Seek::default() }
        })
    }
}

impl Answer {
    /// Returns where the values of each row begin in the payload, and where the last ones end.
    fn offsets(&self, columns: usize) -> Vec<usize> {
        let (mut values, mut offsets) = (Values(&self.payload[self.values_at..]), vec![self.values_at]);
        for _ in &self.reply.rows {
            values.by_ref().take(columns).for_each(drop);
            offsets.push(self.payload.len() - values.0.len());
        }
        offsets
    }

    fn reverse(&mut self, columns: usize) {
        let offsets = self.offsets(columns);
        let rows = Vec::from_iter(offsets.windows(2).rev().map(|row| &self.payload[row[0]..row[1]]));
        (self.payload, self.values_at) = (rows.concat(), 0);
        self.reply.rows.reverse();
        self.reply.keys.reverse();
    }
}

impl Batch {
    /// A backward request has only one range.
    fn new(Seek { mut ranges, is_backward, .. }: Seek, mut answer: Answer, columns: usize) -> Self {
        let reply = &answer.reply;
        // A declined request has no outcome for any range. A range that is cut short may have more rows with its last key.
        ranges.truncate(reply.ranges.len());
        if let Some(cut) = reply.ranges.iter().position(|part| part.resume.is_some()) {
            ranges.truncate(cut + 1);
            let last_key = reply.keys.last().filter(|_| cut + 1 == reply.ranges.len());
            match is_backward {
                true => ranges[cut].low = last_key.map_or_else(|| END.to_vec(), |key| [&key[..], &[0u8][..]].concat()),
                false => ranges[cut].high = last_key.cloned().unwrap_or_default(),
            }
        }
        if is_backward {
            answer.reverse(columns);
        }
        Self { ranges, offsets: answer.offsets(columns), answer, used_rows: 0 }
    }

    fn covers(&self, range: &Range) -> bool {
        let before = &self.ranges[..self.ranges.partition_point(|own| own.low <= range.low)];
        before.last().is_some_and(|own| range.high <= own.high)
    }

    fn has_paid(&self) -> bool {
        !self.ranges.is_empty() && 2 * self.used_rows >= self.answer.reply.rows.len()
    }

    /// Returns what the engine would reply for a range.
    fn part(&mut self, range: &Range, rows_max: usize) -> Option<Answer> {
        let all = &self.answer.reply;
        let [first, end] = [&range.low, &range.high].map(|bound| all.keys.partition_point(|key| key < bound));
        (self.covers(range) && end - first <= rows_max).then_some(())?;
        self.used_rows += end - first;
        let mut reply = Reply {
            snapshot: all.snapshot,
            sequence: all.sequence,
            is_abridged: all.is_abridged,
            ranges: vec![Part { rows: (end - first) as u32, resume: None }],
            ..Reply::default()
        };
        for same in all.rows[first..end].chunk_by(|a, b| a.0 == b.0) {
            reply.rows.extend(same.iter().map(|(_, position)| (reply.files.len() as u32, *position)));
            reply.files.push(all.files.get(same[0].0 as usize)?.clone());
            reply.file_ids.push(*all.file_ids.get(same[0].0 as usize)?);
        }
        Some(Answer {
            reply,
            payload: self.answer.payload[self.offsets[first]..self.offsets[end]].to_vec(),
            values_at: 0,
        })
    }
}
