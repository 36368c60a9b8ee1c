//! Watermarks: tokens that represent everything a server had committed when it issued them.
//!
//! PostgreSQL orders commits by their WAL records, and standbys follow that order, so a token is a WAL position.
//! Unrelated servers can use only its flag, which says whether the transaction's writes had reached the lake.

use std::{fmt, str::FromStr};

/// The contents of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// PostgreSQL's system identifier, which physical copies share.
    pub server: u64,
    /// The timeline, which changes at promotion and at point-in-time recovery.
    pub timeline: u32,
    /// End of the commit's record.
    pub position: u64,
    /// Whether all the transaction's writes to cold relations had reached the lake.
    pub is_in_lake: bool,
}

/// The string is not a valid token.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("is not a watermark; coldfront.last_watermark() returns one")]
pub struct InvalidWatermark;

/// The prefix that identifies this token format.
const PREFIX: &str = "cf1";

impl fmt::Display for Watermark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_in_lake { "lake" } else { "wal" };
        write!(f, "{PREFIX}-{:x}-{:x}-{:x}-{place}", self.server, self.timeline, self.position)
    }
}

impl FromStr for Watermark {
    type Err = InvalidWatermark;

    fn from_str(text: &str) -> Result<Self, InvalidWatermark> {
        let parts: Vec<&str> = text.split('-').collect();
        let [PREFIX, server, timeline, position, place] = parts[..] else { return Err(InvalidWatermark) };
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| InvalidWatermark);
        Ok(Self {
            server: number(server)?,
            timeline: number(timeline)?.try_into().map_err(|_| InvalidWatermark)?,
            position: number(position)?,
            is_in_lake: match place {
                "lake" => true,
                "wal" => false,
                _ => return Err(InvalidWatermark),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip() {
        for is_in_lake in [true, false] {
            let mark = Watermark { server: u64::MAX, timeline: 3, position: 0x1_0000_00ab, is_in_lake };
            assert_eq!(mark.to_string().parse(), Ok(mark));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in [
            "",
            "1",
            "cf1-1-1-1",
            "cf2-1-1-1-lake",
            "cf1-1-1-1-lake-",
            "cf1-g-1-1-lake",
            "cf1-1-100000000-1-wal",
            "cf1-1-1-1-x",
        ] {
            assert_eq!(text.parse::<Watermark>(), Err(InvalidWatermark), "{text}");
        }
    }
}
