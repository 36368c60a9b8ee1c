//! Paths, existence, containment and equality of `jsonb` values.

use std::{borrow::Cow, cell::RefCell, cmp::Ordering};

use super::{
    array, checked,
    json::{self, DEPTH_MAX},
    json_path::parsed,
    json_scan::{self, valid},
    number_text,
    scalar::function,
    unsupported,
};
use crate::duckdb::{Connection, Error, stopping::check_interrupt};

/// The elements of the array on the right of `#>`.
type Steps = Vec<Option<String>>;

thread_local! {
    /// The most recently used array, as text and in parsed form.
    static STEPS: RefCell<Option<(String, Steps)>> = const { RefCell::new(None) };
}

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_json_path", |json: &str, steps: &str| -> &str {
        array::elements(steps)?;
        let parse = |steps: &str| Some(array::elements(steps).ok()?.map(|key| key.map(Cow::into_owned)).collect());
        STEPS.with_borrow_mut(|last| path(json, parsed(last, steps, parse)?))
    });
    function!(c, c"coldfront_json_step", |json: &str, key: &str| -> &str { step(json, key) });
    function!(c, c"coldfront_json_order", |json: &str, other: &str| -> i32 {
        order(valid(json)?, valid(other)?).map(|order| order as i32)
    });
    function!(c, c"coldfront_json_keys", |json: &str| -> Vec<Option<Cow<str>>> {
        json::members(json).map(|all| all.into_iter().map(|(key, _)| Some(key)).collect::<Vec<_>>())
    });
    function!(c, c"coldfront_json_values", |json: &str| -> Vec<Option<&str>> {
        json::members(json).map(|all| all.into_iter().map(|(_, value)| Some(value)).collect::<Vec<_>>())
    });
    function!(c, c"coldfront_json_exists", |json: &str, key: &str| -> bool { exists(json, key) });
    function!(c, c"coldfront_json_exists_any", |json: &str, keys: &str| -> bool {
        exist(json, keys).map(|found| found.contains(&true))
    });
    function!(c, c"coldfront_json_exists_all", |json: &str, keys: &str| -> bool {
        exist(json, keys).map(|found| !found.contains(&false))
    });
    function!(c, c"coldfront_json_contains", |json: &str, other: &str| -> bool {
        // The comparison of two objects scans both of them completely.
        let are_scanned = json.starts_with('{') && other.starts_with("{\"");
        if are_scanned { contains(json, other, 0) } else { contains(valid(json)?, valid(other)?, 0) }
    });
    function!(c, c"coldfront_json_equals", |json: &str, other: &str| -> bool {
        equals(valid(json)?, valid(other)?, 0)
    });
    function!(c, c"coldfront_json_type", |json: &str| -> &str { valid(json).map(kind) });
    function!(c, c"coldfront_json_length", |json: &str| -> i32 {
        json_scan::elements(json)?.try_fold(0, |count, item| item.map(|_| count + 1))
    });
    function!(c, c"coldfront_json_items", |json: &str| -> Vec<Option<&str>> {
        items(json).map(|all| all.into_iter().map(Some).collect::<Vec<_>>())
    });
    // It returns the text of a scalar for a cast, which fails unless the value has the named type.
    function!(c, c"coldfront_json_scalar", |json: &str, wanted: &str| -> &str {
        checked(kind(json) == wanted, valid(json)?, "this cast of a jsonb value")
    });
    Ok(())
}

#[inline]
pub(super) fn kind(json: &str) -> &'static str {
    match json.trim_ascii_start().as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

fn items(json: &str) -> Result<Vec<&str>, String> {
    json_scan::elements(json)?.collect()
}

/// `json #> steps`
fn path<'a>(mut json: &'a str, steps: &Steps) -> Result<Option<&'a str>, String> {
    if steps.first().is_none_or(Option::is_none) {
        json = valid(json)?;
    }
    for key in steps {
        let Some(found) = key.as_ref().map_or(Ok(None), |key| step(json, key))? else { return Ok(None) };
        json = found;
    }
    Ok(Some(json))
}

fn step<'a>(json: &'a str, key: &str) -> Result<Option<&'a str>, String> {
    check_interrupt()?;
    match kind(json) {
        "object" => json::member(json, key),
        "array" if key.starts_with(char::is_whitespace) => unsupported("this array index"),
        "array" => key.parse().map_or_else(|_| valid(json).map(|_| None), |position| json::item(json, position)),
        _ => valid(json).map(|_| None),
    }
}

