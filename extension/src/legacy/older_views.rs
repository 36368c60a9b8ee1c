//! The views of earlier releases, which select from a foreign table. The update of the extension converts them, but the
//! restore of an older dump creates them again. A decoupled table then gets its base table before it is first changed.

use coldfront_core::sqlstate;
use pgrx::{
    Spi, pg_guard,
    pg_sys::{self},
};

use crate::{
    catalog::{
        installation,
        table::{Kind, Table},
    },
    delta,
    engine::session,
    error::{Error, OrRaise},
    mesh,
    pg::{
        catalog, node, privilege,
        tree::{Tree, Walk},
        xact,
    },
};

/// What to do about a tiered table that is still a view.
const CONVERSION_HINT: &str = "Run ALTER EXTENSION coldfront UPDATE. After a restore, wait for the background worker, \
                                   or convert the table with ALTER TABLE … SET ACCESS METHOD iceberg.";

/// Raises the error for a tiered table that is still a view.
pub fn refuse_tiered(entry: &Table) -> ! {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: cannot change tiered table {} while it is still a view", entry.relation()),
        CONVERSION_HINT,
    )
    .raise()
}

/// Rejects a write to a tiered table that is still a view, before the rewriter gives a misleading reason.
#[pg_guard]
pub extern "C-unwind" fn refuse_tiered_target(query: Tree<pg_sys::Query>) {
    let is_union = |view| {
        catalog::with_relation(view, pg_sys::NoLock, |opened| {
            // SAFETY: the view is open while its query is read.
            unsafe { Tree::new(pg_sys::get_view_query(opened.as_ptr())) }.set_operations().is_some()
        })
    };
    if let Some(view) =
        target(query, b'v').map(|entry| entry.relid()).filter(|view| xact::can_use_engine() && is_union(*view))
        && let Some(entry) = Table::find(view)
    {
        refuse_tiered(&entry);
    }
}

/// Returns the target of a statement if it is a relation of this kind.
pub fn target(query: Tree<pg_sys::Query>, kind: u8) -> Option<Tree<pg_sys::RangeTblEntry>> {
    let at = usize::try_from(query.result_relation() - 1).ok()?;
    query.rtable().get(at).filter(|entry| entry.relkind() == kind)
}

/// Returns the base table of a view, which is created if necessary. A read-only view has none.
pub fn base_table(entry: &Table) -> Option<pg_sys::Oid> {
    let is_convertible = match entry.kind {
        Kind::TieredByPartitions => refuse_tiered(entry),
        Kind::ReadOnly => false,
        Kind::Decoupled | Kind::TieredByRows | Kind::Legacy => !xact::is_on_standby(),
    };
    Table::real_table_of(entry.cold()).or_else(|| {
        installation::check_version().or_raise();
        is_convertible.then_some(())?;
        delta::adoption::prepare(entry);
        let convert = "SELECT coldfront._for_owner($1, '_add_base_table')";
        privilege::as_bootstrap_superuser(|| Spi::run_with_args(convert, &[entry.view().into()]))
            .expect("the statement is valid");
        xact::see_last_command();
        Table::real_table_of(entry.cold()).inspect(|table| _ = delta::count_heap_part(*table))
    })
}

/// A cheap test of whether a statement might change or lock the rows of such a view.
pub fn may_be_written(query: Tree<pg_sys::Query>) -> bool {
    query.has_modifying_cte() || !query.row_marks().is_empty() || target(query, b'f').is_some()
}

/// Converts the views whose foreign tables a statement changes or locks. Each of those becomes the base table.
#[pg_guard]
pub extern "C-unwind" fn convert_targets(statement: Tree<pg_sys::Query>) {
    let mut entries = Vec::new();
    statement.walk(|found, _| {
        if let Some(query) = found.downcast::<pg_sys::Query>() {
            let all = query.rtable().iter();
            entries.extend(all.filter(|entry| entry.relkind() == b'f'));
        }
        node::Step::Into
    });
    for entry in entries.iter().filter(|entry| entry.rellockmode() > pg_sys::AccessShareLock as i32) {
        if is_older(entry.relid())
            && let Some(found) = Table::find(entry.relid())
        {
            xact::with_snapshot(|| base_table(&found));
        }
    }
    for entry in entries {
        // SAFETY: the entry gets the kind that its relation has now.
        unsafe { (*entry.as_ptr()).relkind = catalog::relation_kind(entry.relid()) as _ };
    }
}

/// A restore writes to such a table too.
fn is_older(table: pg_sys::Oid) -> bool {
    catalog::relation_kind(table) == b'f'
        && catalog::is_cold_schema(table)
        && Table::real_table_of(table).is_none()
        && !session::with(|s| s.txn.bypasses_delta(&catalog::cold_table(table).table))
}

/// Whether a member of the mesh could not apply the definition of a real table.
pub fn has_older_members() -> bool {
    let ask = || Spi::get_one("SELECT coldfront._has_older_members()");
    mesh::is_member() && {
        installation::check_version().or_raise();
        privilege::as_bootstrap_superuser(ask) == Ok(Some(true))
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_need_parents() -> &'static pg_sys::Pg_finfo_record {
    &pg_sys::Pg_finfo_record { api_version: 1 }
}

/// The triggers with which release 0.2.0 enforced foreign keys. Its scripts and dumps name this function.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_need_parents(_info: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        "coldfront: cannot check a foreign key of a tiered table that is still a view",
        CONVERSION_HINT,
    )
    .raise()
}
