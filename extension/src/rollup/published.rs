//! Recognizes the stored tables of rollups for logical replication, which leaves them out as it does a materialized view.
//!
//! Logical decoding can read only the system catalogs, so the tables are found through the rules of the views.

use std::rc::Rc;

use pgrx::pg_sys::{self, Oid};

use super::{definition::Shape, registry::RULE_ACTION};
use crate::pg::{catalog, inval, memory::in_temporary_context, partition, privilege, tree::List, tuples};

/// `pg_depend` and `pg_rewrite`, with their indexes by referenced object and by OID, for which pgrx has no bindings.
const DEPENDENCIES: (u32, u32) = (2608, 2674);
const RULES: (u32, u32) = (2618, 2692);
/// The column `ev_class` of `pg_rewrite`.
const RULE_RELATION: i16 = 3;

fn stored_tables() -> Vec<Oid> {
    let Some(function) = catalog::installed_function(c"_live_buckets", &[pg_sys::REGCLASSOID]) else {
        return Vec::new();
    };
    let oids = |(table, index): (u32, u32)| (table.into(), index.into());
    let find = || {
        let keys = [(4, pg_sys::ProcedureRelationId), (5, function)];
        let users = tuples::matching_all(oids(DEPENDENCIES), &keys, None, |row| (row.oid(1), row.oid(2)));
        let stored_table = |rule: &tuples::Row| {
            // SAFETY: the action of a rule is a list of queries.
            let query = unsafe {
                let action = pg_sys::stringToNode(pg_sys::text_to_cstring(rule.get(RULE_ACTION)?.cast_mut_ptr()));
                List::<pg_sys::Query>::new(action.cast()).at(0)
            };
            // Any role can create a view of this shape, and name another role's table in it.
            let view_owner = catalog::owner(rule.oid(RULE_RELATION));
            Shape::of(query)?
                .stored_table()
                .filter(|table| privilege::has_privileges_of(view_owner, catalog::owner(*table)))
        };
        let rules = users.into_iter().filter(|(class, _)| class.to_u32() == RULES.0);
        rules.flat_map(|(_, rule)| tuples::matching(oids(RULES), (1, rule), None, stored_table)).flatten().collect()
    };
    // SAFETY: the result has only OIDs.
    unsafe { in_temporary_context(find) }
}

/// Whether a table stores a rollup, or is a partition of one that does, and no publication names it.
pub fn is_withheld(table: Oid) -> bool {
    thread_local! {
        static KNOWN: inval::Cache<(), Rc<[Oid]>> = const { inval::Cache::new() };
    }
    let stored = KNOWN.with(|known| known.get((), || Some(stored_tables().into()))).unwrap_or_default();
    let tree = || partition::with_ancestors(table);
    // SAFETY: the lookup accepts any OID.
    let is_named = |table| !unsafe { pg_sys::GetRelationPublications(table) }.is_null();
    !stored.is_empty() && tree().any(|table| stored.contains(&table)) && !tree().any(is_named)
}
