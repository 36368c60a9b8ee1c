//! Functions that order strings under a linguistic collation, which their last argument [names](Collator::named).

use std::cell::RefCell;
use std::cmp::Ordering;
use std::ffi::c_void;
use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;

use libduckdb_sys as ffi;

use super::scalar::{self, Column, SqlType, Writer, function};
use super::unsupported;
use crate::duckdb::{Connection, Error, collator::Collator};

const RECENT_KEYS: usize = 1024;
const RECENT_TEXT_MAX_BYTES: usize = 64;

/// A sort key ends with its string, of which this has the length.
type RecentKey = (&'static Collator, usize, Rc<[u8]>);

thread_local! {
    /// Short strings often repeat, and a key costs about as much as ten comparisons.
    static RECENT: RefCell<Vec<Option<RecentKey>>> = RefCell::new(vec![None; RECENT_KEYS]);
}

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_compare", |left: &str, right: &str, name: &str| -> i32 {
        collator(name).map(|collator| collator.compare(left.as_bytes(), right.as_bytes()) as i32)
    });
    function!(c, c"coldfront_sort_key", |text: &str, name: &str| -> Rc<[u8]> { sort_key(text, collator(name)?) });
    let parameters = [String::logical, i64::logical, bool::logical, String::logical];
    scalar::add_adjusted(c, c"coldfront_is_outranked", &parameters, bool::logical, is_outranked, Some(begin), &[])
}

pub(super) fn collator(name: &str) -> Result<&'static Collator, String> {
    Collator::named(name.as_bytes()).map_or_else(|| unsupported("this collation"), Ok)
}

fn sort_key(text: &str, collator: &'static Collator) -> Result<Rc<[u8]>, String> {
    let compute = || collator.sort_key(text).map_or_else(|| unsupported("this sort key"), |key| Ok(Rc::from(key)));
    if text.len() > RECENT_TEXT_MAX_BYTES {
        return compute();
    }
    let mut hash = DefaultHasher::new();
    hash.write(text.as_bytes());
    RECENT.with_borrow_mut(|recent| match &mut recent[hash.finish() as usize % RECENT_KEYS] {
        Some((of, length, key))
            if std::ptr::eq(*of, collator) && *length == text.len() && key.ends_with(text.as_bytes()) =>
        {
            Ok(key.clone())
        }
        slot => Ok(slot.insert((collator, text.len(), compute()?)).2.clone()),
    })
}

/// The first strings among those that one thread has seen.
#[derive(Default)]
struct Leaders {
    strings: Vec<String>,
    /// The wanted number of strings are not after this one.
    bound: Option<String>,
}

impl Leaders {
    /// Adds a batch, and returns for each string whether `wanted` others are known to come strictly before it.
    fn add(&mut self, batch: &[Option<&str>], wanted: usize, order: impl Fn(&str, &str) -> Ordering) -> Vec<bool> {
        let mut is_outranked = vec![false; batch.len()];
        let rows = || batch.iter().enumerate().filter_map(|(at, text)| Some((at, (*text)?)));
        for (at, text) in rows() {
            match self.bound.as_ref().map_or(Ordering::Less, |bound| order(text, bound)) {
                Ordering::Less => self.strings.push(text.to_owned()),
                place => is_outranked[at] = place.is_gt(),
            }
        }
        if self.strings.len() / 2 >= wanted {
            let bound = self.strings.select_nth_unstable_by(wanted - 1, |a, b| order(a, b)).1.clone();
            self.strings.truncate(wanted);
            // Otherwise all strings would pass if they arrived in reverse order.
            rows().for_each(|(at, text)| is_outranked[at] = is_outranked[at] || order(text, &bound).is_gt());
            self.bound = Some(bound);
        }
        is_outranked
    }
}

unsafe extern "C" fn begin(info: ffi::duckdb_init_info) {
    unsafe extern "C" fn free(state: *mut c_void) {
        // SAFETY: DuckDB calls this once, with the box from below.
        drop(unsafe { Box::from_raw(state.cast::<Leaders>()) });
    }
    // SAFETY: `info` is valid during the callback, and DuckDB takes ownership of the box.
    unsafe {
        ffi::duckdb_scalar_function_init_set_state(info, Box::into_raw(Box::<Leaders>::default()).cast(), Some(free))
    }
}

/// `coldfront_is_outranked(text, n, is_descending, collation)` is true only if the row cannot be among the first n of
/// those for which it is evaluated. The last three arguments are constants.
unsafe extern "C" fn is_outranked(
    info: ffi::duckdb_function_info,
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
) {
    // SAFETY: DuckDB passes flat vectors of the registered types, and the state that `begin` made for this thread.
    unsafe {
        scalar::guarded(info, || {
            let vector = |at| ffi::duckdb_data_chunk_get_vector(input, at);
            let texts = Column::<&str>::new(vector(0));
            let batch: Vec<_> =
                (0..ffi::duckdb_data_chunk_get_size(input) as usize).map(|row| texts.get(row)).collect();
            if batch.is_empty() {
                return Ok(());
            }
            let (Some(leaders), Some(wanted @ 1..), Some(is_descending), Some(name)) = (
                ffi::duckdb_scalar_function_get_state(info).cast::<Leaders>().as_mut(),
                Column::<i64>::new(vector(1)).get(0),
                Column::<bool>::new(vector(2)).get(0),
                Column::<&str>::new(vector(3)).get(0),
            ) else {
                return unsupported("this limit");
            };
            let (collator, mut out) = (collator(name)?, Writer::new(output));
            let order = |a: &str, b: &str| directed(collator.compare(a.as_bytes(), b.as_bytes()), is_descending);
            for (row, verdict) in leaders.add(&batch, wanted as usize, order).into_iter().enumerate() {
                out.set(row, batch[row].map(|_| verdict));
            }
            Ok(())
        })
    }
}

pub(super) fn directed(order: Ordering, is_descending: bool) -> Ordering {
    if is_descending { order.reverse() } else { order }
}
