//! Wrappers for PostgreSQL's type input and output functions, and for access to datums.

use std::ffi::{CStr, CString};

use pgrx::{
    AnyElement, FromDatum, IntoDatum,
    pg_sys::{self, Datum},
};

use super::memory::in_temporary_context;

/// Interval text must not depend on the session: it is written and read in this style (`INTSTYLE_POSTGRES`).
const STORED_INTERVAL_STYLE: i32 = 0;

/// Sets the interval style, and restores it when dropped, including during unwinding.
struct StoredIntervalStyle(i32);

impl StoredIntervalStyle {
    fn set() -> Self {
        Self(Self::replace(STORED_INTERVAL_STYLE))
    }

    fn replace(style: i32) -> i32 {
        // SAFETY: IntervalStyle is a plain int of this single-threaded process.
        unsafe { (&raw mut pg_sys::IntervalStyle).replace(style) }
    }
}

impl Drop for StoredIntervalStyle {
    fn drop(&mut self) {
        Self::replace(self.0);
    }
}

/// Whether a varlena is neither compressed nor external.
///
/// # Safety
/// It is valid.
#[inline]
unsafe fn is_plain(value: *mut pg_sys::varlena) -> bool {
    // SAFETY: these only read the header.
    unsafe { (pg_sys::VARATT_IS_1B!(value) && !pg_sys::VARATT_IS_1B_E!(value)) || pg_sys::VARATT_IS_4B_U!(value) }
}

/// Returns the length of the content of a varlena, without detoasting it.
///
/// # Safety
/// `datum` points at a valid varlena.
#[inline]
pub unsafe fn varlena_length(datum: Datum) -> usize {
    let value = datum.cast_mut_ptr::<pg_sys::varlena>();
    // SAFETY: the header has the length, which for a toasted value includes a header of the usual size.
    unsafe {
        match is_plain(value) {
            true => pg_sys::VARSIZE_ANY_EXHDR!(value).get() as usize,
            false => pg_sys::toast_raw_datum_size(datum) - size_of::<u32>(),
        }
    }
}

/// Calls `f` with the content of a varlena, detoasted.
///
/// # Safety
/// `datum` points at a valid varlena.
pub unsafe fn with_varlena<T>(datum: Datum, f: impl FnOnce(&[u8]) -> T) -> T {
    // SAFETY: a detoasted varlena has the length that its header states, and a copy is freed only after `f` returns.
    // Inline uncompressed values are read in place, because the guarded call would dominate their cost.
    unsafe {
        let original = datum.cast_mut_ptr::<pg_sys::varlena>();
        let plain = if is_plain(original) { original } else { pg_sys::pg_detoast_datum_packed(original) };
        let data = pg_sys::VARDATA_ANY!(plain).get().cast::<u8>();
        let out = f(std::slice::from_raw_parts(data, pg_sys::VARSIZE_ANY_EXHDR!(plain).get() as usize));
        if plain != original {
            pg_sys::pfree(plain.cast());
        }
        out
    }
}

/// Calls `f` with the content of a text value.
///
/// # Safety
/// `datum` points at a valid text-like varlena in a UTF-8 database, whose server validated it.
pub unsafe fn with_text<T>(datum: Datum, f: impl FnOnce(&str) -> T) -> T {
    // SAFETY: `datum` is a text value, which the server has validated as UTF-8.
    unsafe { with_varlena(datum, |bytes| f(std::str::from_utf8_unchecked(bytes))) }
}

/// # Safety
/// `datum` points at a uuid.
pub unsafe fn uuid_bytes(datum: Datum) -> [u8; 16] {
    // SAFETY: a uuid is sixteen bytes.
    unsafe { *datum.cast_mut_ptr::<[u8; 16]>() }
}

/// # Safety
/// `datum` points at a jsonb.
pub unsafe fn jsonb_to_text(datum: Datum) -> String {
    // SAFETY: the output function takes a jsonb and returns a palloc'd C string.
    unsafe { take_cstring(call(pg_sys::jsonb_out, &[Some(datum)])) }
}

/// # Safety
/// The container is an array or an object within a jsonb, and has this many bytes.
pub unsafe fn container_to_text(container: *mut pg_sys::JsonbContainer, bytes: i32) -> String {
    // SAFETY: the function returns a palloc'd C string, which is copied.
    unsafe {
        in_temporary_context(|| take_cstring(pg_sys::JsonbToCString(std::ptr::null_mut(), container, bytes).into()))
    }
}

/// # Safety
/// `datum` points at an interval.
pub unsafe fn interval_to_text(datum: Datum) -> String {
    let _style = StoredIntervalStyle::set();
    // SAFETY: the output function takes an interval and returns a palloc'd C string.
    unsafe { take_cstring(call(pg_sys::interval_out, &[Some(datum)])) }
}

