//! What the conditions of a query say about its rows' keys, so that the engine can choose the files that may have them.

use serde::{Deserialize, Serialize};

use crate::ident::TableRef;

/// Selects a table's columns, and what names each row: its file, and its place in there.
pub const WITH_PLACE: &str = "SELECT *, filename, file_row_number FROM ";

/// A query that reads one table, once, and wants certain keys of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pick {
    pub table: TableRef,
    /// The snapshot to read; the newest if there is none.
    pub snapshot: Option<i64>,
    /// Where the table stands in the query's text: first byte, and the one behind the last.
    pub from: usize,
    pub to: usize,
    /// All of them have to hold.
    pub keys: Vec<Key>,
}

/// What a row has to have in a column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    pub column: String,
    pub wanted: Wanted,
}

/// Days and microseconds count from 1970, as in the lake. Lists are in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// One of these.
    Numbers(Vec<i64>),
    /// One of these texts or byte strings, in order of their bytes.
    Bytes(Vec<Vec<u8>>),
    AtLeast(i64),
    AtMost(i64),
}

impl Wanted {
    /// Whether a number between these two is wanted.
    pub fn is_among(&self, lowest: i64, highest: i64) -> bool {
        match self {
            Self::Numbers(wanted) => {
                wanted.get(wanted.partition_point(|one| *one < lowest)).is_some_and(|one| *one <= highest)
            }
            Self::AtLeast(least) => highest >= *least,
            Self::AtMost(most) => lowest <= *most,
            Self::Bytes(_) => true,
        }
    }

    /// The same for bytes. Writers cut long bounds, and not all of them round the upper one up: what begins like it counts.
    pub fn is_among_bytes(&self, lowest: &[u8], highest: &[u8]) -> bool {
        let Self::Bytes(wanted) = self else { return true };
        let start = wanted.partition_point(|one| one.as_slice() < lowest);
        wanted.get(start).is_some_and(|one| &one[..one.len().min(highest.len())] <= highest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_between_the_bounds_are_found() {
        let list = Wanted::Numbers(vec![-5, 10, 20]);
        assert!(list.is_among(10, 10) && list.is_among(11, 20) && list.is_among(i64::MIN, -5));
        assert!(!list.is_among(11, 19) && !list.is_among(21, i64::MAX) && !Wanted::Numbers(vec![]).is_among(0, 9));
        assert!(Wanted::AtLeast(5).is_among(0, 5) && !Wanted::AtLeast(5).is_among(0, 4));
        assert!(Wanted::AtMost(5).is_among(5, 9) && !Wanted::AtMost(5).is_among(6, 9));
    }

    #[test]
    fn bounds_of_bytes_may_have_been_cut() {
        let wanted = |text: &str| Wanted::Bytes(vec![text.into()]);
        assert!(wanted("abcdef").is_among_bytes(b"abc", b"abc"), "the upper bound was cut and not rounded up");
        assert!(wanted("abd").is_among_bytes(b"abc", b"abd") && wanted("b").is_among_bytes(b"a", b"ba"));
        assert!(!wanted("abd").is_among_bytes(b"abc", b"abc") && !wanted("ab").is_among_bytes(b"abc", b"abd"));
        assert!(!wanted("").is_among_bytes(b"a", b"b") && wanted("").is_among_bytes(b"", b"b"));
        // The first one at or above the lower bound is the smallest of those that could do.
        let list = Wanted::Bytes(vec!["a".into(), "m".into(), "z".into()]);
        assert!(list.is_among_bytes(b"b", b"n") && !list.is_among_bytes(b"n", b"y"));
    }
}
