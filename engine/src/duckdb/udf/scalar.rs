//! Turns a Rust function over plain values into a scalar function of DuckDB. A NULL argument gives a NULL result.

use std::borrow::Cow;
use std::ffi::{CStr, CString, c_void};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use coldfront_core::sqlstate;
use libduckdb_sys as ffi;

use crate::duckdb::connection::Connection;
use crate::duckdb::error::{Error, Kind};

pub type Callback = unsafe extern "C" fn(ffi::duckdb_function_info, ffi::duckdb_data_chunk, ffi::duckdb_vector);
/// A function of the C++ layer that sets a property for which the C API has no call. It accepts any valid function.
pub type Adjustment = unsafe extern "C" fn(ffi::duckdb_scalar_function);

unsafe extern "C" {
    fn cf_set_string(vector: ffi::duckdb_vector, row: u64, data: *const u8, size: u64) -> bool;
    fn cf_reserve_elements(list: ffi::duckdb_vector, elements: u64) -> bool;
}

/// Unwinds to [`guarded`] if DuckDB has no memory for a result.
struct Refused;

fn require_memory(is_allocated: bool) {
    if !is_allocated {
        resume_unwind(Box::new(Refused));
    }
}

/// Registers `name(parameters) -> result`. The body returns a `Result` of the result type, or of an `Option` of it.
macro_rules! function {
    ($connection:expr, $name:literal, |$($parameter:ident: $ty:ty),+| -> $result:ty { $($body:tt)+ }) => {{
        use $crate::duckdb::udf::scalar::{self, Column, SqlType};
        unsafe extern "C" fn call(
            info: libduckdb_sys::duckdb_function_info,
            input: libduckdb_sys::duckdb_data_chunk,
            output: libduckdb_sys::duckdb_vector,
        ) {
            // SAFETY: DuckDB passes handles that are valid during the callback, and flat vectors of the registered types.
            unsafe {
                scalar::guarded(info, || {
                    let mut columns = (0..).map(|at| libduckdb_sys::duckdb_data_chunk_get_vector(input, at));
                    $(let $parameter = Column::<$ty>::new(columns.next().unwrap_or_default());)+
                    let mut out = scalar::Writer::new(output);
                    for row in 0..libduckdb_sys::duckdb_data_chunk_get_size(input) as usize {
                        let value: Option<$result> = match ($($parameter.get(row),)+) {
                            ($(Some($parameter),)+) => { let value: std::result::Result<_, String> = { $($body)+ }; value?.into() }
                            _ => None,
                        };
                        out.set(row, value);
                    }
                    Ok(())
                })
            }
        }
        scalar::add($connection, $name, &[$(<$ty as SqlType>::logical),+], <$result as SqlType>::logical, call)?;
    }};
}
pub(super) use function;

/// A Rust type that stands for a type of DuckDB.
pub trait SqlType {
    /// Creates the logical type, which the caller must destroy.
    fn logical() -> ffi::duckdb_logical_type;
}

pub trait Argument: SqlType {
    /// # Safety
    /// `data` belongs to the flat `vector` of this type, which outlives the result, and `row` is not NULL.
    unsafe fn read(vector: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self;
}

pub trait Output: SqlType {
    /// # Safety
    /// `data` belongs to the flat `vector` of this type, which has room for `row`.
    unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize);
}

/// Microseconds since 1970 of a `timestamp`.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Timestamp(pub i64);

/// Microseconds since 1970 of a `timestamptz`.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Timestamptz(pub i64);

pub fn plain(ty: ffi::DUCKDB_TYPE) -> ffi::duckdb_logical_type {
    // SAFETY: every caller passes a type without parameters.
    unsafe { ffi::duckdb_create_logical_type(ty) }
}