/// Returns the months, days and microseconds of an interval.
///
/// # Safety
/// `datum` points at an interval.
pub unsafe fn interval_parts(datum: Datum) -> (i32, i32, i64) {
    // SAFETY: `datum` points to a valid Interval.
    let interval = unsafe { &*datum.cast_mut_ptr::<pg_sys::Interval>() };
    (interval.month, interval.day, interval.time)
}

/// Parses stored jsonb text; raises for text that is not JSON.
pub fn jsonb_from_text(text: &str, _typmod: i32) -> Datum {
    let text = cstring(text);
    // SAFETY: the input function takes a C string.
    unsafe { call(pg_sys::jsonb_in, &[Some(Datum::from(text.as_ptr()))]) }
}

/// Builds a `jsonb` value to return from an SQL function.
pub fn jsonb(text: &str) -> Option<AnyElement> {
    // SAFETY: the datum is a jsonb in the current memory context.
    unsafe { AnyElement::from_polymorphic_datum(jsonb_from_text(text, -1), false, pg_sys::JSONBOID) }
}

/// Parses stored interval text; raises for text that is not an interval.
pub fn interval_from_text(text: &str, typmod: i32) -> Datum {
    let _style = StoredIntervalStyle::set();
    let text = cstring(text);
    // SAFETY: the input function takes a C string, a type OID it ignores, and a type modifier.
    unsafe {
        let type_oid = Datum::from(pg_sys::INTERVALOID.to_u32());
        call(pg_sys::interval_in, &[Some(Datum::from(text.as_ptr())), Some(type_oid), Some(Datum::from(typmod))])
    }
}

/// Builds a `real[]`.
pub fn real_array(elements: impl Iterator<Item = Option<f32>>) -> Datum {
    elements.collect::<Vec<Option<f32>>>().into_datum().unwrap_or(Datum::null())
}

/// Returns the elements of a `real[]`, unless it has several dimensions or a lower bound other than 1.
///
/// # Safety
/// `datum` points at a `real[]`.
pub unsafe fn real_elements(datum: Datum) -> Option<Vec<Option<f32>>> {
    // SAFETY: a detoasted array has its header in front; with ndim = 1 one dimension and one lower bound follow it.
    unsafe {
        let array = pg_sys::pg_detoast_datum(datum.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        let plain = match (*array).ndim {
            0 => true,
            1 => *array.add(1).cast::<i32>().add(1) == 1,
            _ => false,
        };
        if plain { Vec::<Option<f32>>::from_datum(Datum::from(array), false) } else { None }
    }
}

/// Formats a value with the output function of its type.
///
/// # Safety
/// `datum` is a valid value of type `type_oid`.
pub unsafe fn output(datum: Datum, type_oid: pg_sys::Oid) -> String {
    // SAFETY: the catalog names the output function of the type; it returns a palloc'd C string.
    unsafe {
        let mut function = pg_sys::InvalidOid;
        let mut is_varlena = false;
        pg_sys::getTypeOutputInfo(type_oid, &raw mut function, &raw mut is_varlena);
        take_cstring(Datum::from(pg_sys::OidOutputFunctionCall(function, datum)))
    }
}

unsafe extern "C" {
    static mut bytea_output: i32;
}
const BYTEA_OUTPUT_HEX: i32 = 1;

/// Overrides the session's output settings with those for text stored in the lake. They are restored when it is
/// dropped, including during unwinding.
pub struct StoredStyle {
    dates: i32,
    float_digits: i32,
    bytes: i32,
    array_nulls: bool,
    _intervals: StoredIntervalStyle,
}

impl StoredStyle {
    pub fn set() -> Self {
        let mut style = Self {
            dates: pg_sys::USE_ISO_DATES as i32,
            float_digits: 1,
            bytes: BYTEA_OUTPUT_HEX,
            array_nulls: true,
            _intervals: StoredIntervalStyle::set(),
        };
        style.swap();
        style
    }

    /// Exchanges these values with those of the session.
    fn swap(&mut self) {
        // SAFETY: these are plain variables of this single-threaded process.
        unsafe {
            std::ptr::swap(&raw mut pg_sys::DateStyle, &raw mut self.dates);
            std::ptr::swap(&raw mut pg_sys::extra_float_digits, &raw mut self.float_digits);
            std::ptr::swap(&raw mut bytea_output, &raw mut self.bytes);
            std::ptr::swap(&raw mut pg_sys::Array_nulls, &raw mut self.array_nulls);
        }
    }
}

impl Drop for StoredStyle {
    fn drop(&mut self) {
        self.swap();
    }
}

/// Returns the stored text form of a value whose type has no Iceberg equivalent.
///
/// # Safety
/// `datum` is a valid value of type `type_oid`.
pub unsafe fn output_stored(datum: Datum, type_oid: pg_sys::Oid) -> String {
    let _style = StoredStyle::set();
    // SAFETY: `datum` is a valid value of type `type_oid`.
    unsafe { output(datum, type_oid) }
}

/// Parses the text forms that [`output_stored`] writes. Raises an error for invalid input.
pub fn input_stored<'a>(texts: impl Iterator<Item = Option<&'a str>>, type_oid: pg_sys::Oid) -> Vec<Datum> {
    let _style = StoredStyle::set();
    let (mut function, mut parameter) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
    // SAFETY: the catalog names the input function of the type, which takes a C string.
    unsafe {
        pg_sys::getTypeInputInfo(type_oid, &raw mut function, &raw mut parameter);
        texts
            .map(|text| match text.map(cstring) {
                Some(text) => pg_sys::OidInputFunctionCall(function, text.as_ptr().cast_mut(), parameter, -1),
                None => Datum::null(),
            })
            .collect()
    }
}

