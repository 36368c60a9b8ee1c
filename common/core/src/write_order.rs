//! The order in which the rows of a heap were written. It takes the place of time in a table without a time column.

use std::{fmt, str::FromStr};

/// Rows are ordered by the transaction that wrote them, and those of one transaction by their TIDs.
///
/// The text form is a `numeric` with the same order, so SQL can treat it like the value of a time column. Its integer part is the
/// transaction ID with its epoch, and its fraction has ten digits for the block and four for the offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Position {
    BeforeAll,
    At { transaction: u64, block: u32, offset: u16 },
    AfterAll,
}

/// Adds the epoch to the `xmin` of a row, assuming that the row was written by one of the 2³² transactions up to `latest`.
///
/// That is certain unless the row is frozen. A frozen row can be older by a multiple of 2³², so the result is never too small.
pub fn with_epoch(xmin: u32, latest: u64) -> u64 {
    const FIRST_NORMAL_ID: u32 = 3;
    // PostgreSQL 9.3 and earlier replaced the ID when they froze a row, and pg_upgrade keeps such rows.
    if xmin < FIRST_NORMAL_ID {
        return 0;
    }
    latest.saturating_sub((latest as u32).wrapping_sub(xmin).into())
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::BeforeAll => out.write_str("-infinity"),
            Self::At { transaction, block, offset } => write!(out, "{transaction}.{block:010}{offset:04}"),
            Self::AfterAll => out.write_str("infinity"),
        }
    }
}

impl FromStr for Position {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "-infinity" => Ok(Self::BeforeAll),
            "infinity" => Ok(Self::AfterAll),
            _ => {
                let (transaction, fraction) = text.split_once('.').unwrap_or((text, ""));
                let tid: u64 = format!("{fraction:0<14.14}").parse()?;
                let block = u32::try_from(tid / 10_000).unwrap_or(u32::MAX);
                Ok(Self::At { transaction: transaction.parse()?, block, offset: (tid % 10_000) as u16 })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: u64 = 1 << 32;

    #[test]
    fn positions_are_ordered_like_their_numbers() {
        let texts =
            ["-infinity", "0", "7", "7.00000000000291", "7.0000000001", "7.42949672940001", "4294967303", "infinity"];
        let positions = texts.map(|text| text.parse::<Position>().unwrap());
        assert!(positions.is_sorted_by(|one, next| one < next));
        assert!(positions.iter().all(|position| position.to_string().parse() == Ok(*position)));
        assert!("2026-01-01".parse::<Position>().is_err());
    }

    #[test]
    fn an_id_gets_the_latest_epoch_that_is_possible() {
        assert_eq!(with_epoch(100, EPOCH + 200), EPOCH + 100);
        assert_eq!(with_epoch(u32::MAX, EPOCH + 200), EPOCH - 1);
        assert_eq!(with_epoch(201, 3 * EPOCH + 200), 2 * EPOCH + 201);
        assert_eq!(with_epoch(201, 200), 0);
        assert_eq!(with_epoch(2, EPOCH + 200), 0);
    }
}
