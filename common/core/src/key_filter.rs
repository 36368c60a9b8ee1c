//! A Bloom filter over 64-bit hashes, in which each key touches one word.

use std::io::{self, Read, Write};

const BITS_PER_KEY: u64 = 16;
const PROBES: u32 = 6;
const WORDS_MIN: u64 = 1 << 12;
/// A filter takes at most 64 MiB.
const WORDS_MAX: u64 = 1 << 23;
/// With more keys, the largest filter would accept most hashes.
const KEYS_MAX: u64 = WORDS_MAX * 16;

pub struct KeyFilter {
    words: Vec<u64>,
    /// The insertions that have set a bit.
    keys: u64,
}

impl KeyFilter {
    /// Creates a filter with room for twice this many keys, unless they are too many.
    pub fn for_keys(keys: u64) -> Option<Self> {
        let words = (2 * keys * BITS_PER_KEY / 64).clamp(WORDS_MIN, WORDS_MAX);
        (keys <= KEYS_MAX).then(|| Self { words: vec![0; words as usize], keys: 0 })
    }

    fn locate(&self, hash: u64) -> (usize, u64) {
        // PostgreSQL's hash functions mix the two halves weakly.
        let bits = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mask = (1..=PROBES).fold(0, |mask, probe| mask | 1 << (bits >> (64 - 6 * probe) & 63));
        ((((hash & 0xffff_ffff) * self.words.len() as u64) >> 32) as usize, mask)
    }

    pub fn insert(&mut self, hash: u64) {
        let (word, mask) = self.locate(hash);
        self.keys += u64::from(self.words[word] & mask != mask);
        self.words[word] |= mask;
    }

    /// Returns false only if the hash was never inserted.
    pub fn contains(&self, hash: u64) -> bool {
        let (word, mask) = self.locate(hash);
        self.words[word] & mask == mask
    }

    /// Returns the approximate number of distinct keys.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        [self.keys, self.words.len() as u64]
            .iter()
            .chain(&self.words)
            .try_for_each(|word| out.write_all(&word.to_le_bytes()))
    }

    pub fn read(input: &mut impl Read) -> io::Result<Self> {
        let mut word = || {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
        };
        let (keys, length) = (word()?, word()?);
        if !(WORDS_MIN..=WORDS_MAX).contains(&length) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Self { words: (0..length).map(|_| word()).collect::<io::Result<_>>()?, keys })
    }

    /// Whether a new filter would be more selective than this one with `more` further keys.
    pub fn is_full(&self, more: u64) -> bool {
        let words = self.words.len() as u64;
        words < WORDS_MAX && (self.keys + more) * BITS_PER_KEY > words * 64
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    fn hash(key: u64) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
    }

    #[test]
    fn has_every_key_and_few_others() {
        let mut filter = KeyFilter::for_keys(50_000).unwrap();
        (0..90_000).for_each(|key| filter.insert(hash(key)));
        assert!((0..90_000).all(|key| filter.contains(hash(key))));
        assert!((100_000..200_000).filter(|key| filter.contains(hash(*key))).count() < 1_000);
    }

    #[test]
    fn only_new_keys_fill_it() {
        let mut filter = KeyFilter::for_keys(10_000).unwrap();
        (0..100_000).for_each(|key| filter.insert(hash(key % 10_000)));
        assert!(!filter.is_full(0));
        (0..30_000).for_each(|key| filter.insert(hash(key)));
        assert!(filter.is_full(0));
    }

    #[test]
    fn only_a_complete_copy_is_read() {
        let (mut filter, mut bytes) = (KeyFilter::for_keys(100).unwrap(), Vec::new());
        (0..100).for_each(|key| filter.insert(hash(key)));
        filter.write(&mut bytes).unwrap();
        let copy = KeyFilter::read(&mut &bytes[..]).unwrap();
        assert_eq!((copy.keys, copy.words), (filter.keys, filter.words));
        assert!(KeyFilter::read(&mut &bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn too_many_keys_get_no_filter() {
        assert!(KeyFilter::for_keys(KEYS_MAX + 1).is_none());
    }
}
