//! Turns a Rust function over [`Number`]s into a scalar function of DuckDB.
//!
//! An argument can be an integer, a decimal, the text of a `numeric` or a packed number, so none needs a cast.

use std::ffi::c_void;

use arrow_buffer::i256;
use libduckdb_sys as ffi;

use super::digits::{Computed, Digits, Failure, POWERS};
use super::number::{Blob, Number, Rounding, SHORT_BYTES};
use super::scalar::{self, Output, SqlType, Writer};
use super::unsupported;

unsafe extern "C" {
    /// Keeps DuckDB from calling the function for the unused entries of a dictionary, or ahead of an earlier condition.
    pub fn cf_set_fallible(function: ffi::duckdb_scalar_function);
    /// Gives the result of the function the type of its last argument.
    pub fn cf_return_last_type(function: ffi::duckdb_scalar_function);
}

/// Registers `name(numbers) -> result`. The body returns a [`Computed`], and is compiled for both types of [`Digits`], which
/// it knows as `D`. A last argument adjusts the function.
macro_rules! on_numbers {
    ($connection:expr, $name:literal, |$($parameter:ident),+| -> $result:ty { $($body:tt)+ } $(, $adjust:expr)?) => {{
        use $crate::duckdb::udf::digits::{Computed, Digits};
        use $crate::duckdb::udf::number_vector::{self, Numbers};
        use $crate::duckdb::udf::scalar::{self, Writer};
        #[inline(always)]
        unsafe fn compute<D: Digits>(out: &mut Writer, row: usize, $($parameter: &Numbers),+) -> Computed<()> {
            // SAFETY: the callback passes a row that all vectors have, and whose arguments are not NULL.
            unsafe {
                $(let $parameter = $parameter.get::<D>(row)?;)+
                let value: Computed<$result> = { $($body)+ };
                out.set(row, Some(value?));
            }
            Ok(())
        }
        unsafe extern "C" fn call(
            info: libduckdb_sys::duckdb_function_info,
            input: libduckdb_sys::duckdb_data_chunk,
            output: libduckdb_sys::duckdb_vector,
        ) {
            // SAFETY: DuckDB passes handles that are valid during the callback, and a flat vector for each parameter.
            unsafe {
                scalar::guarded(info, || {
                    let mut columns = (0..).map(|at| libduckdb_sys::duckdb_data_chunk_get_vector(input, at));
                    $(let $parameter = Numbers::new(columns.next().unwrap_or_default())?;)+
                    let mut out = Writer::new(output);
                    for row in 0..libduckdb_sys::duckdb_data_chunk_get_size(input) as usize {
                        if $(!$parameter.has(row))||+ {
                            out.set(row, None::<i32>);
                        } else if compute::<i128>(&mut out, row, $(&$parameter),+).is_err() {
                            number_vector::rarely(|| compute::<arrow_buffer::i256>(&mut out, row, $(&$parameter),+))?;
                        }
                    }
                    Ok(())
                })
            }
        }
        #[allow(dead_code, reason = "not every result depends on it")]
        type D = i128;
        let parameters = [$(stringify!($parameter)),+].map(|_| number_vector::any as fn() -> _);
        let result = <$result as scalar::SqlType>::logical;
        scalar::add_adjusted($connection, $name, &parameters, result, call, None, &[$($adjust)?])?;
    }};
}
pub(super) use on_numbers;

/// Keeps the computation on long digits out of the loop over the rows.
#[cold]
#[inline(never)]
pub fn rarely<T>(compute: impl FnOnce() -> T) -> T {
    compute()
}

pub fn any() -> ffi::duckdb_logical_type {
    scalar::plain(ffi::DUCKDB_TYPE_DUCKDB_TYPE_ANY)
}

#[derive(Clone, Copy)]
enum Layout {
    Int16,
    Int32,
    Int64,
    Int128,
    Text,
    Packed,
}

/// The numbers of a vector.
pub struct Numbers {
    data: *mut c_void,
    validity: *mut u64,
    layout: Layout,
    /// Only a decimal has one.
    precision: Option<u8>,
    scale: i32,
}

impl Numbers {
    /// # Safety
    /// `vector` is a flat vector that outlives the result.
    pub unsafe fn new(vector: ffi::duckdb_vector) -> Result<Self, String> {
        // SAFETY: the vector is valid, and the copy of its type is destroyed once, after its last use.
        unsafe {
            let mut ty = ffi::duckdb_vector_get_column_type(vector);
            let (stored, precision, scale) = match ffi::duckdb_get_type_id(ty) {
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_DECIMAL => (
                    ffi::duckdb_decimal_internal_type(ty),
                    Some(ffi::duckdb_decimal_width(ty)),
                    ffi::duckdb_decimal_scale(ty).into(),
                ),
                other => (other, None, 0),
            };
            ffi::duckdb_destroy_logical_type(&raw mut ty);
            let layout = match stored {
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_SMALLINT => Layout::Int16,
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_INTEGER => Layout::Int32,
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_BIGINT => Layout::Int64,
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_HUGEINT => Layout::Int128,
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_VARCHAR => Layout::Text,
                ffi::DUCKDB_TYPE_DUCKDB_TYPE_BLOB => Layout::Packed,
                _ => return unsupported("this type of a number"),
            };
            let (data, validity) = (ffi::duckdb_vector_get_data(vector), ffi::duckdb_vector_get_validity(vector));
            Ok(Self { data, validity, layout, precision, scale })
        }
    }