macro_rules! fixed_width {
    ($($ty:ty => $name:ident),+) => {$(
        impl SqlType for $ty {
            fn logical() -> ffi::duckdb_logical_type {
                plain(ffi::$name)
            }
        }
        impl Argument for $ty {
            unsafe fn read(_: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self {
                // SAFETY: the vector is an array of this type.
                unsafe { *data.cast::<Self>().add(row) }
            }
        }
        impl Output for $ty {
            unsafe fn write(self, _: ffi::duckdb_vector, data: *mut c_void, row: usize) {
                // SAFETY: the vector is an array of this type.
                unsafe { data.cast::<Self>().add(row).write(self) }
            }
        }
    )+};
}

fixed_width!(
    bool => DUCKDB_TYPE_DUCKDB_TYPE_BOOLEAN,
    i32 => DUCKDB_TYPE_DUCKDB_TYPE_INTEGER,
    i64 => DUCKDB_TYPE_DUCKDB_TYPE_BIGINT,
    f32 => DUCKDB_TYPE_DUCKDB_TYPE_FLOAT,
    f64 => DUCKDB_TYPE_DUCKDB_TYPE_DOUBLE,
    Timestamp => DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP,
    Timestamptz => DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP_TZ
);

/// The unscaled value of the decimal type in which the engine computes with `numeric` values that are stored as text.
pub struct Decimal(pub i128);

impl SqlType for Decimal {
    fn logical() -> ffi::duckdb_logical_type {
        use coldfront_core::numeric::{TEXT_PRECISION, TEXT_SCALE};
        // SAFETY: the precision and the scale are within DuckDB's limits.
        unsafe { ffi::duckdb_create_decimal_type(TEXT_PRECISION, TEXT_SCALE) }
    }
}

impl Output for Decimal {
    unsafe fn write(self, _: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        let value = ffi::duckdb_hugeint { lower: self.0 as u64, upper: (self.0 >> 64) as i64 };
        // SAFETY: a decimal of more than 18 digits is stored as a HUGEINT.
        unsafe { data.cast::<ffi::duckdb_hugeint>().add(row).write(value) }
    }
}

macro_rules! string {
    ($($ty:ty),+) => {$(
        impl SqlType for $ty {
            fn logical() -> ffi::duckdb_logical_type {
                plain(ffi::DUCKDB_TYPE_DUCKDB_TYPE_VARCHAR)
            }
        }
        impl Output for $ty {
            unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
                // SAFETY: the vector holds strings, and this one is valid UTF-8.
                unsafe { write_bytes(self.as_bytes(), vector, data, row) }
            }
        }
    )+};
}

string!(&str, String, Cow<'_, str>);

impl SqlType for Rc<[u8]> {
    fn logical() -> ffi::duckdb_logical_type {
        plain(ffi::DUCKDB_TYPE_DUCKDB_TYPE_BLOB)
    }
}

impl Output for Rc<[u8]> {
    unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        // SAFETY: the vector holds blobs.
        unsafe { write_bytes(&self, vector, data, row) }
    }
}

/// A string of up to this many bytes is stored in the vector itself, padded with zeros.
const INLINED_BYTES: usize = 12;

/// Stores a string or a blob without validating it again.
///
/// # Safety
/// `data` belongs to the flat `vector`, which has room for `row`, and the bytes are valid for its type.
#[inline(always)]
pub unsafe fn write_bytes(bytes: &[u8], vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
    let length = bytes.len();
    // SAFETY: a short value fits into the element, and DuckDB copies a long one.
    unsafe {
        if length > INLINED_BYTES {
            return require_memory(cf_set_string(vector, row as u64, bytes.as_ptr(), length as u64));
        }
        // The value is built in place, because reading it back just after the copy would stall the processor.
        let string = data.cast::<ffi::duckdb_string_t>().add(row);
        string.write(std::mem::zeroed());
        (*string).value.inlined.length = length as u32;
        bytes.as_ptr().copy_to_nonoverlapping((&raw mut (*string).value.inlined.inlined).cast(), length);
    }
}

