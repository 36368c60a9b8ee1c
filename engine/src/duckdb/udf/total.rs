//! The state of the aggregate `coldfront_total`, which sums packed numbers. `../shim/numbers.hpp` calls these functions.
//!
//! An overflow gives a result that the next function rejects. If the aggregate itself failed while a thread prepares a
//! window, DuckDB's other threads would wait for that one forever.

use arrow_buffer::i256;

use super::digits::{Computed, Digits};
use super::number::{Blob, LONG_BYTES, Number, SHORT_BYTES};
use super::number_vector::rarely;

/// It starts with all bits zero.
#[repr(C, packed(8))]
struct Total {
    low: u128,
    high: i128,
    scale: i32,
    has_rows: bool,
    is_too_long: bool,
}

impl Total {
    #[inline(always)]
    fn number<D: Digits>(&self) -> Computed<Number<D>> {
        Ok(Number { unscaled: D::from_long(i256::from_parts(self.low, self.high))?, scale: self.scale })
    }

    #[inline(always)]
    fn add<D: Digits>(&mut self, number: Computed<Number<D>>) -> Computed<()> {
        let sum = self.number::<D>()?.sum(number?)?;
        ((self.low, self.high), self.scale) = (sum.unscaled.to_long().to_parts(), sum.scale);
        Ok(())
    }
}

/// # Safety
/// `packed` points to `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_total_add(total: &mut Total, packed: *const u8, size: usize) {
    // SAFETY: the caller guarantees it.
    let packed = unsafe { std::slice::from_raw_parts(packed, size) };
    total.has_rows = true;
    if total.add::<i128>(Number::unpack(packed)).is_err()
        && rarely(|| total.add::<i256>(Number::unpack(packed))).is_err()
    {
        total.is_too_long = true;
    }
}

#[unsafe(no_mangle)]
extern "C" fn cf_total_merge(total: &mut Total, other: &Total) {
    total.has_rows |= other.has_rows;
    if other.is_too_long || total.add::<i256>(other.number()).is_err() {
        total.is_too_long = true;
    }
}

/// Returns the size of the packed sum.
#[unsafe(no_mangle)]
extern "C" fn cf_total_pack(total: &Total, packed: &mut [u8; LONG_BYTES]) -> usize {
    match total.number::<i256>().ok().filter(|_| !total.is_too_long).map(Number::pack) {
        Some(Blob::Short(bytes)) => {
            packed[..SHORT_BYTES].copy_from_slice(&bytes.to_le_bytes()[..SHORT_BYTES]);
            SHORT_BYTES
        }
        Some(Blob::Long(bytes)) => {
            *packed = bytes;
            LONG_BYTES
        }
        None => 0,
    }
}
