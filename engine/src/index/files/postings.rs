//! A posting list: the rows that share a key, packed into one entry.
//!
//! The first row is stored whole. The others are stored by file, as the gaps between their positions in a Rice code. A key
//! that one in `n` rows has then takes about `log2(n) + 1.5` bits for each, which is close to the least that is possible.

use super::bits::{BitReader, BitWriter};
use super::block::{push_number, take_number};

/// The number of a data file within its run, and a position in that file.
pub type Row = (u32, u64);

/// A list is decoded as a whole, so a longer one would slow down the lookups that need few of its rows.
pub const ROWS_MAX: usize = 512;
/// Greater positions do not fit into the words in which bits are read.
pub const POSITION_MAX: u64 = 1 << 48;
/// A gap whose high bits reach this value is stored in the gamma code, so that a rare long gap takes little space.
const ESCAPE: u32 = 16;

/// Appends at least one row. The rows must ascend strictly.
pub fn pack(rows: &[Row], out: &mut Vec<u8>) {
    push_number(out, rows[0].0.into());
    push_number(out, rows[0].1);
    let gap = |pair: &[Row]| if pair[0].0 == pair[1].0 { pair[1].1 - pair[0].1 - 1 } else { pair[1].1 };
    let gaps: Vec<u64> = rows.windows(2).map(gap).collect();
    if gaps.is_empty() {
        return;
    }
    let (low_bits, mut writer) = (best_low_bits(&gaps), BitWriter::new(out));
    writer.push(low_bits.into(), 6);
    let (mut gaps, mut file) = (gaps.into_iter(), rows[0].0);
    for group in rows[1..].chunk_by(|a, b| a.0 == b.0) {
        writer.push_gamma(u64::from(group[0].0 - file) + 1);
        writer.push_gamma(group.len() as u64);
        gaps.by_ref().take(group.len()).for_each(|gap| push_gap(&mut writer, gap, low_bits));
        file = group[0].0;
    }
    writer.finish();
}

/// Appends the `count` rows of a list.
pub fn unpack(mut bytes: &[u8], count: usize, rows: &mut Vec<Row>) {
    let (mut file, first) = (take_number(&mut bytes) as u32, take_number(&mut bytes));
    let (end, mut next, mut reader) = (rows.len() + count, first + 1, BitReader::new(bytes));
    rows.reserve(count + 1);
    rows.push((file, first));
    let low_bits = reader.take(6) as u32;
    while rows.len() < end {
        let later_files = (reader.take_gamma() - 1) as u32;
        if later_files > 0 {
            (file, next) = (file + later_files, 0);
        }
        for _ in 0..reader.take_gamma() {
            next += take_gap(&mut reader, low_bits) + 1;
            rows.push((file, next - 1));
        }
    }
}

/// Scattered rows want about as many low bits as their mean gap has, and clustered rows want none.
fn best_low_bits(gaps: &[u64]) -> u32 {
    let of_mean = (gaps.iter().sum::<u64>() / gaps.len() as u64).max(2).ilog2();
    let size = |low_bits: &u32| -> u32 {
        let of_gap = |gap: &u64| match gap >> low_bits {
            high if high < ESCAPE.into() => high as u32 + 1 + low_bits,
            _ => ESCAPE + 2 + 2 * gap.ilog2(),
        };
        gaps.iter().map(of_gap).sum()
    };
    [0, of_mean - 1, of_mean].into_iter().min_by_key(size).unwrap_or_default()
}

fn push_gap(writer: &mut BitWriter<'_>, gap: u64, low_bits: u32) {
    let high = (gap >> low_bits).min(ESCAPE.into()) as u32;
    writer.push_unary(high);
    if high < ESCAPE { writer.push(gap, low_bits) } else { writer.push_gamma(gap) }
}

fn take_gap(reader: &mut BitReader<'_>, low_bits: u32) -> u64 {
    match reader.take_unary() {
        ESCAPE => reader.take_gamma(),
        high => u64::from(high) << low_bits | reader.take(low_bits),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the bits that each row takes.
    fn round_trip(rows: impl Iterator<Item = Row>) -> f64 {
        let (rows, mut bytes, mut back) = (Vec::from_iter(BTreeSet::from_iter(rows)), Vec::new(), Vec::new());
        pack(&rows, &mut bytes);
        unpack(&bytes, rows.len(), &mut back);
        assert_eq!(back, rows);
        8.0 * bytes.len() as f64 / rows.len() as f64
    }

    #[test]
    fn rows_come_back() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let (count, files) = (random.usize(1..=ROWS_MAX), u32::MAX >> random.u32(..32));
            let positions = POSITION_MAX >> random.u32(..48);
            round_trip((0..count).map(|_| (random.u32(..files), random.u64(..positions) >> random.u32(..20))));
        }
        round_trip([(0, 0)].into_iter());
    }

    #[test]
    fn scattered_and_clustered_rows_take_few_bits() {
        let mut random = fastrand::Rng::with_seed(2);
        assert!(round_trip((0..512).map(|_| (random.u32(..4), random.u64(..128 * 1024)))) < 12.0);
        assert!(round_trip((0..512).map(|row| (0, row + row / 100 * 50_000))) < 2.0);
    }
}
