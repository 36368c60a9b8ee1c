//! Writes and reads numbers of up to 56 bits without regard to the boundaries of bytes.

pub struct BitWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The bits that do not fill a byte yet, and their number.
    word: u64,
    used: u32,
}

impl<'a> BitWriter<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, word: 0, used: 0 }
    }

    /// Appends the lowest `bits` bits of a value.
    pub fn push(&mut self, value: u64, bits: u32) {
        self.word |= (value & ((1 << bits) - 1)) << self.used;
        self.used += bits;
        while self.used >= 8 {
            self.out.push(self.word as u8);
            (self.word, self.used) = (self.word >> 8, self.used - 8);
        }
    }

    pub fn push_unary(&mut self, number: u32) {
        self.push(1 << number, number + 1);
    }

    /// The number must not be zero.
    pub fn push_gamma(&mut self, number: u64) {
        self.push_unary(number.ilog2());
        self.push(number, number.ilog2());
    }

    /// Fills the last byte.
    pub fn finish(mut self) {
        self.push(0, 7);
    }
}

pub struct BitReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// Returns at least the next 57 bits, which are zero beyond the end.
    fn peek(&self) -> u64 {
        let rest = &self.bytes[self.at / 8..];
        let word = match rest.first_chunk() {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        word >> (self.at % 8)
    }

    pub fn take(&mut self, bits: u32) -> u64 {
        let value = self.peek() & ((1 << bits) - 1);
        self.at += bits as usize;
        value
    }

    pub fn take_unary(&mut self) -> u32 {
        let number = self.peek().trailing_zeros();
        self.at += number as usize + 1;
        number
    }

    pub fn take_gamma(&mut self) -> u64 {
        let bits = self.take_unary();
        1 << bits | self.take(bits)
    }
}
