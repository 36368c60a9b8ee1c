//! The comparisons of `../shim/extremes.hpp`.

use super::Text;
use crate::duckdb::collator::Collator;

#[unsafe(no_mangle)]
extern "C" fn cf_collator_find(name: Text<'_>) -> Option<&'static Collator> {
    Collator::named(name.bytes())
}

#[unsafe(no_mangle)]
extern "C" fn cf_collator_compare(collator: &Collator, left: Text<'_>, right: Text<'_>) -> i32 {
    collator.compare(left.bytes(), right.bytes()) as i32
}
