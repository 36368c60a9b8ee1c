//! Fetches rows in two steps: first a few attributes of all, and then the whole of some, by their positions.

use coldfront_core::index::seek::{Range, Seek};

use super::{Found, Reader, Rows, malformed};
use crate::{engine::row_set, error::Result};

impl Reader {
    /// Like [`Self::seek_partial`], for rows that [`Self::complete`] gets later. The state must be one that can be resumed.
    pub fn preview(&mut self, request: &mut Seek, wanted: &[i16]) -> Result<Option<(Rows, Vec<Found>)>> {
        Ok(self.seek_partial(request, wanted)?.map(|(rows, found)| (Rows { is_preview: true, ..rows }, found)))
    }

    /// Fetches the first of some visible rows in their order, and returns their number too, which is not zero. It returns
    /// `None` if they have to be scanned.
    pub fn complete<'a>(&mut self, wanted: impl Iterator<Item = (&'a Rows, usize)>) -> Result<Option<(Rows, usize)>> {
        let (mut ranges, mut ids) = (Vec::<Range>::new(), Vec::new());
        for (rows, row) in wanted {
            let (first, position) = row_set::split(rows.ids[row]);
            let &(_, file) = rows.files.iter().find(|(own, _)| *own == first).ok_or_else(malformed)?;
            match ranges.last_mut().and_then(|range| range.positions.as_mut()) {
                Some((own, positions)) if *own == file && positions.last() < Some(&position) => {
                    positions.push(position)
                }
                _ => ranges.push(Range { positions: Some((file, vec![position])), ..Range::default() }),
            }
            ids.push(rows.ids[row]);
        }
        let mut request = Seek { ranges, rows_max: ids.len() as u32, rows_per_range_max: u32::MAX, ..Seek::default() };
        let reply = self.seek(&mut request)?.map(|(rows, _)| rows);
        Ok(reply.filter(|rows| !rows.ids.is_empty() && ids.starts_with(&rows.ids)).map(|rows| {
            let count = rows.ids.len();
            (rows, count)
        }))
    }
}
