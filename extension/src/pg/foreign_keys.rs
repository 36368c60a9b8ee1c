//! Finds the tables whose foreign keys refer to a table. It takes no locks.

use pgrx::{
    PgList,
    pg_sys::{self, Oid},
};

use super::{catalog, handles::Rel, locks, partition, triggers};

/// Returns the tables with a foreign key to a table, and their partitions, as far as this session has locked them.
pub fn referring_tables(table: Rel<'_>) -> Vec<Oid> {
    let Some(all) = triggers::defined(table).filter(|all| all.numtriggers > 0) else { return Vec::new() };
    // SAFETY: the array has this many triggers, and lasts until the next catalog lookup. The function makes none.
    let mut roots: Vec<_> = unsafe {
        let is_action = |it: &&pg_sys::Trigger| pg_sys::RI_FKey_trigger_type(it.tgfoid) as u32 == pg_sys::RI_TRIGGER_PK;
        let all = std::slice::from_raw_parts(all.triggers, all.numtriggers as usize);
        all.iter().filter(is_action).map(|trigger| trigger.tgconstrrelid).collect()
    };
    roots.sort_unstable_by_key(|root| root.to_u32());
    roots.dedup();
    // Dropping a root would lock the open table, but any of its partitions can vanish unless it is locked itself.
    let (mut unvisited, mut locked) = (roots, Vec::new());
    while let Some(next) = unvisited.pop() {
        unvisited.extend(partition::children(next).into_iter().filter(|child| locks::holds_relation(*child)));
        locked.extend(locks::holds_relation(next).then_some(next));
    }
    locked
}

/// For each foreign key of `child` that refers to all these attributes of a locked table, returns the referring attributes.
pub fn referring_columns(child: Rel<'_>, table: Oid, attributes: &[i16]) -> Vec<Vec<i16>> {
    let describe = |key: *mut pg_sys::ForeignKeyCacheInfo| {
        // SAFETY: the entries of the list last until the next catalog lookup, and are copied before it.
        let key = unsafe { &*key };
        (key.confrelid, Vec::from_iter(key.confkey.into_iter().zip(key.conkey).take(key.nkeys as usize)))
    };
    // SAFETY: the table is open, and the list belongs to its entry in the relation cache.
    let list = unsafe { PgList::from_pg(pg_sys::RelationGetFKeyList(child.as_ptr())) };
    let keys = Vec::from_iter(list.iter_ptr().map(describe));
    // A foreign key names the table that it was declared for, whose partitions may number their columns differently.
    let lineage = Vec::from_iter(partition::with_ancestors(table));
    let names = Vec::from_iter(attributes.iter().map(|attribute| catalog::column_name(table, *attribute)));
    let mut found = Vec::new();
    for (target, pairs) in keys.into_iter().filter(|(target, _)| lineage.contains(target)) {
        let referring =
            |name: &String| Some(pairs.iter().find(|(to, _)| catalog::column_name(target, *to) == *name)?.1);
        let columns = names.iter().map(referring).collect::<Option<Vec<_>>>().filter(|it| !found.contains(it));
        found.extend(columns);
    }
    found
}
