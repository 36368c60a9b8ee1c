//! Finds a member of a JSON object, and remembers where the other members are.
//!
//! DuckDB calls a function for a whole chunk of rows before it calls the next one, so a query that uses several members
//! would scan each document several times. Every thread therefore keeps the positions of the members of its latest
//! objects. An object's address is only a hint, because DuckDB reuses memory. The positions are used if its text equals
//! the copy that is kept with them.

use std::{cell::RefCell, ops::Range};

use super::json_scan::{locate_members, string};

/// A shorter object is scanned as quickly as it is looked up.
const OBJECT_BYTES_MIN: usize = 32;
/// The positions of members have 16 bits.
const OBJECT_BYTES_MAX: usize = u16::MAX as usize;
/// A generation holds a chunk of 2048 documents of up to 2 kB, or of smaller ones with a nested object each.
const GENERATION_OBJECTS: usize = 4096;
const GENERATION_BYTES: usize = 4 << 20;
/// A query that uses one member gains nothing from the copies. While no object is needed twice, a thread therefore
/// remembers only the first `TRIAL_OBJECTS` of every `PERIOD_OBJECTS`.
const TRIAL_OBJECTS: usize = 2 * GENERATION_OBJECTS;
const PERIOD_OBJECTS: usize = 8 * TRIAL_OBJECTS;
/// This is a prime, so that objects of any constant size spread over all slots.
const SLOTS: usize = 65_521;

thread_local! {
    static RECENT: RefCell<Recent> = const { RefCell::new(Recent::new()) };
}

/// Returns the last value of a key, as `jsonb` does. The whole object must be valid.
#[inline]
pub(super) fn find<'a>(object: &'a str, key: &str) -> Result<Option<&'a str>, String> {
    let found = match object.len() {
        OBJECT_BYTES_MIN..=OBJECT_BYTES_MAX => RECENT.with_borrow_mut(|recent| recent.find(object, key)),
        _ => search(object, key),
    };
    Ok(found?.map(|value| &object[value]))
}

/// Frees the memory of the current thread. Every session has a thread, so an idle one must not keep it.
pub fn forget() {
    // The thread may be ending, and have freed it already.
    let _ = RECENT.try_with(|recent| recent.replace(Recent::new()));
}

/// Like [`find`], without remembering anything.
fn search(object: &str, key: &str) -> Result<Option<Range<usize>>, String> {
    let mut found = None;
    locate_members(object, |member| {
        let is_wanted = match member.has_escaped_key {
            true => string(&object[member.key])? == key,
            false => object.as_bytes()[member.key.start + 1..member.key.end - 1] == *key.as_bytes(),
        };
        if is_wanted {
            found = Some(member.value);
        }
        Ok(())
    })?;
    Ok(found)
}

/// The positions of a member's key, without its quotes, and of its value.
struct Place {
    key_start: u16,
    key_length: u16,
    value: Range<u16>,
}

/// The ranges that an object occupies in its generation.
struct Object {
    text: Range<u32>,
    places: Range<u32>,
}

struct Generation {
    objects: Vec<Object>,
    text: Vec<u8>,
    places: Vec<Place>,
}

impl Generation {
    const fn new() -> Self {
        Self { objects: Vec::new(), text: Vec::new(), places: Vec::new() }
    }

    fn is_full(&self) -> bool {
        let bytes = self.text.len() + size_of_val(&self.places[..]);
        self.objects.len() == GENERATION_OBJECTS || bytes + OBJECT_BYTES_MAX > GENERATION_BYTES
    }

    fn clear(&mut self) {
        self.objects.clear();
        self.text.clear();
        self.places.clear();
    }

    /// Returns the members of the object with this number, if it has this text.
    #[inline]
    fn places_of(&self, number: usize, object: &str) -> Option<&[Place]> {
        let Object { text, places } = self.objects.get(number)?;
        (self.text[text.start as usize..text.end as usize] == *object.as_bytes())
            .then(|| &self.places[places.start as usize..places.end as usize])
    }

