//! Computes the ranges of keys in which the rows of a [`Search`] lie.

use coldfront_core::index::{
    key::{self, Value},
    seek::Range,
};
use pgrx::pg_sys::Datum;

use super::{
    encoding::End,
    part::Part,
    search::{self, Operand, Search, Test},
};
use crate::pg::io;

/// Lists for several columns multiply, and a scan is faster than more ranges than this.
const RANGES_MAX: usize = 100_000;

/// Evaluates an operand.
pub type Values<'a> = &'a dyn Fn(&Operand) -> Option<Datum>;

/// Returns disjoint ranges in ascending order, or `None` if the index does not help with these values.
///
/// # Safety
/// The search was matched to these columns, and each value has the type of its expression.
pub unsafe fn of(search: &Search, parts: &[Part], values: Values) -> Option<Vec<Range>> {
    let mut prefixes = vec![Vec::new()];
    for (test, part) in search.listed.iter().zip(parts) {
        // SAFETY: the arguments are passed on unchanged.
        let keys = unsafe { listed(test, part, values) }.filter(|keys| keys.len() * prefixes.len() <= RANGES_MAX)?;
        prefixes = prefixes.iter().flat_map(|prefix| keys.iter().map(|key| [&prefix[..], key].concat())).collect();
    }
    let mut within = with_prefix(if search.bounds.is_empty() { Vec::new() } else { vec![key::NOT_NULL] });
    for test in &search.bounds {
        // SAFETY: the arguments are passed on unchanged.
        let other = unsafe { bounded(test, &parts[search.listed.len()..], values) }?;
        (within.low, within.high) = (within.low.max(other.low), within.high.min(other.high));
    }
    let range = |prefix: &Vec<u8>| Range {
        low: [&prefix[..], &within.low].concat(),
        high: [&prefix[..], &within.high].concat(),
        ..Range::default()
    };
    Some(prefixes.iter().filter(|_| within.low < within.high).map(range).collect())
}

/// Whether the columns can hold each operand, so that no range has been widened for it.
///
/// # Safety
/// As for [`of`].
pub unsafe fn are_exact(search: &Search, parts: &[Part], values: Values) -> bool {
    let bounds = search.bounds.iter().map(|test| (test, &parts[search.listed.len()]));
    let mut key = Vec::new();
    // SAFETY: each datum, or each element of an array, has the type of its operand.
    search.listed.iter().zip(parts).chain(bounds).all(|(test, part)| unsafe {
        test.operands().iter().all(|operand| {
            let datums = match (test, values(operand)) {
                (Test::IsAmong(_), Some(array)) => io::array_elements(array),
                (_, value) => vec![value],
            };
            datums.into_iter().flatten().all(|datum| {
                key.clear();
                part.encoding.push(&mut key, (datum, operand.ty), part.order, End::Lower) == Some(true)
            })
        })
    })
}

/// Returns the range that [`of`] gives for these values of the listed columns, if the search has no bounds.
pub fn of_listed(key: Vec<u8>) -> Range {
    Range { high: [&key[..], &key::after(Vec::new())].concat(), low: key, ..Range::default() }
}

pub fn with_prefix(prefix: Vec<u8>) -> Range {
    Range { high: key::after(prefix.clone()), low: prefix, ..Range::default() }
}

fn encoded(value: Value, part: &Part) -> Vec<u8> {
    let mut key = Vec::new();
    key::push(&mut key, value, part.order);
    key
}

/// Returns the distinct keys of a column, in ascending order.
unsafe fn listed(test: &Test, part: &Part, values: Values) -> Option<Vec<Vec<u8>>> {
    // SAFETY: each datum, or each element of an array, has the type of its operand.
    unsafe {
        let (datums, ty) = match test {
            Test::Equals(one) => (vec![values(one)], one.ty),
            Test::IsAmong(list) => (values(list).map(|array| io::array_elements(array)).unwrap_or_default(), list.ty),
            _ => return Some(vec![encoded(Value::Null, part)]),
        };
        let encode = |datum| {
            let mut key = Vec::with_capacity(24);
            part.encoding.push(&mut key, (datum, ty), part.order, End::Lower).map(|_| key)
        };
        let mut keys: Vec<_> = datums.into_iter().flatten().map(encode).collect::<Option<_>>()?;
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }
}

/// Returns the range of the rest of a key. It is empty if the test compares with NULL.
unsafe fn bounded(test: &Test, parts: &[Part], values: Values) -> Option<Range> {
    let all = with_prefix(Vec::new());
    match test {
        Test::Bound { end, is_inclusive, operands } => {
            let (mut key, mut is_exact) = (Vec::new(), true);
            for (operand, part) in operands.iter().zip(parts) {
                is_exact = match values(operand) {
                    // SAFETY: the datum has the type of its operand.
                    Some(datum) => unsafe { part.encoding.push(&mut key, (datum, operand.ty), part.order, *end) }?,
                    None if key.is_empty() => return Some(Range::default()),
                    None => false,
                };
                if !is_exact {
                    break;
                }
            }
            let is_high = (*end == End::Upper) != parts[0].order.is_descending;
            let key = if is_high == (*is_inclusive || !is_exact) { key::after(key) } else { key };
            Some(if is_high { Range { high: key, ..all } } else { Range { low: key, ..all } })
        }
        Test::Prefix { text, is_pattern } => {
            let Some(text) = values(text) else { return Some(Range::default()) };
            // SAFETY: the operand is text.
            let prefix =
                unsafe { io::with_varlena(text, if *is_pattern { search::prefix_of } else { <[u8]>::to_vec }) };
            let mut key = encoded(Value::Bytes(&prefix), &parts[0]);
            // Text has no zero bytes, so this removes just the terminator.
            key.truncate(1 + prefix.len());
            (!prefix.is_empty()).then(|| with_prefix(key))
        }
        _ => Some(all),
    }
}
