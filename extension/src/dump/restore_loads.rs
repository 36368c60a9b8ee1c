//! The COPY and the TRUNCATE with which a restore loads a real table.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{
    catalog::{real_tables, table::Table},
    ddl::{affected_tables, call::call, lake_changes::cold_constraints::is_being_restored, plan::Plan, syntax},
    error::Error,
    pg::{catalog, handles::OpenRel, tree::Tree},
};

/// A dump of single tables has neither their cold rows nor the objects that refer to them.
pub fn refuse_partial_restore(copy: Tree<pg_sys::CopyStmt>) {
    let table = syntax::resolve(copy.relation());
    let is_unbound = copy.is_from() && real_tables::is_real_table(table) && Table::foreign_table_of(table).is_none();
    if is_unbound && call(table, "SELECT coldfront._awaits_registry($1::pg_catalog.regclass)", &[]) != Some(true) {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: cannot restore {}, because the dump lacks its cold rows",
                catalog::qualified_name(table)
            ),
            "Restore a dump of the whole database, or export the table with COPY TO. If --clean has just dropped the \
             table, coldfront.dropped_tables lists it.",
        )
        .raise();
    }
}

/// A parallel restore truncates each new table before it loads it, which must not remove the original's cold rows.
pub fn skip_truncate_of_restore(plan: &mut Plan) {
    let truncate = plan.utility().expect_kind::<pg_sys::TruncateStmt>();
    if let Some([range]) = truncate.relations().exactly()
            && let Some(table) = affected_tables::owned(Some(range)).filter(|_| !range.inh())
            && OpenRel::briefly(table, pg_sys::AccessShareLock).get().blocks() == 0
            // Another worker may load the registry while the statement runs.
            && is_being_restored(table)
    {
        plan.skip();
    }
}