/// Parses a text, or returns `None` if it is not a value of a built-in type.
pub fn try_input(text: &str, type_oid: pg_sys::Oid) -> Option<Datum> {
    let (mut function, mut parameter, mut value) = (pg_sys::InvalidOid, pg_sys::InvalidOid, Datum::null());
    let (mut info, text) = (pg_sys::FmgrInfo::default(), cstring(text));
    let mut errors = pg_sys::ErrorSaveContext { type_: pg_sys::NodeTag::T_ErrorSaveContext, ..Default::default() };
    // SAFETY: the catalog names the input function of the type, and all pointers refer to local variables.
    let is_valid = unsafe {
        pg_sys::getTypeInputInfo(type_oid, &raw mut function, &raw mut parameter);
        pg_sys::fmgr_info(function, &raw mut info);
        let (text, errors) = (text.as_ptr().cast_mut(), (&raw mut errors).cast());
        pg_sys::InputFunctionCallSafe(&raw mut info, text, parameter, -1, errors, &raw mut value)
    };
    is_valid.then_some(value)
}

/// Calls a built-in function that never returns NULL for these arguments.
///
/// # Safety
/// The arguments have the types the function takes.
pub unsafe fn call(function: unsafe fn(pg_sys::FunctionCallInfo) -> Datum, arguments: &[Option<Datum>]) -> Datum {
    // SAFETY: the arguments have the types that the function declares.
    unsafe { pgrx::direct_function_call_as_datum(function, arguments) }.unwrap_or(Datum::null())
}

/// # Safety
/// `datum` is a palloc'd C string.
unsafe fn take_cstring(datum: Datum) -> String {
    // SAFETY: `datum` is a palloc'd C string, which is copied before it is freed.
    unsafe {
        let pointer = datum.cast_mut_ptr::<std::ffi::c_char>();
        let text = CStr::from_ptr(pointer).to_string_lossy().into_owned();
        pg_sys::pfree(pointer.cast());
        text
    }
}

fn cstring(text: &str) -> CString {
    CString::new(text).expect("values with U+0000 are refused before they get here")
}

