//! Recognizes conditions that name one row by a unique key.

use pgrx::pg_sys;

use super::comparisons::{Equality, equality};
use crate::pg::node;

/// A unique index, and for each of its key columns an equality operator and its right operand.
pub struct Lookup {
    pub index: pg_sys::Oid,
    pub keys: Vec<(pg_sys::Oid, *mut pg_sys::Node)>,
}

/// Finds a key that repeatable conditions fix.
///
/// # Safety
/// The table is open, and the conditions refer to it as `relid`.
pub unsafe fn find(table: pg_sys::Relation, relid: pg_sys::Index, conditions: &[*mut pg_sys::Node]) -> Option<Lookup> {
    // SAFETY: each index is open while its columns are read.
    unsafe {
        let equalities: Vec<_> = conditions.iter().filter_map(|condition| equality(*condition, relid)).collect();
        if equalities.is_empty() {
            return None;
        }
        node::oids(pg_sys::RelationGetIndexList(table)).into_iter().find_map(|id| {
            let index = pg_sys::index_open(id, pg_sys::AccessShareLock as i32);
            let form = &*(*index).rd_index;
            // An index with `indcheckxmin` may lack rows that an old snapshot sees.
            let is_key = form.indisunique
                && form.indimmediate
                && form.indisvalid
                && !form.indcheckxmin
                && pg_sys::RelationGetIndexPredicate(index).is_null();
            let key = |(at, number): (usize, &i16)| {
                let (family, collation) = (*(*index).rd_opfamily.add(at), *(*index).rd_indcollation.add(at));
                let fits = |equality: &&Equality| {
                    equality.attribute == *number
                        && (collation == pg_sys::InvalidOid || collation == equality.collation)
                        && pg_sys::get_op_opfamily_strategy(equality.operator, family)
                            == pg_sys::BTEqualStrategyNumber as i32
                };
                equalities.iter().find(fits).map(|equality| (equality.operator, equality.value))
            };
            let keys = is_key
                .then(|| form.indkey.values.as_slice(form.indnkeyatts as usize).iter().enumerate().map(key).collect());
            pg_sys::index_close(index, pg_sys::NoLock as i32);
            keys.flatten().map(|keys| Lookup { index: id, keys })
        })
    }
}