/// Compares as the B-tree operators do, unless the order depends on a collation.
fn order(json: &str, other: &str) -> Result<Ordering, String> {
    // An empty array is less than every scalar.
    let rank = |json: &str| match kind(json) {
        "array" if json[1..].trim_start().starts_with(']') => None,
        kind => ["null", "string", "number", "boolean", "array", "object"].iter().position(|it| *it == kind),
    };
    match (rank(json).cmp(&rank(other)), kind(json)) {
        (Ordering::Equal, "number") => compare_numbers(json, other),
        (Ordering::Equal, "boolean") => Ok(json.cmp(other)),
        (Ordering::Equal, _) => checked(equals(json, other, 0)?, Ordering::Equal, "the order of these JSON values"),
        (order, _) => Ok(order),
    }
}

/// `json ? key`
fn exists(json: &str, key: &str) -> Result<bool, String> {
    check_interrupt()?;
    let is_key = |json: &str| kind(json) == "string" && json_scan::string(json).is_ok_and(|text| text == key);
    Ok(match kind(json) {
        "object" => json::member(json, key)?.is_some(),
        "array" => items(json)?.into_iter().any(is_key),
        _ => is_key(valid(json)?),
    })
}

fn exist(json: &str, keys: &str) -> Result<Vec<bool>, String> {
    let found: Vec<bool> = array::elements(keys)?.flatten().map(|key| exists(json, &key)).collect::<Result<_, _>>()?;
    if found.is_empty() { valid(json).map(|_| found) } else { Ok(found) }
}

/// Whether `test` holds for all of `values`.
fn all<T>(values: impl IntoIterator<Item = T>, test: impl Fn(T) -> Result<bool, String>) -> Result<bool, String> {
    values.into_iter().map(test).find(|outcome| *outcome != Ok(true)).unwrap_or(Ok(true))
}

/// `json @> other`
fn contains(json: &str, other: &str, level: u32) -> Result<bool, String> {
    checked(level <= DEPTH_MAX, (), "so deeply nested a JSON value")?;
    check_interrupt()?;
    let has_item = |wanted: &str| all(items(json)?, |item| contains(item, wanted, level + 1).map(|is| !is));
    match (kind(json), kind(other)) {
        ("object", "object") => {
            let mut has_all = true;
            json_scan::each_member(other, |key, wanted| {
                check_interrupt()?;
                let is_found =
                    || json::member(json, &key)?.map_or(Ok(false), |found| contains(found, wanted, level + 1));
                // Only the last value of a duplicated key counts.
                has_all = has_all && (is_found()? || json::member(other, &key)? != Some(wanted));
                Ok(())
            })?;
            Ok(has_all)
        }
        ("array", "array") => all(items(other)?, |wanted| has_item(wanted).map(|lacks| !lacks)),
        // An array contains its scalars only at the top level.
        ("array", wanted) if level == 0 && wanted != "object" => has_item(other).map(|lacks| !lacks),
        ("object" | "array", _) => Ok(false),
        _ => equals(json, other, level),
    }
}

pub(super) fn compare_numbers(one: &str, other: &str) -> Result<Ordering, String> {
    // Rounding preserves the order of numbers, but can make different ones equal.
    let rounded = one.parse::<f64>().ok().zip(other.parse::<f64>().ok()).and_then(|(a, b)| a.partial_cmp(&b));
    let printed = |json| {
        let mut text = String::new();
        json::write_number(json, &mut text).map(|()| text)
    };
    match rounded {
        Some(order) if order.is_ne() || one == other => Ok(order),
        _ => number_text::compare(&printed(one)?, &printed(other)?),
    }
}

fn equals(json: &str, other: &str, level: u32) -> Result<bool, String> {
    checked(level <= DEPTH_MAX, (), "so deeply nested a JSON value")?;
    check_interrupt()?;
    let members = |json| json::members(json).map(|all| all.into_iter().unzip::<Cow<str>, &str, Vec<_>, Vec<_>>());
    let pairwise = |one: Vec<&str>, other: Vec<&str>| {
        Ok(one.len() == other.len() && all(one.into_iter().zip(other), |(one, other)| equals(one, other, level + 1))?)
    };
    match kind(json) {
        _ if json == other => Ok(true),
        own if own != kind(other) => Ok(false),
        "number" => Ok(compare_numbers(json, other)?.is_eq()),
        "string" => Ok(json_scan::string(json)? == json_scan::string(other)?),
        "object" => {
            let ((keys, values), (other_keys, other_values)) = (members(json)?, members(other)?);
            if keys == other_keys { pairwise(values, other_values) } else { Ok(false) }
        }
        "array" => pairwise(items(json)?, items(other)?),
        _ => Ok(false),
    }
}
