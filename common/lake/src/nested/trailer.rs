//! Stores what an Iceberg list lacks: the bounds of an array, and elements such as an infinite date.
//!
//! The trailer follows the array's own elements in the same list, so it survives when another engine rewrites the row.
//! Each of its elements is one bit, which is 0 if the element is NULL. `docs/internals/data-files.md` has the format.

use std::collections::BTreeMap;

use super::literal::{self, Bounds, Elements};

/// The last bytes of a trailer. Its first byte is zero.
const MARKER: &[u8] = b"PGARRAY1";
/// PostgreSQL's `MAXDIM`.
const DIMENSIONS_MAX: usize = 6;

pub struct Trailer {
    pub bounds: Vec<Bounds>,
    /// The text of the elements that are stored as NULL, by their zero-based position.
    pub elements: BTreeMap<usize, String>,
}

impl Trailer {
    pub fn encode(&self) -> Vec<bool> {
        let mut text = format!("\0{{{}", literal::bounds_text(&self.bounds));
        for (at, element) in &self.elements {
            text.push_str(&format!(",{at},"));
            let start = text.len();
            text.push_str(element);
            literal::quote_element(&mut text, start);
        }
        let bytes = text.bytes().chain(*b"}").chain(MARKER.iter().copied());
        bytes.flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1 == 1)).collect()
    }

    /// Returns the trailer of a list, if it has one.
    pub fn decode(length: usize, is_set: &impl Fn(usize) -> bool) -> Option<Self> {
        if length <= 8 * MARKER.len() {
            return None;
        }
        let byte = |back| (length - 8 * back..).take(8).fold(0, |byte, at| byte << 1 | u8::from(is_set(at)));
        let mut backwards = (1..=length / 8).map(byte);
        if !backwards.by_ref().take(MARKER.len()).eq(MARKER.iter().rev().copied()) {
            return None;
        }
        let mut bytes: Vec<u8> = backwards.take_while(|byte| *byte != 0).collect();
        bytes.reverse();
        let own = length.checked_sub(8 * (1 + bytes.len() + MARKER.len()))?;
        let mut items = Elements::of(std::str::from_utf8(&bytes).ok()?).flatten();
        let bounds = literal::parse_bounds(&items.next()?).filter(|bounds| bounds.len() <= DIMENSIONS_MAX)?;
        let mut elements = BTreeMap::new();
        while let Some(at) = items.next() {
            elements.insert(at.parse().ok()?, items.next()?.into_owned());
        }
        // Another engine may have added or removed elements, after which the list is just a list.
        let count = bounds.iter().try_fold(1usize, |count, bounds| count.checked_mul(literal::length(*bounds)))?;
        (count == own).then_some(Self { bounds, elements })
    }
}
