//! Calls the operator classes of a GIN index, which alone know the keys of a value and of a query.
//!
//! The runs of such an index have an entry for each key of each row. A key begins with the number of its column. Like GIN
//! itself, the runs omit NULL values, and give a value without any key, such as an empty array, a placeholder.

use std::ptr::null_mut;

use coldfront_core::index::{
    inverted::Ternary,
    key::{self, Value},
    seek::{Range, push_value},
};
use pgrx::pg_sys::{self, Datum, FmgrInfo, Oid};

use super::{
    encoding::{Encoding, End},
    part::Part,
    ranges::with_prefix,
    search::{self, Operand},
};
use crate::{
    pg::{
        handles::Rel,
        tree::{Kind, Tree},
    },
    scan::comparisons,
};

/// Follows the number of the column in the placeholder. No encoded value begins with this byte.
const NO_KEYS: u8 = 3;
/// If a class has only a Boolean function, it is tried with all combinations of this many unknown keys, as in GIN.
const UNKNOWN_KEYS_MAX: usize = 4;

/// A condition `column operator value`, or `column operator ANY (value)`, that an operator class supports.
pub struct Condition<'a> {
    pub source: Tree<'a>,
    pub part: Part,
    pub strategy: u16,
    pub operand: Operand<'a>,
    pub is_array: bool,
}

impl<'a> Condition<'a> {
    /// The condition must be [repeatable](comparisons::is_repeatable), and refer to the table as `relid`.
    pub fn new(parts: &[Part], relid: pg_sys::Index, condition: Tree<'a>) -> Option<Self> {
        let (operator, collation, operands, is_array) = match condition.kind() {
            Kind::OpExpr(call) => (call.opno(), call.inputcollid(), call.args(), false),
            Kind::ScalarArrayOpExpr(call) if call.use_or() => (call.opno(), call.inputcollid(), call.args(), true),
            _ => return None,
        };
        let operands = operands.exactly()?;
        let is_array_of_row = is_array && comparisons::uses_row(operands[1], relid);
        parts.iter().filter(|_| !is_array_of_row).find_map(|part| {
            let (strategy, operand) = search::operation((part, relid), (operator, collation), operands)?;
            Some(Self { source: condition, part: *part, strategy: strategy as u16, operand, is_array })
        })
    }
}

/// The operator class of one column of an open index.
#[derive(Clone, Copy)]
pub struct Class<'a> {
    index: Rel<'a>,
    part: Part,
}

impl<'a> Class<'a> {
    /// # Safety
    /// The part belongs to the GIN index.
    pub unsafe fn new(index: Rel<'a>, part: &Part) -> Self {
        Self { index, part: *part }
    }

    fn function_oid(&self, number: u32) -> Oid {
        self.index.support_function(self.part.number, number)
    }

    /// The result carries the options of the class. A missing function raises an error.
    fn function(&self, number: u32) -> *mut FmgrInfo {
        // SAFETY: the index is open, and has the column.
        unsafe { pg_sys::index_getprocinfo(self.index.as_ptr(), self.part.number, number as u16) }
    }

    /// Appends all keys of a value, or returns false if one has no encoding.
    ///
    /// # Safety
    /// The value has the type of the column. The class allocates in the current memory context.
    pub unsafe fn push_keys(&self, value: Datum, all: &mut Vec<u8>) -> bool {
        let (mut count, mut nulls, mut key) = (0i32, null_mut::<bool>(), Vec::with_capacity(32));
        let (extract, collation) = (self.function(pg_sys::GIN_EXTRACTVALUE_PROC), self.part.support_collation());
        // SAFETY: the call follows GIN's interface, and returns `count` keys. The flags are optional.
        unsafe {
            let keys =
                pg_sys::FunctionCall3Coll(extract, collation, value, (&raw mut count).into(), (&raw mut nulls).into());
            let keys = slice_of(keys.cast_mut_ptr::<Datum>(), count);
            if keys.is_empty() {
                push_value(all, Some(&self.placeholder()));
            }
            keys.iter().enumerate().all(|(at, datum)| {
                let is_encoded = self.encode((!is_set(nulls, at)).then_some(*datum), &mut key);
                push_value(all, Some(&key));
                is_encoded
            })
        }
    }

    fn placeholder(&self) -> Vec<u8> {
        vec![self.part.number as u8, NO_KEYS]
    }

    /// Replaces `out` with the bytes of a key.
    unsafe fn encode(&self, datum: Option<Datum>, out: &mut Vec<u8>) -> bool {
        let Part { number, encoding, input, order, .. } = self.part;
        out.clear();
        out.push(number as u8);
        match datum {
            // SAFETY: the type of the keys is binary coercible to the input type of the encoding.
            Some(datum) => unsafe { encoding.push(out, (datum, input), order, End::Lower) == Some(true) },
            None => {
                key::push(out, Value::Null, order);
                true
            }
        }
    }

    /// Returns the entries of a key of a query. A partial match can mean anything, so only that of text search is known.
    unsafe fn range(&self, datum: Option<Datum>, is_partial: bool) -> Option<Range> {
        let mut key = Vec::new();
        // SAFETY: the datum is a key of this class.
        unsafe { self.encode(datum, &mut key) }.then_some(())?;
        if is_partial {
            let is_prefix = self.function_oid(pg_sys::GIN_COMPARE_PARTIAL_PROC).to_u32() == pg_sys::F_GIN_CMP_PREFIX;
            (is_prefix && self.part.encoding == Encoding::Text && datum.is_some()).then_some(())?;
            key.truncate(key.len() - key::TERMINATOR_BYTES);
        }
        Some(with_prefix(key))
    }

