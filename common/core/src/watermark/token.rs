//! The text form of tokens. Clients store them, so every released format must stay readable.
//!
//! * `cf1-<server>-<timeline>-<position>-<lake|wal>`
//! * `cf2-<server>-<timeline>-<position>-<database>-<node>[-<table>[.<need>]…]-<lake|wal>`

use std::{fmt, str::FromStr};

use crate::{commit::Origin, ident::TableRef};

/// The contents of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watermark {
    /// PostgreSQL's system identifier, which physical copies share.
    pub server: u64,
    /// The timeline, which changes at promotion and at point-in-time recovery.
    pub timeline: u32,
    /// End of the commit's record.
    pub position: u64,
    /// Whether all the transaction's writes to cold relations had reached the lake.
    pub is_in_lake: bool,
    /// Absent in the first format, which the embedded lake still uses.
    pub writes: Option<Writes>,
}

/// Who wrote which tables of a REST catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writes {
    pub database: u32,
    /// The server's number in a mesh, or zero.
    pub node: u32,
    pub tables: Vec<(TableHash, Need)>,
}

/// Identifies an Iceberg table by its name, which is the same on all servers, without revealing that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableHash(u64);

impl TableHash {
    /// Computes FNV-1a, whose result does not depend on the platform or the release.
    pub fn of(table: &TableRef) -> Self {
        let bytes = table.namespace.bytes().chain([0]).chain(table.name.bytes());
        Self(bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)))
    }
}

/// What a table in the catalog must have in order to contain a transaction's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The catalog had the rows when the token was issued.
    Nothing,
    /// A drain that saw this transaction.
    Drain { xid: u64 },
    /// The commit with this stamp, whose publication was not confirmed yet.
    Commit { origin: Origin, number: u64, joint: u64 },
}

/// The string is not a valid token.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum InvalidWatermark {
    #[error("is not a watermark; coldfront.last_watermark() returns one")]
    Malformed,
    #[error("is a number, which applies to one table; pass both to coldfront.at_least(relation, number)")]
    Number,
}

impl Watermark {
    /// Parses tokens that are separated by commas.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InvalidWatermark> {
        text.split(',').map(|token| token.trim().parse()).collect()
    }
}

impl fmt::Display for Watermark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = if self.writes.is_some() { 2 } else { 1 };
        write!(f, "cf{format}-{:x}-{:x}-{:x}", self.server, self.timeline, self.position)?;
        if let Some(Writes { database, node, tables }) = &self.writes {
            write!(f, "-{database:x}-{node:x}")?;
            for (TableHash(table), need) in tables {
                match need {
                    Need::Nothing => write!(f, "-{table:x}"),
                    Need::Drain { xid } => write!(f, "-{table:x}.{xid:x}"),
                    Need::Commit { origin, number, joint } => {
                        write!(f, "-{table:x}.{:x}.{number:x}.{joint:x}", origin.0)
                    }
                }?;
            }
        }
        f.write_str(if self.is_in_lake { "-lake" } else { "-wal" })
    }
}

impl FromStr for Watermark {
    type Err = InvalidWatermark;

    fn from_str(text: &str) -> Result<Self, InvalidWatermark> {
        parse(text).ok_or(match text.parse::<i64>() {
            Ok(_) => InvalidWatermark::Number,
            Err(_) => InvalidWatermark::Malformed,
        })
    }
}

pub(super) fn hex<T: TryFrom<u64>>(digits: &str) -> Option<T> {
    u64::from_str_radix(digits, 16).ok()?.try_into().ok()
}

fn parse(text: &str) -> Option<Watermark> {
    let parts: Vec<&str> = text.split('-').collect();
    let [format, server, timeline, position, ref rest @ .., place @ ("lake" | "wal")] = parts[..] else { return None };
    let writes = match (format, rest) {
        ("cf1", []) => None,
        ("cf2", [database, node, tables @ ..]) => Some(Writes {
            database: hex(database)?,
            node: hex(node)?,
            tables: tables.iter().map(|table| parse_table(table)).collect::<Option<_>>()?,
        }),
        _ => return None,
    };
    let (server, timeline, position) = (hex(server)?, hex(timeline)?, hex(position)?);
    Some(Watermark { server, timeline, position, is_in_lake: place == "lake", writes })
}

fn parse_table(text: &str) -> Option<(TableHash, Need)> {
    let (table, need) = match text.split('.').map(hex).collect::<Option<Vec<u64>>>()?[..] {
        [table] => (table, Need::Nothing),
        [table, xid] => (table, Need::Drain { xid }),
        [table, origin, number, joint] => (table, Need::Commit { origin: Origin(origin), number, joint }),
        _ => return None,
    };
    Some((TableHash(table), need))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_formats_are_stable() {
        for text in ["cf1-ffffffffffffffff-3-1000000ab-lake", "cf1-1-1-1-wal", "cf2-1-2-3-4-5-a-b.7-c.1.2.3-wal"] {
            assert_eq!(text.parse::<Watermark>().unwrap().to_string(), text);
        }
        let tables = "cf2-1-2-3-4-5-b.7-wal".parse::<Watermark>().unwrap().writes.unwrap().tables;
        assert_eq!(tables, [(TableHash(11), Need::Drain { xid: 7 })]);
        assert_eq!(TableHash::of(&TableRef::new("", "")), TableHash(0xaf63_bd4c_8601_b7df));
        assert_ne!(TableHash::of(&TableRef::new("a", "bc")), TableHash::of(&TableRef::new("ab", "c")));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in [
            "",
            "cf1-1-1-1",
            "cf2-1-1-1-lake",
            "cf3-1-1-1-1-1-lake",
            "cf1-1-1-1-1-1-lake",
            "cf1-1-1-1-lake-",
            "cf1-g-1-1-lake",
            "cf1-1-100000000-1-wal",
            "cf1-1-1-1-x",
            "cf2-1-1-1-1-1-a.1.2-wal",
            "cf1-1-1-1-lake,",
        ] {
            assert_eq!(Watermark::parse_list(text), Err(InvalidWatermark::Malformed), "{text}");
        }
        assert_eq!(Watermark::parse_list("17"), Err(InvalidWatermark::Number));
    }
}