/// Returns the elements of an array of any type.
///
/// # Safety
/// `datum` points at an array.
pub unsafe fn array_elements(datum: Datum) -> Vec<Option<Datum>> {
    // SAFETY: deconstruct_array gets the element type's own properties and fills two palloc'd arrays of `count`.
    unsafe {
        let array = pg_sys::pg_detoast_datum(datum.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        let (mut length, mut by_value, mut align) = (0i16, false, 0 as std::ffi::c_char);
        pg_sys::get_typlenbyvalalign((*array).elemtype, &raw mut length, &raw mut by_value, &raw mut align);
        let (mut values, mut nulls, mut count) = (std::ptr::null_mut(), std::ptr::null_mut(), 0);
        pg_sys::deconstruct_array(
            array,
            (*array).elemtype,
            i32::from(length),
            by_value,
            align,
            &raw mut values,
            &raw mut nulls,
            &raw mut count,
        );
        (0..count as usize).map(|i| (!*nulls.add(i)).then(|| *values.add(i))).collect()
    }
}

/// Returns the elements of an array and its lower bound, unless it has several dimensions.
///
/// # Safety
/// `datum` points at an array.
pub unsafe fn list_elements(datum: Datum) -> Option<(Vec<Option<Datum>>, i32)> {
    // SAFETY: the length and the lower bound of a single dimension follow the header of a detoasted array.
    unsafe {
        let array = pg_sys::pg_detoast_datum(datum.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        match (*array).ndim {
            0 => Some((Vec::new(), 1)),
            1 => Some((array_elements(array.into()), *array.add(1).cast::<i32>().add(1))),
            _ => None,
        }
    }
}

/// Builds an array with the dimensions and the bounds of another.
///
/// # Safety
/// `model` points at an array with as many elements as `elements`, which have the type `element`.
pub unsafe fn array_like(model: Datum, elements: Vec<Option<Datum>>, element: pg_sys::Oid) -> Datum {
    let (mut values, mut nulls): (Vec<_>, Vec<_>) =
        elements.into_iter().map(|it| (it.unwrap_or(Datum::null()), it.is_none())).unzip();
    let (mut length, mut by_value, mut align) = (0i16, false, 0 as std::ffi::c_char);
    // SAFETY: an array's dimensions and lower bounds follow its header.
    unsafe {
        pg_sys::get_typlenbyvalalign(element, &raw mut length, &raw mut by_value, &raw mut align);
        let header = pg_sys::pg_detoast_datum(model.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        let (count, lengths) = ((*header).ndim, header.add(1).cast::<i32>());
        let (values, nulls, bounds) = (values.as_mut_ptr(), nulls.as_mut_ptr(), lengths.add(count as usize));
        pg_sys::construct_md_array(values, nulls, count, lengths, bounds, element, length.into(), by_value, align)
            .into()
    }
}

/// Returns the field of a record with a one-based number, or `None` if it is NULL.
///
/// # Safety
/// `row` points at a value of a row type.
pub unsafe fn column_of_row(row: Datum, number: i16) -> Option<Datum> {
    let mut is_null = false;
    // SAFETY: `row` is a composite datum, which is detoasted before its header is read.
    let value = unsafe {
        let header = pg_sys::pg_detoast_datum(row.cast_mut_ptr()).cast::<pg_sys::HeapTupleHeaderData>();
        pg_sys::GetAttributeByNum(header, number, &raw mut is_null)
    };
    (!is_null).then_some(value)
}

/// Returns a hash that is the same in every process and release.
pub fn hash(bytes: &[u8]) -> u64 {
    unsafe extern "C" {
        /// `common/hashfn.h`; not part of the generated bindings.
        fn hash_bytes_extended(bytes: *const u8, length: i32, seed: u64) -> u64;
    }
    // SAFETY: the function reads exactly the bytes of the slice, and cannot fail.
    unsafe { hash_bytes_extended(bytes.as_ptr(), bytes.len() as i32, 0) }
}

/// Copies a value into the current memory context.
///
/// # Safety
/// The value has the type of the attribute.
pub unsafe fn copy(value: Datum, attribute: &pg_sys::FormData_pg_attribute) -> Datum {
    unsafe extern "C-unwind" {
        /// `utils/datum.h`; not part of the generated bindings.
        fn datumCopy(value: Datum, is_by_value: bool, length: i32) -> Datum;
    }
    // SAFETY: the attribute describes the value, and the boundary turns an ERROR into an unwinding panic.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| datumCopy(value, attribute.attbyval, attribute.attlen.into())) }
}

/// Returns bytes that are equal only for lists of values with the same binary representation.
///
/// # Safety
/// Each value has the type that accompanies it, which is not `cstring`.
pub unsafe fn image(values: impl Iterator<Item = (pg_sys::Oid, Option<Datum>)>) -> Vec<u8> {
    let mut image = Vec::with_capacity(48);
    for (ty, value) in values {
        image.push(u8::from(value.is_some()));
        let mut add = |bytes: &[u8]| {
            image.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            image.extend_from_slice(bytes);
        };
        let (mut length, mut is_by_value) = (0, false);
        // SAFETY: the type says how its values are represented.
        unsafe {
            pg_sys::get_typlenbyval(ty, &raw mut length, &raw mut is_by_value);
            match (value, usize::try_from(length)) {
                (None, _) => {}
                (Some(value), Ok(length)) if is_by_value => add(&value.value().to_le_bytes()[..length]),
                (Some(value), Ok(length)) => add(std::slice::from_raw_parts(value.cast_mut_ptr(), length)),
                (Some(value), Err(_)) => with_varlena(value, add),
            }
        }
    }
    image
}

/// Formats an integer, a date or a timestamp, or raises an error if it is out of range.
pub fn output_number(value: Datum, ty: pg_sys::Oid) -> String {
    use pg_sys::{DATEOID, INT2OID, INT4OID, INT8OID, TIMESTAMPOID, TIMESTAMPTZOID};
    assert!(
        matches!(ty, INT2OID | INT4OID | INT8OID | DATEOID | TIMESTAMPOID | TIMESTAMPTZOID),
        "the type is a number"
    );
    // SAFETY: these types are passed by value.
    unsafe { output(value, ty) }
}