    /// Scans an object and returns its members. It is not added if a key has an escape sequence.
    #[inline(never)]
    fn add(&mut self, object: &str) -> Result<Option<&[Place]>, String> {
        let (first, mut has_escaped_key) = (self.places.len(), false);
        let scanned = locate_members(object, |member| {
            has_escaped_key |= member.has_escaped_key;
            self.places.push(Place {
                key_start: member.key.start as u16 + 1,
                key_length: (member.key.end - member.key.start - 2) as u16,
                value: member.value.start as u16..member.value.end as u16,
            });
            Ok(())
        });
        if scanned.is_err() || has_escaped_key {
            self.places.truncate(first);
            return scanned.map(|()| None);
        }
        let start = self.text.len() as u32;
        if self.text.capacity() - self.text.len() < object.len() {
            // A vector that grows by itself could take twice the limit.
            self.text.reserve_exact((self.text.len() + object.len()).next_power_of_two() - self.text.len());
        }
        self.text.extend_from_slice(object.as_bytes());
        self.objects
            .push(Object { text: start..self.text.len() as u32, places: first as u32..self.places.len() as u32 });
        Ok(Some(&self.places[first..]))
    }
}

/// The last object that was found at one of the addresses that share this slot.
#[derive(Clone, Copy, Default)]
struct Slot {
    /// Objects are counted through both generations.
    number: u16,
    /// This rules out most other objects without reading the copy, which has often left the processor's cache.
    fingerprint: u16,
}

