//! Watermarks: tokens for everything that a server had committed when it gave them out.
//!
//! PostgreSQL's commits have an order already, that of their records in its WAL, and every copy of the server follows it. So a
//! token is a position there. It says nothing to other servers, but whether the lake has what its transaction wrote.

use std::{fmt, str::FromStr};

/// What a token says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// PostgreSQL's identifier of the server, which its copies share.
    pub server: u64,
    /// Begins anew when a copy takes over, or is restored to an older state.
    pub timeline: u32,
    /// End of the commit's record.
    pub position: u64,
    /// Whatever the transaction wrote to cold relations was in the lake by then.
    pub is_in_lake: bool,
}

/// A text that is no token.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("is not a watermark; coldfront.last_watermark() gives one")]
pub struct NoWatermark;

/// Marks tokens of this form.
const FORM: &str = "cf1";

impl fmt::Display for Watermark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_in_lake { "lake" } else { "wal" };
        write!(f, "{FORM}-{:x}-{:x}-{:x}-{place}", self.server, self.timeline, self.position)
    }
}

impl FromStr for Watermark {
    type Err = NoWatermark;

    fn from_str(text: &str) -> Result<Self, NoWatermark> {
        let parts: Vec<&str> = text.split('-').collect();
        let [FORM, server, timeline, position, place] = parts[..] else { return Err(NoWatermark) };
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| NoWatermark);
        Ok(Self {
            server: number(server)?,
            timeline: number(timeline)?.try_into().map_err(|_| NoWatermark)?,
            position: number(position)?,
            is_in_lake: match place {
                "lake" => true,
                "wal" => false,
                _ => return Err(NoWatermark),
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
            assert_eq!(text.parse::<Watermark>(), Err(NoWatermark), "{text}");
        }
    }
}
