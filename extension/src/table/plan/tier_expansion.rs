//! Replaces a tiered table that a statement only reads with the union of its tiers. Aggregates, joins and LIMIT can then be
//! split between PostgreSQL and the engine, which the planner would not do for two partitions.
//!
//! The cold branch always has the condition `key < C`, where `C` is the cutoff. The archiver copies a partition to the
//! lake before it moves the cutoff, so without that condition a query would return the copied rows from both tiers.
//!
//! The union's range table entry keeps the OID of the table and gets the `relkind` of a view, as if the rewriter had
//! expanded it. That is how [`crate::tier`] tells it from a UNION ALL that the user has written.

use pgrx::pg_sys::{self};

use crate::{
    deparse::table_rows,
    pg::{
        catalog,
        tree::{Builder, Tree},
    },
    tier::{self, Side, Tiered},
};

/// Builds `SELECT … FROM hot UNION ALL SELECT … FROM cold WHERE key < C`, with one output for each attribute of the table.
pub fn union<'a>(build: Builder<'a>, tiered: &Tiered) -> Tree<'a, pg_sys::Query> {
    let (hot, cold) = (tier_query(build, tiered, &tiered.hot), tier_query(build, tiered, &tiered.cold));
    cold.set_where_clause(tiered.cold.condition(build).map(Tree::node));
    // SAFETY: both queries have the same outputs, and each new entry gets a name for each of them again.
    unsafe {
        let query = tier::union_all([hot, cold]);
        for (entry, name) in query.rtable().iter().zip([c"hot", c"cold"]) {
            (*entry.as_ptr()).eref = pg_sys::makeAlias(name.as_ptr(), std::ptr::null_mut());
            table_rows::name_new_columns(entry, entry.expect_subquery());
        }
        query
    }
}

fn tier_query<'a>(build: Builder<'a>, tiered: &Tiered, side: &Side) -> Tree<'a, pg_sys::Query> {
    let query = table_rows::empty_query(build, side.relation);
    let (entry, permissions) = (query.entry(1), query.rteperminfos().at(0));
    let is_partitioned = entry.relkind() == b'p';
    // SAFETY: the query is new, and only a partitioned table is read with its children.
    unsafe { ((*entry.as_ptr()).inh, (*permissions.as_ptr()).inh) = (is_partitioned, is_partitioned) };
    if side.relation == tiered.table {
        table_rows::restrict_to_hot_rows(entry);
    }
    // The planner uses the statistics of a table only if this role may read it.
    permissions.set_check_as_user(catalog::owner(tiered.table));
    for attribute in side.attributes.iter().copied() {
        match usize::try_from(attribute - 1) {
            Ok(at) => {
                let column = build.column(1, side.relation, attribute);
                table_rows::select(query, column.node(), &entry.column_names().at(at).sval());
            }
            Err(_) => table_rows::select(query, table_rows::dropped_column(build), ""),
        }
    }
    query
}
