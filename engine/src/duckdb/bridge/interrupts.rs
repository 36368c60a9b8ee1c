//! The Rust side of `../shim/interrupts.hpp`: which functions are replaced, and how much input each gets at a time.

use std::ffi::c_char;
use std::ptr;

use super::Text;
use crate::duckdb::like::{self, Stop};
use crate::duckdb::portions;
use crate::duckdb::stopping::is_interrupted;

/// DuckDB's search compares the whole of what it looks for at each position, so it gets only short constants.
const SEARCH_MAX_BYTES: usize = coldfront_core::regex::SEARCH_MAX_BYTES;
/// A function whose work is linear in its input takes a fraction of a second for this much.
const SLICE_BYTES: usize = 16 << 20;
/// The work or the result of some functions can be a thousand times their input.
const SMALL_SLICE_BYTES: usize = 64 << 10;
/// Like the casts from text, these functions are usually guarded by a condition on their argument.
const PARTIAL: &str = "acos asin divide divisor json_items json_keys json_length json_scalar json_values ln log10 power \
                       remainder sqrt whole_quotient year";

#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq)]
enum Matcher {
    DuckDb,
    Like,
    NotLike,
    Contains,
}

#[repr(C)]
struct Treatment {
    matcher: Matcher,
    slice_bytes: usize,
    repeated: usize,
    has_references: bool,
    is_partial: bool,
}

/// `constant_bytes` is the length of the second argument, or the largest value if that is not a constant string.
///
/// DuckDB compiles only a constant LIKE pattern without `_`. For any other it backtracks exponentially, also for those that
/// its optimizer has derived from a regular expression.
#[unsafe(no_mangle)]
extern "C" fn cf_treatment(function: Text<'_>, is_compiled: bool, constant_bytes: usize) -> Treatment {
    let (name, is_short) = (function.bytes(), constant_bytes <= SEARCH_MAX_BYTES);
    let matcher = match name {
        b"~~" | b"!~~" if is_compiled && is_short => Matcher::DuckDb,
        b"~~" | b"like_escape" => Matcher::Like,
        b"!~~" | b"not_like_escape" => Matcher::NotLike,
        b"contains" if !is_short => Matcher::Contains,
        _ => Matcher::DuckDb,
    };
    let (repeated, is_regex) = (portions::repeated_argument(&function.string()), name.starts_with(b"regexp_"));
    let multiplies = is_regex || name == b"repeat" || repeated.is_some();
    let slice_bytes = match name {
        // Their long argument is the time zone, which they read once for each call.
        b"coldfront_local" | b"coldfront_moment" | b"coldfront_date_trunc" => usize::MAX,
        _ if multiplies => SMALL_SLICE_BYTES,
        _ => SLICE_BYTES,
    };
    let is_listed = |rest: &[u8]| rest.starts_with(b"parse_") || PARTIAL.split(' ').any(|it| it.as_bytes() == rest);
    let is_partial = name.strip_prefix(b"coldfront_").is_some_and(is_listed);
    Treatment { matcher, slice_bytes, repeated: repeated.unwrap_or(0), has_references: is_regex, is_partial }
}

#[unsafe(no_mangle)]
extern "C" fn cf_match(
    matcher: Matcher,
    value: Text<'_>,
    pattern: Text<'_>,
    escape: Text<'_>,
    matches: &mut bool,
) -> *const c_char {
    let (value, pattern) = (value.bytes(), pattern.bytes());
    let outcome = match (matcher, escape.bytes()) {
        (Matcher::Contains, _) => Ok(memchr::memmem::find(value, pattern).is_some()),
        (_, [_, _, ..]) => return c"the escape string must be empty or one byte".as_ptr(),
        (_, escape) => like::matches(value, pattern, escape.first().copied(), is_interrupted),
    };
    match outcome {
        Ok(found) => *matches = found != (matcher == Matcher::NotLike),
        Err(Stop::TrailingEscape) => return c"LIKE pattern must not end with escape character".as_ptr(),
        Err(Stop::Interrupted) => return c"the statement was interrupted".as_ptr(),
    }
    ptr::null()
}
