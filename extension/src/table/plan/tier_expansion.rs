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
    pg::{catalog, node},
    tier::{Side, Tiered},
};

/// Builds `SELECT … FROM hot UNION ALL SELECT … FROM cold WHERE key < C`, with one output for each attribute of the table.
pub fn union(tiered: &Tiered) -> *mut pg_sys::Query {
    let (hot, cold) = (tier_query(tiered, &tiered.hot), tier_query(tiered, &tiered.cold));
    // SAFETY: all nodes are new, and both queries have the same outputs.
    unsafe {
        (*(*cold).jointree).quals = node::copy(tiered.cold.condition).cast();
        let query = node::make::<pg_sys::Query>();
        let union = node::make::<pg_sys::SetOperationStmt>();
        ((*union).op, (*union).all) = (pg_sys::SetOperation::SETOP_UNION, true);
        ((*union).larg, (*union).rarg) = (node::table_ref(1).cast(), node::table_ref(2).cast());
        for output in node::members::<pg_sys::TargetEntry>((*hot).targetList) {
            let column = pg_sys::makeVarFromTargetEntry(1, output);
            (*union).colTypes = pg_sys::lappend_oid((*union).colTypes, (*column).vartype);
            (*union).colTypmods = pg_sys::lappend_int((*union).colTypmods, (*column).vartypmod);
            (*union).colCollations = pg_sys::lappend_oid((*union).colCollations, (*column).varcollid);
            let entry = pg_sys::makeTargetEntry(column.cast(), (*output).resno, (*output).resname, false);
            (*query).targetList = pg_sys::lappend((*query).targetList, entry.cast());
        }
        ((*query).commandType, (*query).canSetTag) = (pg_sys::CmdType::CMD_SELECT, true);
        (*query).rtable = node::list([(hot, c"hot"), (cold, c"cold")].map(|(tier, name)| {
            let entry = node::subquery_entry(tier);
            (*entry).eref = pg_sys::makeAlias(name.as_ptr(), std::ptr::null_mut());
            table_rows::name_new_columns(entry, tier);
            entry
        }));
        (*query).jointree = pg_sys::makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        (*query).setOperations = union.cast();
        query
    }
}

fn tier_query(tiered: &Tiered, side: &Side) -> *mut pg_sys::Query {
    let query = table_rows::empty_query(side.relation);
    // SAFETY: the query has one relation with one permission entry, and each attribute exists.
    unsafe {
        let entry = &mut *node::members::<pg_sys::RangeTblEntry>((*query).rtable)[0];
        let permissions = &mut *node::members::<pg_sys::RTEPermissionInfo>((*query).rteperminfos)[0];
        entry.inh = entry.relkind as u8 == b'p';
        if side.relation == tiered.table {
            table_rows::restrict_to_hot_rows(entry);
        }
        // The planner uses the statistics of a table only if this role may read it.
        (permissions.inh, permissions.checkAsUser) = (entry.inh, catalog::owner(tiered.table));
        let names = node::members::<pg_sys::String>((*entry.eref).colnames);
        for attribute in side.attributes.iter().copied() {
            match usize::try_from(attribute - 1) {
                Ok(at) => {
                    let column = node::column(1, side.relation, attribute);
                    table_rows::select(query, column.cast(), &catalog::text((*names[at]).sval));
                }
                Err(_) => table_rows::select(query, table_rows::dropped_column(), ""),
            }
        }
    }
    query
}