impl Argument for &str {
    unsafe fn read(_: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self {
        // SAFETY: the vector holds strings. DuckDB validates UTF-8 wherever a string enters it.
        unsafe { std::str::from_utf8_unchecked(bytes(data, row)) }
    }
}

/// # Safety
/// `data` belongs to a flat vector of strings or blobs that outlives the result, and `row` is not NULL.
#[inline]
pub unsafe fn bytes<'a>(data: *mut c_void, row: usize) -> &'a [u8] {
    // SAFETY: both variants begin with the length, which tells them apart.
    unsafe {
        let string = &(*data.cast::<ffi::duckdb_string_t>().add(row)).value;
        let length = string.inlined.length as usize;
        let bytes = if length <= INLINED_BYTES { string.inlined.inlined.as_ptr() } else { string.pointer.ptr };
        std::slice::from_raw_parts(bytes.cast(), length)
    }
}

/// # Safety
/// `validity` is the mask of a vector that has this row, or null if the vector has no NULLs.
#[inline]
pub unsafe fn is_valid(validity: *mut u64, row: usize) -> bool {
    // SAFETY: a validity mask has one bit for each row.
    validity.is_null() || unsafe { *validity.add(row / 64) } >> (row % 64) & 1 == 1
}

/// As an argument, a list loses its NULL elements.
impl<T: SqlType> SqlType for Vec<T> {
    fn logical() -> ffi::duckdb_logical_type {
        let mut element = T::logical();
        // SAFETY: the list type copies the element's, which is then destroyed once.
        unsafe {
            let list = ffi::duckdb_create_list_type(element);
            ffi::duckdb_destroy_logical_type(&raw mut element);
            list
        }
    }
}

impl<T: Argument> Argument for Vec<T> {
    unsafe fn read(vector: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self {
        // SAFETY: the entries of a flat list vector are ranges of its flat child vector.
        unsafe {
            let entry = *data.cast::<ffi::duckdb_list_entry>().add(row);
            let elements = Column::<T>::new(ffi::duckdb_list_vector_get_child(vector));
            (entry.offset..entry.offset + entry.length).filter_map(|at| elements.get(at as usize)).collect()
        }
    }
}

/// A list that keeps its NULL elements.
pub struct WithNulls<T>(pub Vec<Option<T>>);

impl<T: SqlType> SqlType for WithNulls<T> {
    fn logical() -> ffi::duckdb_logical_type {
        Vec::<T>::logical()
    }
}

impl<T: Argument> Argument for WithNulls<T> {
    unsafe fn read(vector: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self {
        // SAFETY: the entries of a flat list vector are ranges of its flat child vector.
        unsafe {
            let entry = *data.cast::<ffi::duckdb_list_entry>().add(row);
            let elements = Column::<T>::new(ffi::duckdb_list_vector_get_child(vector));
            Self((entry.offset..entry.offset + entry.length).map(|at| elements.get(at as usize)).collect())
        }
    }
}

/// The elements of a list of floats, which are not copied. This is `None` if one of them is NULL.
pub struct Floats<'a>(pub Option<&'a [f32]>);

impl SqlType for Floats<'_> {
    fn logical() -> ffi::duckdb_logical_type {
        Vec::<f32>::logical()
    }
}

impl Argument for Floats<'_> {
    unsafe fn read(vector: ffi::duckdb_vector, data: *mut c_void, row: usize) -> Self {
        // SAFETY: the entries of a flat list vector are ranges of its flat child vector, whose mask has a bit for each.
        unsafe {
            let entry = *data.cast::<ffi::duckdb_list_entry>().add(row);
            let (start, length) = (entry.offset as usize, entry.length as usize);
            if length == 0 {
                return Self(Some(&[]));
            }
            let Column { data, validity, .. } = Column::<f32>::new(ffi::duckdb_list_vector_get_child(vector));
            let is_complete = validity.is_null() || (start..start + length).all(|at| is_valid(validity, at));
            Self(is_complete.then(|| std::slice::from_raw_parts(data.cast::<f32>().add(start), length)))
        }
    }
}

impl<T: SqlType> SqlType for Option<T> {
    fn logical() -> ffi::duckdb_logical_type {
        T::logical()
    }
}

impl<T: Output> Output for Vec<Option<T>> {
    unsafe fn write(self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        // SAFETY: the child vector is enlarged before its data is looked up and written.
        unsafe {
            let entry =
                ffi::duckdb_list_entry { offset: ffi::duckdb_list_vector_get_size(vector), length: self.len() as u64 };
            require_memory(cf_reserve_elements(vector, entry.offset + entry.length));
            ffi::duckdb_list_vector_set_size(vector, entry.offset + entry.length);
            let mut elements = Writer::new(ffi::duckdb_list_vector_get_child(vector));
            (entry.offset as usize..).zip(self).for_each(|(at, element)| elements.set(at, element));
            data.cast::<ffi::duckdb_list_entry>().add(row).write(entry);
        }
    }
}

/// A list whose elements are stored as they are found. Only DuckDB's memory then holds them all, and that is counted.
pub struct Streamed<I>(pub I);

/// The list is enlarged for this many elements at a time.
const STREAMED_ELEMENTS: usize = 4096;

impl<T: SqlType, I: Iterator<Item = Option<T>>> SqlType for Streamed<I> {
    fn logical() -> ffi::duckdb_logical_type {
        Vec::<T>::logical()
    }
}

impl<T: Output, I: Iterator<Item = Option<T>>> Output for Streamed<I> {
    unsafe fn write(mut self, vector: ffi::duckdb_vector, data: *mut c_void, row: usize) {
        // SAFETY: the vector is a list of `T`. Each part is appended to its child, so together they are one range.
        unsafe {
            let offset = ffi::duckdb_list_vector_get_size(vector);
            loop {
                let part: Vec<_> = self.0.by_ref().take(STREAMED_ELEMENTS).collect();
                let is_last = part.len() < STREAMED_ELEMENTS;
                part.write(vector, data, row);
                if is_last {
                    break;
                }
            }
            let length = ffi::duckdb_list_vector_get_size(vector) - offset;
            data.cast::<ffi::duckdb_list_entry>().add(row).write(ffi::duckdb_list_entry { offset, length });
        }
    }
}

/// One argument of all rows.
pub struct Column<T> {
    vector: ffi::duckdb_vector,
    data: *mut c_void,
    validity: *mut u64,
    ty: PhantomData<T>,
}

