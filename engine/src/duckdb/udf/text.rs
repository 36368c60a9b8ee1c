//! Registers and calls the scalar functions that take strings and return a string or NULL.

use std::ffi::{CStr, CString};
use std::panic::{AssertUnwindSafe, catch_unwind};

use coldfront_core::case_mapping::{Case, Exceptions};
use libduckdb_sys as ffi;

use super::{exact, json, number_order, quotient};
use crate::duckdb::connection::Connection;
use crate::duckdb::error::{Error, Kind};

pub(super) type Callback = unsafe extern "C" fn(ffi::duckdb_function_info, ffi::duckdb_data_chunk, ffi::duckdb_vector);

/// Wraps a string function in a DuckDB callback.
macro_rules! callback {
    ($function:path) => {{
        unsafe extern "C" fn call(
            info: ffi::duckdb_function_info,
            input: ffi::duckdb_data_chunk,
            output: ffi::duckdb_vector,
        ) {
            // SAFETY: DuckDB passes handles that are valid during the callback and match the registered signature.
            unsafe { guarded(info, || rows(input, output, $function)) }
        }
        call
    }};
}

/// Registers the string functions in the connection's database.
pub(super) fn register(connection: &Connection) -> Result<(), Error> {
    add_texts(connection, c"coldfront_quotient", 2, callback!(quotient::divide))?;
    add_texts(connection, c"coldfront_sum", 2, callback!(exact::sum))?;
    add_texts(connection, c"coldfront_difference", 2, callback!(exact::difference))?;
    add_texts(connection, c"coldfront_product", 2, callback!(exact::product))?;
    add_texts(connection, c"coldfront_deviation", 4, callback!(exact::deviation))?;
    add_texts(connection, c"coldfront_order", 1, callback!(number_order::order))?;
    add_texts(connection, c"coldfront_upper", 3, callback!(upper))?;
    add_texts(connection, c"coldfront_lower", 3, callback!(lower))?;
    add_texts(connection, c"coldfront_json_field", 2, callback!(json::field))?;
    add_texts(connection, c"coldfront_json_field_text", 2, callback!(json::field_text))?;
    add_texts(connection, c"coldfront_json_element", 2, callback!(json::element))?;
    add_texts(connection, c"coldfront_json_element_text", 2, callback!(json::element_text))
}

fn add_texts(connection: &Connection, name: &CStr, parameters: usize, callback: Callback) -> Result<(), Error> {
    const TEXT: ffi::DUCKDB_TYPE = ffi::DUCKDB_TYPE_DUCKDB_TYPE_VARCHAR;
    add(connection, name, &vec![TEXT; parameters], TEXT, callback)
}

fn upper([text, unchanged, changed]: [&str; 3]) -> Result<String, String> {
    Ok(Case::Upper.convert(text, Exceptions { unchanged, changed }))
}

fn lower([text, unchanged, changed]: [&str; 3]) -> Result<String, String> {
    Ok(Case::Lower.convert(text, Exceptions { unchanged, changed }))
}

/// Registers a function with the given parameter and result types.
pub(super) fn add(
    connection: &Connection,
    name: &CStr,
    parameters: &[ffi::DUCKDB_TYPE],
    result: ffi::DUCKDB_TYPE,
    callback: Callback,
) -> Result<(), Error> {
    // SAFETY: the function object and the types are created, used and destroyed here; the callback has the signature of
    // the API.
    let state = unsafe {
        let mut function = ffi::duckdb_create_scalar_function();
        ffi::duckdb_scalar_function_set_name(function, name.as_ptr());
        for parameter in parameters {
            let mut ty = ffi::duckdb_create_logical_type(*parameter);
            ffi::duckdb_scalar_function_add_parameter(function, ty);
            ffi::duckdb_destroy_logical_type(&mut ty);
        }
        let mut ty = ffi::duckdb_create_logical_type(result);
        ffi::duckdb_scalar_function_set_return_type(function, ty);
        ffi::duckdb_destroy_logical_type(&mut ty);
        ffi::duckdb_scalar_function_set_function(function, Some(callback));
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
pub(super) unsafe fn guarded(info: ffi::duckdb_function_info, rows: impl FnOnce() -> Result<(), String>) {
    let outcome =
        catch_unwind(AssertUnwindSafe(rows)).unwrap_or_else(|_| Err("a ColdFront function failed unexpectedly".into()));
    if let Err(text) = outcome {
        let text = CString::new(text).unwrap_or_default();
        // SAFETY: `info` belongs to the running callback, and DuckDB copies the message.
        unsafe { ffi::duckdb_scalar_function_set_error(info, text.as_ptr()) };
    }
}

/// Borrows a string from a vector. Returns `None` if it is not valid UTF-8.
///
/// # Safety
/// `at` must point to a string that stays valid for `'a`.
pub(super) unsafe fn text<'a>(at: *mut ffi::duckdb_string_t) -> Option<&'a str> {
    // SAFETY: `at` points to a DuckDB string whose bytes stay valid for `'a`.
    let bytes = unsafe {
        std::slice::from_raw_parts(
            ffi::duckdb_string_t_data(at).cast::<u8>(),
            ffi::duckdb_string_t_length(*at) as usize,
        )
    };
    std::str::from_utf8(bytes).ok()
}

/// # Safety
/// The arguments are those that DuckDB passed to the callback of a function with `N` parameters.
unsafe fn rows<const N: usize, R: Into<Option<String>>>(
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
    function: fn([&str; N]) -> Result<R, String>,
) -> Result<(), String> {
    // SAFETY: every column is a flat VARCHAR vector with as many rows as the chunk. A string is read only if the
    // validity mask says that it is not NULL.
    unsafe {
        let columns: [_; N] = std::array::from_fn(|at| {
            let vector = ffi::duckdb_data_chunk_get_vector(input, at as ffi::idx_t);
            (
                ffi::duckdb_vector_get_data(vector).cast::<ffi::duckdb_string_t>(),
                ffi::duckdb_vector_get_validity(vector),
            )
        });
        let text = |(data, validity): (*mut ffi::duckdb_string_t, *mut u64), row: u64| {
            if !validity.is_null() && !ffi::duckdb_validity_row_is_valid(validity, row) {
                return None;
            }
            self::text(data.add(row as usize))
        };
        for row in 0..ffi::duckdb_data_chunk_get_size(input) {
            let arguments = columns.map(|column| text(column, row));
            let out = match arguments.contains(&None) {
                true => None,
                false => function(arguments.map(Option::unwrap_or_default))?.into(),
            };
            let Some(out) = out else {
                ffi::duckdb_vector_ensure_validity_writable(output);
                ffi::duckdb_validity_set_row_invalid(ffi::duckdb_vector_get_validity(output), row);
                continue;
            };
            ffi::duckdb_vector_assign_string_element_len(output, row, out.as_ptr().cast(), out.len() as u64);
        }
        Ok(())
    }
}
