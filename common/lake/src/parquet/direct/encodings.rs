//! Finds the nth value in Parquet's encodings without decoding the others. Each cursor only moves forward, and returns
//! `None` for malformed input.

/// The bytes that have yet to be read.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// Some writers omit the padding after the last values.
    fn take_up_to(&mut self, length: usize) -> Option<&'a [u8]> {
        self.take(length.min(self.0.len()))
    }

    /// Reads bytes that are preceded by their length.
    pub fn prefixed(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        self.take(u32::from_le_bytes(*length) as usize)
    }

    fn unsigned(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    pub fn size(&mut self) -> Option<usize> {
        u32::try_from(self.unsigned()?).ok().map(|size| size as usize)
    }

    pub fn signed(&mut self) -> Option<i64> {
        self.unsigned().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }
}

/// Returns one of some packed numbers of at most 64 bits.
#[inline]
pub fn unpack(packed: &[u8], width: usize, index: usize) -> Option<u64> {
    let (rest, shift) = (packed.get(index * width / 8..)?, index * width % 8);
    // Most numbers lie within 64 bits, which are quicker to shift.
    if let Some(word) = rest.first_chunk().filter(|_| width <= 56) {
        return Some((u64::from_le_bytes(*word) >> shift) & ((1 << width) - 1));
    }
    let word = match rest.first_chunk() {
        Some(word) => *word,
        None if shift + width > 8 * rest.len() => return None,
        None => std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)),
    };
    Some(((u128::from_le_bytes(word) >> shift) & ((1 << width) - 1)) as u64)
}

#[derive(Clone, Copy)]
enum Run<'a> {
    Repeated(u64),
    Packed(&'a [u8]),
}

/// The hybrid of run lengths and bit packing, in which definition levels and dictionary indexes are stored.
pub struct Hybrid<'a> {
    input: Input<'a>,
    width: usize,
    run: Run<'a>,
    /// The positions of the run's values.
    start: usize,
    end: usize,
    /// The number of ones before the run, which only [`Self::rank`] maintains.
    ones: usize,
}

impl<'a> Hybrid<'a> {
    pub fn new(bytes: &'a [u8], width: u8) -> Option<Self> {
        let (input, run) = (Input(bytes), Run::Repeated(0));
        (width <= 32).then_some(Self { input, width: width.into(), run, start: 0, end: 0, ones: 0 })
    }

    fn next_run(&mut self) -> Option<()> {
        let header = self.input.size()?;
        let (count, run) = match header & 1 {
            0 => (header >> 1, Run::Repeated(unpack(self.input.take(self.width.div_ceil(8))?, self.width, 0)?)),
            _ => (8 * (header >> 1), Run::Packed(self.input.take_up_to((header >> 1) * self.width)?)),
        };
        (self.start, self.end, self.run) = (self.end, self.end.checked_add(count)?, run);
        Some(())
    }

    pub fn get(&mut self, position: usize) -> Option<u64> {
        while position >= self.end {
            self.next_run()?;
        }
        match self.run {
            Run::Repeated(value) => Some(value),
            Run::Packed(packed) => unpack(packed, self.width, position.checked_sub(self.start)?),
        }
    }

    /// For values of one bit, returns whether the one at a position is set, and how many before it are.
    pub fn rank(&mut self, position: usize) -> Option<(bool, usize)> {
        while position >= self.end {
            self.ones += self.ones_in_run(self.end - self.start)?;
            self.next_run()?;
        }
        Some((self.get(position)? == 1, self.ones + self.ones_in_run(position.checked_sub(self.start)?)?))
    }

    fn ones_in_run(&self, count: usize) -> Option<usize> {
        match self.run {
            Run::Repeated(value) => Some(value as usize * count),
            Run::Packed(packed) => {
                let (whole, rest) = packed.split_at_checked(count / 8)?;
                let ones: usize = whole.iter().map(|byte| byte.count_ones() as usize).sum();
                Some(ones + unpack(rest, count % 8, 0)?.count_ones() as usize)
            }
        }
    }
}

/// The state of a [`Delta`] between two blocks.
#[derive(Clone, Copy)]
pub struct Mark {
    value: i64,
    unread_bytes: usize,
}

/// DELTA_BINARY_PACKED. The sums wrap around, so their low half is right for integers of 32 bits.
pub struct Delta<'a> {
    input: Input<'a>,
    miniblocks: usize,
    miniblock_values: usize,
    count: usize,
    position: usize,
    value: i64,
    min_delta: i64,
    /// The bit widths of the remaining miniblocks of the block.
    widths: Input<'a>,
    /// The current miniblock, its bit width, and how many of its deltas have been added.
    packed: &'a [u8],
    width: usize,
    added: usize,
    /// The result of [`Self::marks`] for the same bytes, or nothing.
    pub marks: &'a [Mark],
}

impl<'a> Delta<'a> {
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input(bytes);
        let (block_values, miniblocks, count, value) = (input.size()?, input.size()?, input.size()?, input.signed()?);
        let miniblock_values = block_values.checked_div(miniblocks).filter(|values| *values > 0 && values % 8 == 0)?;
        Some(Self {
            input,
            miniblocks,
            miniblock_values,
            count,
            position: 0,
            value,
            min_delta: 0,
            widths: Input(&[]),
            packed: &[],
            width: 0,
            added: miniblock_values,
            marks: &[],
        })
    }

    fn next_miniblock(&mut self) -> Option<()> {
        if self.widths.0.is_empty() {
            self.min_delta = self.input.signed()?;
            self.widths = Input(self.input.take(self.miniblocks)?);
        }
        self.width = self.widths.byte().filter(|width| *width <= 64)?.into();
        // The bytes after the miniblock let `unpack` read its last numbers as whole words too.
        (self.packed, self.added) = (self.input.0, 0);
        self.input.take_up_to(self.miniblock_values / 8 * self.width)?;
        Some(())
    }

    fn block_values(&self) -> usize {
        self.miniblocks * self.miniblock_values
    }

    /// Returns the state before each block. With these, a value costs only the deltas of its own block.
    pub fn marks(mut self) -> Option<Vec<Mark>> {
        let starts = (0..self.count).step_by(self.block_values());
        starts.map(|start| Some(Mark { value: self.get(start)?, unread_bytes: self.input.0.len() })).collect()
    }

    fn skip_to_block_of(&mut self, position: usize) -> Option<()> {
        let block = position / self.block_values();
        if let Some(mark) = self.marks.get(block).filter(|_| block * self.block_values() > self.position) {
            self.input.take(self.input.0.len().checked_sub(mark.unread_bytes)?)?;
            (self.position, self.value) = (block * self.block_values(), mark.value);
            (self.widths, self.added) = (Input(&[]), self.miniblock_values);
        }
        Some(())
    }

    pub fn get(&mut self, position: usize) -> Option<i64> {
        if !(self.position..self.count).contains(&position) {
            return None;
        }
        self.skip_to_block_of(position)?;
        while self.position < position {
            if self.added == self.miniblock_values {
                self.next_miniblock()?;
            }
            let steps = (position - self.position).min(self.miniblock_values - self.added);
            let mut sum = self.min_delta.wrapping_mul(steps as i64);
            if self.width > 0 {
                for index in self.added..self.added + steps {
                    sum = sum.wrapping_add(unpack(self.packed, self.width, index)? as i64);
                }
            }
            self.value = self.value.wrapping_add(sum);
            (self.position, self.added) = (self.position + steps, self.added + steps);
        }
        Some(self.value)
    }
}
