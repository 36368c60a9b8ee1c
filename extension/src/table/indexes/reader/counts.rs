//! Counts the visible rows of some ranges by their positions alone.

use coldfront_core::index::{
    Column,
    key::Order,
    seek::{Range, Seek, Task},
};

use super::{Reader, malformed};
use crate::{
    catalog::tier_tree::Cutoff,
    engine::{rowid, version::Version},
    error::Result,
    pg::interrupts,
    table::indexes::encoding::{Encoding, End},
};

impl Reader {
    /// Returns `None` if the rows have to be fetched, as they do if there are more than `rows_max`. The ranges must ascend.
    pub fn count(&mut self, ranges: Vec<Range>, rows_max: u32, scanned_us: u64) -> Result<Option<u64>> {
        let below = match self.lake.upper_bound.map(|cutoff| self.key_of(&cutoff)) {
            Some(None) => return Ok(None),
            key => key.flatten(),
        };
        let mut request = Seek { ranges, rows_max, scanned_us, task: Task::Match { below }, ..Seek::default() };
        let reply = self.locate(&self.index.clone(), &mut request, false)?.unwrap_or_default();
        let Some(rows) = reply.positions.as_ref().filter(|_| reply.uncovered_files == 0) else { return Ok(None) };
        let count = self.with_snapshot(|reader| {
            if reader.tombstones.is_none() && !rows.is_empty() {
                reader.tombstones = Some(reader.open_delta(Version::of_snapshot(reply.snapshot))?);
            }
            let mut count = 0;
            for (at, (_, positions)) in rows.files().enumerate() {
                interrupts::serve();
                let file = rowid::number_of(reply.files.get(at).ok_or_else(malformed)?)?;
                for position in positions {
                    count += u64::from(reader.is_live(rowid::pack(file, (*position).into())?));
                }
            }
            Ok(count)
        })?;
        self.counts.rows_counted += count;
        Ok(Some(count))
    }

    /// Returns the column of a cutoff with its key, if the bounds of a file hold for all its values. They omit NaN.
    fn key_of(&self, cutoff: &Cutoff) -> Option<(Column, Vec<u8>)> {
        let (column, mut key) = (self.indexes.column(cutoff.key)?.column.clone(), Vec::new());
        let (encoding, _) = Encoding::of_stored(column.ty)?;
        matches!(encoding, Encoding::Integer | Encoding::Time(_) | Encoding::Uuid).then_some(())?;
        // SAFETY: the datum has the type of the cutoff, which is that of its column.
        let is_exact = unsafe { encoding.push(&mut key, (cutoff.datum(), cutoff.ty()), Order::default(), End::Lower) }?;
        is_exact.then_some((column, key))
    }
}
