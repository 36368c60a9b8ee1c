//! Follows a chain of rows, each of which has the key of the next one in a column, as a recursive query does.
//!
//! The backend learns a key only from the previous row, so it would need a round trip for each. The further rows are a
//! guess. The chain therefore ends silently at the first step that would fail or take long.

use coldfront_core::frame::BATCH_TARGET_BYTES;
use coldfront_core::index::key;
use coldfront_core::index::seek::{self, Range, Reply, Seek, Task, Values};

/// A key with more rows than this ends the chain.
const STEP_ROWS_MAX: u32 = 16;
/// The steps cannot be canceled, so their number is limited.
const STEPS_MAX: u32 = 128;

/// Extends the reply to a request, whose rows have `columns` values. `key_of` encodes the value of a column as the
/// beginning of a key, and `answer` returns the reply for one step.
pub fn follow(
    (request, first): (&Seek, Vec<u8>),
    columns: usize,
    key_of: impl Fn(usize, &[u8]) -> Option<Vec<u8>>,
    answer: impl Fn(&Seek) -> Option<Vec<u8>>,
) -> Vec<u8> {
    let &Task::Follow { column, steps } = &request.task else { return first };
    let link = |reply: &Reply, values: &[u8]| {
        (reply.ranges.len() == 1 && reply.ranges[0].resume.is_none()).then_some(())?;
        key_of(column as usize, Values(values).nth(reply.rows.len().checked_sub(1)? * columns + column as usize)??)
    };
    let (mut all, values) = decoded(&first);
    let (mut next, mut values) = (link(&all, values).filter(|_| request.ranges.len() == 1), values.to_vec());
    for _ in 0..steps.min(STEPS_MAX) {
        let Some(low) = next.take().filter(|_| values.len() < BATCH_TARGET_BYTES) else { break };
        let step = Seek {
            ranges: vec![Range { high: key::after(low.clone()), low: low.clone(), ..Range::default() }],
            is_backward: request.is_backward,
            rows_max: STEP_ROWS_MAX,
            rows_per_range_max: STEP_ROWS_MAX,
            ..Seek::default()
        };
        let Some(bytes) = answer(&step) else { break };
        let (reply, more) = decoded(&bytes);
        if reply.ranges.len() == 1 {
            next = link(&reply, more);
            append(&mut all, reply);
            all.followed.push(low);
            values.extend_from_slice(more);
        }
    }
    [seek::encode(&all), values].concat()
}

fn decoded(reply: &[u8]) -> (Reply, &[u8]) {
    seek::decode(reply).expect("the engine has just encoded the reply")
}

fn append(all: &mut Reply, step: Reply) {
    for (file, position) in step.rows {
        let id = step.file_ids[file as usize];
        let number = all.file_ids.iter().rposition(|own| *own == id).unwrap_or_else(|| {
            all.file_ids.push(id);
            all.files.push(step.files[file as usize].clone());
            all.files.len() - 1
        });
        all.rows.push((number as u32, position));
    }
    all.ranges.extend(step.ranges);
    all.rows_from_pages += step.rows_from_pages;
}