impl<T: Argument> Column<T> {
    /// # Safety
    /// `vector` is a flat vector of type `T` that outlives the column and its values.
    pub unsafe fn new(vector: ffi::duckdb_vector) -> Self {
        // SAFETY: the vector is valid.
        let (data, validity) =
            unsafe { (ffi::duckdb_vector_get_data(vector), ffi::duckdb_vector_get_validity(vector)) };
        Self { vector, data, validity, ty: PhantomData }
    }

    /// # Safety
    /// The vector has this row.
    pub unsafe fn get(&self, row: usize) -> Option<T> {
        // SAFETY: the mask belongs to the vector, and only a valid row is read.
        unsafe { is_valid(self.validity, row).then(|| T::read(self.vector, self.data, row)) }
    }
}

/// The results of all rows.
pub struct Writer {
    vector: ffi::duckdb_vector,
    data: *mut c_void,
}

impl Writer {
    /// # Safety
    /// `vector` is a flat vector that outlives the writer.
    pub unsafe fn new(vector: ffi::duckdb_vector) -> Self {
        // SAFETY: the vector is valid.
        Self { vector, data: unsafe { ffi::duckdb_vector_get_data(vector) } }
    }

    /// # Safety
    /// The vector has type `T`, and room for this row.
    #[inline(always)]
    pub unsafe fn set<T: Output>(&mut self, row: usize, value: Option<T>) {
        // SAFETY: the mask is made writable before it is changed.
        unsafe {
            match value {
                Some(value) => value.write(self.vector, self.data, row),
                None => {
                    ffi::duckdb_vector_ensure_validity_writable(self.vector);
                    ffi::duckdb_validity_set_row_invalid(ffi::duckdb_vector_get_validity(self.vector), row as u64);
                }
            }
        }
    }
}

/// Registers a function with the given parameter and result types.
pub fn add(
    connection: &Connection,
    name: &CStr,
    parameters: &[fn() -> ffi::duckdb_logical_type],
    result: fn() -> ffi::duckdb_logical_type,
    callback: Callback,
) -> Result<(), Error> {
    add_adjusted(connection, name, parameters, result, callback, None, &[])
}

/// Like [`add`], with further properties. With `begin`, which creates a state for each call and thread, the function is
/// volatile.
pub fn add_adjusted(
    connection: &Connection,
    name: &CStr,
    parameters: &[fn() -> ffi::duckdb_logical_type],
    result: fn() -> ffi::duckdb_logical_type,
    callback: Callback,
    begin: ffi::duckdb_scalar_function_init_t,
    adjustments: &[Adjustment],
) -> Result<(), Error> {
    // SAFETY: the function object and the types are created, used and destroyed here; the callback has the signature of
    // the API.
    let state = unsafe {
        let mut function = ffi::duckdb_create_scalar_function();
        ffi::duckdb_scalar_function_set_name(function, name.as_ptr());
        for parameter in parameters {
            let mut ty = parameter();
            ffi::duckdb_scalar_function_add_parameter(function, ty);
            ffi::duckdb_destroy_logical_type(&mut ty);
        }
        let mut ty = result();
        ffi::duckdb_scalar_function_set_return_type(function, ty);
        ffi::duckdb_destroy_logical_type(&mut ty);
        ffi::duckdb_scalar_function_set_function(function, Some(callback));
        if begin.is_some() {
            ffi::duckdb_scalar_function_set_init(function, begin);
            ffi::duckdb_scalar_function_set_volatile(function);
        }
        adjustments.iter().for_each(|adjust| adjust(function));
        let state = ffi::duckdb_register_scalar_function(connection.handle(), function);
        ffi::duckdb_destroy_scalar_function(&mut function);
        state
    };
    match state == ffi::DuckDBSuccess {
        true => Ok(()),
        false => Err(Error::new(Kind::Catalog, format!("could not register {}", name.to_string_lossy()))),
    }
}

/// Runs `rows` and reports an error or a panic to DuckDB. A panic must not unwind into C++.
///
/// # Safety
/// `info` must belong to a running callback.
pub unsafe fn guarded(info: ffi::duckdb_function_info, rows: impl FnOnce() -> Result<(), String>) {
    let outcome = catch_unwind(AssertUnwindSafe(rows)).unwrap_or_else(|cause| match cause.is::<Refused>() {
        true => Err(format!("{}: could not allocate the results of a function", sqlstate::OUT_OF_MEMORY)),
        false => Err("a ColdFront function failed unexpectedly".into()),
    });
    if let Err(text) = outcome {
        let text = CString::new(text).unwrap_or_default();
        // SAFETY: `info` belongs to the running callback, and DuckDB copies the message.
        unsafe { ffi::duckdb_scalar_function_set_error(info, text.as_ptr()) };
    }
}
