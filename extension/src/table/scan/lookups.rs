//! Recognizes conditions that name one row by a unique key.

use pgrx::pg_sys;

use crate::{
    pg::{
        functions,
        handles::{OpenRel, Rel},
        tree::Tree,
    },
    scan::comparisons::{Equality, equality},
    table::plan::rebuilt_indexes,
};

/// A unique index, and for each of its key columns an equality operator and its right operand.
pub struct Lookup<'a> {
    pub index: pg_sys::Oid,
    pub keys: Vec<(pg_sys::Oid, Tree<'a>)>,
}

/// Finds a key that repeatable conditions on the range table entry `relid` fix.
pub fn find<'a>(table: Rel<'_>, relid: pg_sys::Index, conditions: &[Tree<'a>]) -> Option<Lookup<'a>> {
    let equalities: Vec<_> = conditions.iter().filter_map(|condition| equality(*condition, relid)).collect();
    if equalities.is_empty() {
        return None;
    }
    table.indexes().into_iter().find_map(|id| {
        let index = OpenRel::open(id, pg_sys::AccessShareLock);
        (is_key(index.get()) && !rebuilt_indexes::is_avoided(id)).then_some(())?;
        let keys = index.get().key_columns().map(|column| {
            let fits = |equality: &&Equality| {
                equality.attribute == column.attribute
                    && (column.collation == pg_sys::InvalidOid || column.collation == equality.collation)
                    && functions::strategy(equality.operator, column.family) == pg_sys::BTEqualStrategyNumber
            };
            equalities.iter().find(fits).map(|equality| (equality.operator, equality.value))
        });
        Some(Lookup { index: id, keys: keys.collect::<Option<_>>()? })
    })
}

fn is_key(index: Rel<'_>) -> bool {
    let form = index.index_form();
    // An index with `indcheckxmin` may lack rows that an old snapshot sees.
    form.is_unique
        && form.is_immediate
        && form.is_valid
        && form.is_ready
        && !form.checks_xmin
        && index.index_predicate().is_empty()
}
