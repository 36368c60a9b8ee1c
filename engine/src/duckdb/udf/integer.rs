//! Bit shifts. DuckDB's own raise an error for a negative operand and for an overflow.

use super::scalar::function;
use crate::duckdb::{Connection, Error};

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_shift_left", |value: i64, by: i32, bits: i32| -> i64 {
        let shifted = value.wrapping_shl(by.cast_unsigned());
        Ok(if bits == 32 { i64::from(shifted as i32) } else { shifted })
    });
    function!(c, c"coldfront_shift_right", |value: i64, by: i32| -> i64 { Ok(value.wrapping_shr(by.cast_unsigned())) });
    Ok(())
}