    /// Whether a row is not NULL.
    ///
    /// # Safety
    /// The vector has this row.
    #[inline]
    pub unsafe fn has(&self, row: usize) -> bool {
        // SAFETY: the mask belongs to the vector.
        unsafe { scalar::is_valid(self.validity, row) }
    }

    /// # Safety
    /// The vector has this row, and it is not NULL.
    #[inline(always)]
    pub unsafe fn get<D: Digits>(&self, row: usize) -> Computed<Number<D>> {
        // SAFETY: the vector is an array of the type that its layout names. DuckDB validates UTF-8 wherever a string enters.
        let unscaled: i128 = unsafe {
            match self.layout {
                Layout::Int16 => self.data.cast::<i16>().add(row).read().into(),
                Layout::Int32 => self.data.cast::<i32>().add(row).read().into(),
                Layout::Int64 => self.data.cast::<i64>().add(row).read().into(),
                Layout::Int128 => {
                    let value = self.data.cast::<ffi::duckdb_hugeint>().add(row).read();
                    i256::from_i128(i128::from(value.upper) << 64 | i128::from(value.lower)).to_short()?
                }
                Layout::Text => return Number::parse(std::str::from_utf8_unchecked(scalar::bytes(self.data, row))),
                Layout::Packed => return Number::unpack(scalar::bytes(self.data, row)),
            }
        };
        Ok(Number { unscaled: D::from_short(unscaled), scale: self.scale })
    }

    /// Stores the unscaled value of an integer or a decimal. Returns `None` if the type cannot hold it.
    ///
    /// # Safety
    /// The vector has room for this row, and is a result.
    #[inline(always)]
    unsafe fn set(&self, row: usize, value: i128) -> Option<()> {
        self.precision.is_none_or(|digits| value.unsigned_abs() < POWERS[usize::from(digits)]).then_some(())?;
        // SAFETY: the vector is an array of the type that its layout names.
        unsafe {
            match self.layout {
                Layout::Int16 => self.data.cast::<i16>().add(row).write(value.try_into().ok()?),
                Layout::Int32 => self.data.cast::<i32>().add(row).write(value.try_into().ok()?),
                Layout::Int64 => self.data.cast::<i64>().add(row).write(value.try_into().ok()?),
                Layout::Int128 => {
                    let value = ffi::duckdb_hugeint { lower: value as u64, upper: (value >> 64) as i64 };
                    self.data.cast::<ffi::duckdb_hugeint>().add(row).write(value);
                }
                Layout::Text | Layout::Packed => return None,
            }
        }
        Some(())
    }
}

/// Rounds the first argument to the type of the result.
///
/// # Safety
/// The handles are those of a running callback.
#[inline(always)]
pub unsafe fn round(
    info: ffi::duckdb_function_info,
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
    rounding: Rounding,
) {
    // SAFETY: DuckDB passes flat vectors, and each has the rows of the chunk.
    unsafe {
        scalar::guarded(info, || {
            let (numbers, results) =
                (Numbers::new(ffi::duckdb_data_chunk_get_vector(input, 0))?, Numbers::new(output)?);
            for row in 0..ffi::duckdb_data_chunk_get_size(input) as usize {
                if !numbers.has(row) {
                    Writer::new(output).set(row, None::<i32>);
                    continue;
                }
                let rounded =
                    match numbers.get::<i128>(row).and_then(|number| number.rounded_to(results.scale, rounding)) {
                        Ok(rounded) => rounded,
                        Err(_) => rarely(|| numbers.get::<i256>(row)?.rounded_to(results.scale, rounding)?.to_short())?,
                    };
                results.set(row, rounded).ok_or(Failure::TooLong)?;
            }
            Ok(())
        })
    }
}

impl<const LONG: usize> SqlType for Blob<LONG> {
    fn logical() -> ffi::duckdb_logical_type {
        scalar::plain(ffi::DUCKDB_TYPE_DUCKDB_TYPE_BLOB)
    }
}

impl<const LONG: usize> Output for Blob<LONG> {
    #[inline(always)]
    unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        // SAFETY: the vector holds blobs.
        unsafe {
            match self {
                Self::Short(bytes) => scalar::write_bytes(&bytes.to_le_bytes()[..SHORT_BYTES], vector, data, row),
                Self::Long(bytes) => scalar::write_bytes(&bytes, vector, data, row),
            }
        }
    }
}

impl<D> SqlType for Number<D> {
    fn logical() -> ffi::duckdb_logical_type {
        Blob::<0>::logical()
    }
}

impl<D: Digits> Output for Number<D> {
    #[inline(always)]
    unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        // SAFETY: the vector holds blobs.
        unsafe { self.pack().write(vector, data, row) }
    }
}
