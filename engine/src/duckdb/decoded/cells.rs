//! Arrays of values that have one width, whatever their type.

/// A string of up to this many bytes lies in its cell.
const INLINED_BYTES: usize = 12;

pub enum Cells {
    One(Vec<u8>),
    Two(Vec<u16>),
    Four(Vec<u32>),
    Eight(Vec<u64>),
    Sixteen(Vec<u128>),
}

/// Evaluates an expression for the vector of any width.
macro_rules! with_cells {
    ($cells:expr, |$values:ident| $body:expr) => {
        match $cells {
            Cells::One($values) => $body,
            Cells::Two($values) => $body,
            Cells::Four($values) => $body,
            Cells::Eight($values) => $body,
            Cells::Sixteen($values) => $body,
        }
    };
}

impl Cells {
    /// Keeps the lowest `width` bytes of each value, which suffice for a negative integer of that width too.
    pub(super) fn collect(width: usize, values: impl Iterator<Item = u128>) -> Self {
        match width {
            1 => Self::One(values.map(|value| value as u8).collect()),
            2 => Self::Two(values.map(|value| value as u16).collect()),
            4 => Self::Four(values.map(|value| value as u32).collect()),
            8 => Self::Eight(values.map(|value| value as u64).collect()),
            _ => Self::Sixteen(values.collect()),
        }
    }

    pub fn count(&self) -> usize {
        with_cells!(self, |values| values.len())
    }

    pub fn bytes(&self) -> &[u8] {
        with_cells!(self, |values| bytemuck::cast_slice(values))
    }

    pub(super) fn cell(&self, at: usize) -> &[u8] {
        with_cells!(self, |values| bytemuck::bytes_of(&values[at]))
    }

    pub(super) fn width(&self) -> usize {
        self.bytes().len() / self.count().max(1)
    }

    /// Writes the values at some positions to `output`, which has room for exactly those.
    pub(super) fn gather(&self, positions: &[u32], output: &mut [u8]) {
        fn copy<T: bytemuck::Pod>(values: &[T], positions: &[u32], output: &mut [u8]) {
            for (cell, at) in output.chunks_exact_mut(size_of::<T>()).zip(positions) {
                cell.copy_from_slice(bytemuck::bytes_of(&values[*at as usize]));
            }
        }
        with_cells!(self, |values| copy(values, positions, output));
    }
}

/// Returns the cells of some strings, and the text into which those of the long ones point.
pub(super) fn string_cells<'a>(values: impl Iterator<Item = Option<&'a [u8]>> + Clone) -> (Cells, Box<[u8]>) {
    let long = Vec::from_iter(values.clone().flatten().filter(|value| value.len() > INLINED_BYTES));
    let text = long.concat().into_boxed_slice();
    let mut rest = &text[..];
    let cell = |value: Option<&[u8]>| match value.unwrap_or_default() {
        short if short.len() <= INLINED_BYTES => string_cell(short),
        long => string_cell(rest.split_off(..long.len()).expect("the text has each long value")),
    };
    (Cells::Sixteen(values.map(cell).collect()), text)
}

/// Returns DuckDB's `string_t` for a value. A long one has its length, its first four bytes and its address.
fn string_cell(value: &[u8]) -> u128 {
    let mut cell = [0; 16];
    cell[..4].copy_from_slice(&(value.len() as u32).to_le_bytes());
    if value.len() <= INLINED_BYTES {
        cell[4..4 + value.len()].copy_from_slice(value);
    } else {
        cell[4..8].copy_from_slice(&value[..4]);
        cell[8..].copy_from_slice(&(value.as_ptr().expose_provenance() as u64).to_le_bytes());
    }
    u128::from_le_bytes(cell)
}

/// The reverse of [`string_cell`], for a cell of [`string_cells`].
pub(super) fn string_of<'a>(cell: &'a [u8], text: &'a [u8]) -> &'a [u8] {
    let length = bytemuck::pod_read_unaligned::<u32>(&cell[..4]) as usize;
    if length <= INLINED_BYTES {
        return &cell[4..4 + length];
    }
    &text[bytemuck::pod_read_unaligned::<u64>(&cell[8..]) as usize - text.as_ptr().addr()..][..length]
}