    /// # Safety
    /// The value is the right operand of the class's operator with this strategy. The result refers to it, and to the
    /// current memory context.
    pub unsafe fn query(self, strategy: u16, value: Datum) -> Query<'a> {
        let (mut count, mut mode) = (0i32, pg_sys::GIN_SEARCH_MODE_DEFAULT);
        let (mut partial, mut nulls, mut extra) = (null_mut::<bool>(), null_mut::<bool>(), Datum::null());
        // SAFETY: the call follows GIN's interface, and returns `count` keys. Both arrays of flags are optional.
        unsafe {
            let keys = pg_sys::FunctionCall7Coll(
                self.function(pg_sys::GIN_EXTRACTQUERY_PROC),
                self.part.support_collation(),
                value,
                (&raw mut count).into(),
                strategy.into(),
                (&raw mut partial).into(),
                (&raw mut extra).into(),
                (&raw mut nulls).into(),
                (&raw mut mode).into(),
            );
            let datums = slice_of(keys.cast_mut_ptr::<Datum>(), count);
            let nulls: Vec<_> = (0..datums.len()).map(|at| is_set(nulls, at)).collect();
            let range = |at: usize| self.range((!nulls[at]).then_some(datums[at]), is_set(partial, at));
            let mut ranges: Vec<_> = (0..datums.len()).map(range).collect();
            if mode == pg_sys::GIN_SEARCH_MODE_INCLUDE_EMPTY {
                ranges.push(Some(with_prefix(self.placeholder())));
            }
            let needs_a_key = mode <= pg_sys::GIN_SEARCH_MODE_INCLUDE_EMPTY;
            Query { class: self, strategy, value, keys, extra, nulls, needs_a_key, ranges }
        }
    }
}

/// The operand of a condition, as its operator class has taken it apart.
pub struct Query<'a> {
    class: Class<'a>,
    strategy: u16,
    value: Datum,
    keys: Datum,
    extra: Datum,
    nulls: Vec<bool>,
    /// A row that has none of the keys does not match. The class relies on this, and may not test it itself.
    needs_a_key: bool,
    /// The entries of each key, if they can be found. The placeholder may follow the keys that the class knows of.
    pub ranges: Vec<Option<Range>>,
}

impl Query<'_> {
    /// Whether a row matches, given what is known about each of [`Self::ranges`].
    pub fn matches(&self, known: &[Ternary]) -> Ternary {
        if self.needs_a_key && known.iter().all(|key| *key == Ternary::False) {
            return Ternary::False;
        }
        let mut known = known.to_vec();
        match self.class.function_oid(pg_sys::GIN_TRICONSISTENT_PROC) {
            Oid::INVALID if self.may_match_any_combination(&mut known) => Ternary::Maybe,
            Oid::INVALID => Ternary::False,
            _ => self.call_ternary(&mut known),
        }
    }

    fn may_match_any_combination(&self, known: &mut [Ternary]) -> bool {
        let unknown: Vec<_> = (0..self.nulls.len()).filter(|at| known[*at] == Ternary::Maybe).collect();
        unknown.len() > UNKNOWN_KEYS_MAX
            || (0..1u32 << unknown.len()).any(|combination| {
                for (bit, at) in unknown.iter().enumerate() {
                    known[*at] = if combination >> bit & 1 == 1 { Ternary::True } else { Ternary::False };
                }
                self.call_boolean(known)
            })
    }

    fn call_ternary(&self, known: &mut [Ternary]) -> Ternary {
        // SAFETY: the call follows GIN's interface, with the results of the extraction and a byte for each key.
        let result = unsafe {
            pg_sys::FunctionCall7Coll(
                self.class.function(pg_sys::GIN_TRICONSISTENT_PROC),
                self.class.part.support_collation(),
                known.as_mut_ptr().into(),
                self.strategy.into(),
                self.value,
                self.nulls.len().into(),
                self.extra,
                self.keys,
                self.nulls.as_ptr().into(),
            )
        };
        [Ternary::False, Ternary::True]
            .into_iter()
            .find(|it| *it as u8 == result.value() as u8)
            .unwrap_or(Ternary::Maybe)
    }

    fn call_boolean(&self, known: &mut [Ternary]) -> bool {
        let mut needs_recheck = true;
        // SAFETY: as in `call_ternary`. The keys that the class knows of are true or false, with the bytes of a `bool`.
        let result = unsafe {
            pg_sys::FunctionCall8Coll(
                self.class.function(pg_sys::GIN_CONSISTENT_PROC),
                self.class.part.support_collation(),
                known.as_mut_ptr().into(),
                self.strategy.into(),
                self.value,
                self.nulls.len().into(),
                self.extra,
                (&raw mut needs_recheck).into(),
                self.keys,
                self.nulls.as_ptr().into(),
            )
        };
        result.value() != 0
    }
}

/// A class may return a null pointer instead of an empty array.
unsafe fn slice_of<'a, T>(first: *const T, count: i32) -> &'a [T] {
    // SAFETY: a pointer that is not null leads to `count` elements.
    if first.is_null() || count <= 0 { &[] } else { unsafe { std::slice::from_raw_parts(first, count as usize) } }
}

/// A null pointer stands for an array in which no flag is set.
unsafe fn is_set(flags: *const bool, at: usize) -> bool {
    // SAFETY: a pointer that is not null leads to a byte for each key.
    !flags.is_null() && unsafe { *flags.cast::<u8>().add(at) } != 0
}
