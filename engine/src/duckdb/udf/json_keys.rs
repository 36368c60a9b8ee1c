//! Predicts the next key of a JSON object from the previous one.
//!
//! The documents of a column mostly have the same keys in the same order. A predicted key is only compared with the
//! text, and the processor can begin with the value before that comparison is finished. This takes a third off a scan.

use std::cell::Cell;

const SLOT_BITS: u32 = 9;
const PART_BYTES: usize = 16;

/// A valid key without escape sequences, from its opening quote to the start of its value.
#[derive(Clone, Copy)]
struct Guess {
    /// The text begins with `head`. If it is longer, it ends with `tail`.
    head: [u8; PART_BYTES],
    tail: [u8; PART_BYTES],
    /// This is zero in an unused slot.
    length: u8,
    /// The length up to and including the closing quote.
    key_length: u8,
    successor: Predictor,
}

const UNUSED: Guess =
    Guess { head: [0; PART_BYTES], tail: [0; PART_BYTES], length: 0, key_length: 0, successor: Predictor(0) };

thread_local! {
    static GUESSES: [Cell<Guess>; 1 << SLOT_BITS] = const { [const { Cell::new(UNUSED) }; 1 << SLOT_BITS] };
}

/// The slot of the key that is expected next, which is a hash of the previous key.
#[derive(Clone, Copy)]
pub(super) struct Predictor(u16);

impl Predictor {
    /// Returns the predictor for the first key of a text. A query can alternate between several kinds of objects, which
    /// their first bytes tell apart.
    #[inline(always)]
    pub fn first(text: &[u8]) -> Self {
        Self::of(text.first_chunk().map_or(0, |start| u32::from_le_bytes(*start).into()))
    }

    #[inline(always)]
    fn of(word: u64) -> Self {
        Self((word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as u16)
    }

    /// Returns the predictor for the keys inside the value of the previous key.
    #[inline(always)]
    pub fn nested(self) -> Self {
        Self(!self.0)
    }

    #[inline(always)]
    fn slot(self) -> usize {
        usize::from(self.0) % (1 << SLOT_BITS)
    }

    /// If the text begins with the expected key, returns its length without and with the colon and the space after it.
    #[inline(always)]
    pub fn confirm(&mut self, text: &[u8]) -> Option<(usize, usize)> {
        let guess = GUESSES.with(|all| all[self.slot()].get());
        let length = usize::from(guess.length);
        let difference = u128::from_le_bytes(*text.first_chunk()?) ^ u128::from_le_bytes(guess.head);
        let is_equal = match length {
            1..=PART_BYTES => difference << (8 * (PART_BYTES - length)) == 0,
            _ => difference == 0 && *text.get(..length)?.last_chunk()? == guess.tail,
        };
        is_equal.then(|| {
            *self = guess.successor;
            (guess.key_length.into(), length)
        })
    }

    /// Records the key at the start of the text, with the lengths that [`Self::confirm`] is to return. Returns
    /// the predictor for the key after it.
    #[inline(always)]
    pub fn learn(self, text: &[u8], key_length: usize, length: usize) -> Self {
        let Some(head) = text.first_chunk() else { return self };
        let tail = text[..length].last_chunk().copied().unwrap_or_default();
        let both = u128::from_le_bytes(*head) << (8 * PART_BYTES.saturating_sub(length)) ^ u128::from_be_bytes(tail);
        let successor = Self::of(both as u64 ^ (both >> 64) as u64);
        if length <= 2 * PART_BYTES {
            let guess = Guess { head: *head, tail, length: length as u8, key_length: key_length as u8, successor };
            GUESSES.with(|all| all[self.slot()].set(guess));
        }
        successor
    }
}
