//! Finds the end of a run of digits or of a string's plain characters. It examines 16 bytes at a time, because a loop
//! over single bytes ends in a mispredicted branch whenever the lengths vary.

const BLOCK_BYTES: usize = 16;
type Block = [u8; BLOCK_BYTES];

/// Returns the position of the next quote, backslash or control character, or the length if there is none.
#[inline(always)]
pub(super) fn plain_end(bytes: &[u8], at: usize) -> usize {
    let ends = |block: &Block| within(block, b'"', b'"') | within(block, b'\\', b'\\') | within(block, 0, 0x1f);
    run_end(bytes, at, ends, |byte| matches!(byte, b'"' | b'\\' | ..b' '))
}

/// Returns the position of the next byte that is not a digit, or the length if there is none.
#[inline(always)]
pub(super) fn digits_end(bytes: &[u8], at: usize) -> usize {
    run_end(bytes, at, |block| !within(block, b'0', b'9'), |byte| !byte.is_ascii_digit())
}

/// `ends` returns a bit for each byte that ends the run. `is_end` serves texts that are shorter than a block.
#[inline(always)]
fn run_end(bytes: &[u8], mut at: usize, ends: impl Fn(&Block) -> u16, is_end: impl Fn(u8) -> bool) -> usize {
    while let Some(block) = bytes.get(at..at + BLOCK_BYTES).and_then(<[u8]>::first_chunk) {
        match ends(block) {
            0 => at += BLOCK_BYTES,
            found => return at + found.trailing_zeros() as usize,
        }
    }
    let Some(left @ 1..BLOCK_BYTES) = bytes.len().checked_sub(at) else { return at };
    at + match bytes.last_chunk() {
        Some(block) => (ends(block) >> (BLOCK_BYTES - left) | 1 << left).trailing_zeros() as usize,
        None => bytes[at..].iter().take_while(|byte| !is_end(**byte)).count(),
    }
}

/// Returns a bit for each byte that is between `low` and `high`.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn within(block: &Block, low: u8, high: u8) -> u16 {
    use std::arch::x86_64::*;
    // SAFETY: every x86_64 processor has SSE2, and the load reads exactly the block.
    unsafe {
        let (bytes, each) = (_mm_loadu_si128(block.as_ptr().cast()), |byte: u8| _mm_set1_epi8(byte.cast_signed()));
        let distance = _mm_sub_epi8(bytes, each(low));
        _mm_movemask_epi8(_mm_cmpeq_epi8(_mm_min_epu8(distance, each(high - low)), distance)) as u16
    }
}

#[cfg(not(target_arch = "x86_64"))]
use within_words as within;

/// Like `within`, with the arithmetic of 64-bit words. Both bounds must be ASCII.
#[cfg(any(test, not(target_arch = "x86_64")))]
#[inline(always)]
fn within_words(block: &Block, low: u8, high: u8) -> u16 {
    const ONES: u64 = u64::MAX / 255;
    let of_word = |word: u64| {
        let reaches = |limit: u8| (word | ONES << 7) - ONES * u64::from(limit);
        let found = reaches(low) & !reaches(high + 1) & !word & ONES << 7;
        // The product gathers the high bit of each byte in the highest byte.
        (found.wrapping_mul(0x0002_0408_1020_4081) >> 56) as u16
    };
    let both = u128::from_le_bytes(*block);
    of_word(both as u64) | of_word((both >> 64) as u64) << 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_byte_at_any_position_ends_a_run_or_continues_it() {
        for length in 0..40 {
            for (changed, byte) in (0..length).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut bytes = vec![b'7'; length];
                bytes[changed] = byte;
                for at in [0, changed, changed + 1] {
                    let end = |is_end: bool| if is_end && at <= changed { changed } else { length };
                    assert_eq!(digits_end(&bytes, at), end(!byte.is_ascii_digit()));
                    assert_eq!(plain_end(&bytes, at), end(matches!(byte, b'"' | b'\\' | ..b' ')));
                }
            }
        }
    }

    #[test]
    fn words_classify_each_byte_by_itself() {
        for (first, step) in (0..=u8::MAX).flat_map(|first| [0, 1, 47, 128, 255].map(|step| (first, step))) {
            let block: Block = std::array::from_fn(|at| first.wrapping_add((at as u8).wrapping_mul(step)));
            for (low, high) in [(0, 0x1f), (b'"', b'"'), (b'0', b'9')] {
                let expected =
                    block.iter().rev().fold(0, |bits, byte| bits << 1 | u16::from((low..=high).contains(byte)));
                assert_eq!(within_words(&block, low, high), expected);
            }
        }
    }
}