#[inline]
fn fingerprint(object: &str) -> u16 {
    let end = object.as_bytes().last_chunk().map_or(0, |end| u64::from_le_bytes(*end));
    let word = end ^ (object.as_ptr().addr() as u64).rotate_left(16) ^ object.len() as u64;
    (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

/// The objects that a thread has scanned last. When one generation is full, the other one is emptied and takes over.
struct Recent {
    generations: [Generation; 2],
    current: usize,
    /// The number of objects that were scanned since one was last recognized.
    misses: usize,
    /// The slots are in the order of the addresses, as the rows of a page are, so that the processor reads them ahead.
    slots: Vec<Slot>,
}

impl Recent {
    const fn new() -> Self {
        Self { generations: [Generation::new(), Generation::new()], current: 0, misses: 0, slots: Vec::new() }
    }

    #[inline]
    fn find(&mut self, object: &str, key: &str) -> Result<Option<Range<usize>>, String> {
        self.misses = (self.misses + 1) % PERIOD_OBJECTS;
        if self.misses >= TRIAL_OBJECTS {
            return search(object, key);
        }
        if self.slots.is_empty() {
            self.slots = vec![Slot::default(); SLOTS];
        }
        let (slot, fingerprint) = (&mut self.slots[object.as_ptr().addr() / 4 % SLOTS], fingerprint(object));
        let number = usize::from(slot.number);
        if slot.fingerprint == fingerprint
            && let Some(places) =
                self.generations[number / GENERATION_OBJECTS].places_of(number % GENERATION_OBJECTS, object)
        {
            self.misses = 0;
            return Ok(value_of(key, places, object));
        }
        if self.generations[self.current].is_full() {
            self.current = 1 - self.current;
            self.generations[self.current].clear();
        }
        let generation = &mut self.generations[self.current];
        *slot = Slot { number: (self.current * GENERATION_OBJECTS + generation.objects.len()) as u16, fingerprint };
        match generation.add(object)? {
            Some(places) => Ok(value_of(key, places, object)),
            None => search(object, key),
        }
    }
}

#[inline(always)]
fn value_of(key: &str, places: &[Place], object: &str) -> Option<Range<usize>> {
    let is_wanted = |place: &&Place| {
        // Keys are too short for a call of `memcmp` to pay.
        usize::from(place.key_length) == key.len()
            && object.as_bytes()[usize::from(place.key_start)..]
                .iter()
                .zip(key.as_bytes())
                .all(|(one, other)| one == other)
    };
    places.iter().rfind(is_wanted).map(|place| place.value.start.into()..place.value.end.into())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const KEYS: [&str; 8] =
        ["", "a", "b", "ab", "é", "a\"b", "a key of medium size", "a key that is too long to be predicted"];

    fn value(random: &mut fastrand::Rng, depth: u32) -> String {
        match random.u8(..if depth < 3 { 6 } else { 4 }) {
            0 => ["true", "false", "null", "0", "-0.5e+3", "{}", "[ ]"][random.usize(..7)].into(),
            1 => (random.i64(..) >> random.u8(..64)).to_string(),
            2 | 3 => {
                Value::from(["x", "\"a\": 1}", "\\", "é\n"][random.usize(..4)].repeat(random.usize(..12))).to_string()
            }
            4 => format!("[{},{}]", value(random, depth + 1), value(random, depth + 1)),
            _ => object(random, depth + 1),
        }
    }

    /// Returns an object with duplicate keys, and often with other white space and escapes than PostgreSQL prints.
    fn object(random: &mut fastrand::Rng, depth: u32) -> String {
        let members = (0..random.u8(..6)).map(|_| {
            let key = Value::from(KEYS[random.usize(..KEYS.len())]).to_string();
            let key = if random.u8(..20) == 0 { key.replace('a', "\\u0061") } else { key };
            let colon = [": ", ": ", ": ", ":", ":  ", " :\n"][random.usize(..6)];
            format!("{key}{colon}{}", value(random, depth))
        });
        let members: Vec<_> = members.collect();
        format!("{{{}}}", members.join([", ", ",", "\t, "][random.usize(..3)]))
    }

    fn check(object: &str, key: &str) {
        let expected = serde_json::from_str::<Value>(object).ok().map(|parsed| parsed.get(key).cloned());
        let found = find(object, key).ok().map(|found| found.map(|value| serde_json::from_str(value).unwrap()));
        assert_eq!(found, expected, "{key} of {object}");
    }

    #[test]
    fn members_are_those_that_a_parser_finds() {
        let mut random = fastrand::Rng::with_seed(1);
        // The largest chunk outlasts both generations.
        for rows in [1, 2048, 3 * GENERATION_OBJECTS] {
            let chunk: Vec<_> = (0..rows).map(|_| object(&mut random, 0)).collect();
            KEYS.iter().for_each(|key| chunk.iter().for_each(|object| check(object, key)));
        }
    }

    #[test]
    fn objects_are_remembered_again_when_a_query_uses_several_members() {
        let objects: Vec<_> =
            (0..TRIAL_OBJECTS).map(|n| format!(r#"{{"a": {n}, "b": "a text of some length"}}"#)).collect();
        let misses = || RECENT.with_borrow(|recent| recent.misses);
        objects.iter().for_each(|object| check(object, "a"));
        assert_eq!(misses(), TRIAL_OBJECTS);
        for chunk in objects.chunks(2048).cycle().take(PERIOD_OBJECTS / 2048) {
            ["a", "b"].iter().for_each(|key| chunk.iter().for_each(|object| check(object, key)));
        }
        assert!(misses() < 2048);
    }

    #[test]
    fn another_text_at_the_same_address_is_scanned_again() {
        let original = r#"{"a": 1, "b": 22, "c": "a text of some length", "d": 4}"#;
        let mut buffer = original.to_owned();
        for (at, new) in (0..original.len()).flat_map(|at| ["a", "7", " ", "\""].map(|new| (at, new))) {
            for text in [new, &original[at..=at]] {
                buffer.replace_range(at..=at, text);
                ["a", "b", "d"].iter().for_each(|key| check(&buffer, key));
            }
        }
    }

    #[test]
    fn memory_is_bounded_for_objects_of_any_size() {
        let sized = |bytes: usize| format!(r#"{{"b": "{}", "a": 1}}"#, "x".repeat(bytes - 17));
        let chunk: Vec<_> = (0..300).map(|less| sized(OBJECT_BYTES_MAX + 2 - less)).collect();
        assert_eq!(chunk[2].len(), OBJECT_BYTES_MAX);
        chunk
            .iter()
            .for_each(|object| assert_eq!([find(object, "a"), find(object, "a")], [Ok(Some("1")), Ok(Some("1"))]));
        let kept =
            || RECENT.with_borrow(|recent| recent.generations.iter().map(|one| one.text.capacity()).sum::<usize>());
        assert!((1..=2 * GENERATION_BYTES).contains(&kept()), "{}", kept());
        forget();
        assert_eq!(kept(), 0);
    }
}
