//! SQL functions that the archiver uses to change a tiered table.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_extern, pg_sys};

use crate::{
    catalog::{stable_names, table::Table, tier_tree},
    ddl::guard,
    error::{Error, OrRaise},
    pg::{catalog, gate, held_names, internals, inval, locks, node, partition, privilege, types, xact},
    rollup,
};

/// Changes the bound between the two partitions of a tiered table. The caller has moved the rows.
#[pg_extern]
fn _move_cutoff(table: pg_sys::Oid, cutoff: &str) {
    require_ownership(table);
    locks::relation_xact(table);
    let Some((cold, hot)) = tier_tree::tiers(table).filter(|(cold, _)| Table::is_cold_partition(*cold)) else {
        Error::value("42809", format!("coldfront: {} is not a tiered table", catalog::qualified_name(table))).raise()
    };
    // Each partition caches the bounds of its ancestors.
    let tree = catalog::with_descendants(table, pg_sys::AccessExclusiveLock);
    // SAFETY: both partitions are locked, and have range bounds of which one is a constant of the key's type.
    unsafe {
        for part in [hot, cold] {
            let bounds = partition::bounds(part).expect("a partition has bounds");
            let bound = if part == hot { bounds.lowerdatums() } else { bounds.upperdatums() };
            let value = &mut *partition::first_value(bound).expect("the partitions meet at the cutoff").as_ptr();
            let (mut input, mut parameter) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
            // The constraints of a domain are its owner's code, and need not hold for a bound.
            pg_sys::getTypeInputInfo(types::base(value.consttype), &raw mut input, &raw mut parameter);
            let former = value.constvalue;
            value.constvalue = pg_sys::OidInputFunctionCall(input, node::c_string(cutoff), parameter, -1);
            if part == cold {
                rollup::writes::note_moved_cutoff(table, cold, [former, value.constvalue]);
            }
            internals::set_partition_bounds(part, bounds.as_ptr());
        }
    }
    tree.into_iter().for_each(inval::announce);
    xact::see_last_command();
}

/// Whether a partition's CHECK constraint `name`, or the NOT NULL constraint of its column `name`, rejects no row that
/// its bounds and the CHECK constraints in `given` admit.
#[pg_extern]
fn _is_implied(table: pg_sys::Oid, name: &str, is_check: bool, given: Vec<String>) -> bool {
    let wanted = if is_check { partition::Constraint::Check(name) } else { partition::Constraint::NotNull(name) };
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| {
        privilege::as_restricted_owner(catalog::owner(table), || partition::implies(opened, &given, wanted))
    })
}

/// Lets the owner of a table call one of the functions that need a superuser.
#[pg_extern]
fn _for_owner(table: pg_sys::Oid, function: &str) -> Option<String> {
    begin_owner_call(table);
    let query = format!("SELECT coldfront.{function}($1::pg_catalog.regclass)::pg_catalog.text");
    let run = || privilege::as_bootstrap_superuser(|| Spi::get_one_with_args(&query, &[table.into()]));
    match function {
        "_split_tiers"
        | "_join_tiers"
        | "_release_references"
        | "_advance_row_cutoff"
        | "_discard_first_pass"
        | "_undo_first_pass"
        | "_lower_row_cutoff"
        | "_remove_cold_tier" => {
            refuse_stale_catalogs(table);
            guard::while_suspended(run)
        }
        "_delete_expired" | "_delete_overdue" | "_analyze_cold_tier" => run(),
        _ => deny(function),
    }
    .map_err(failed)
    .or_raise()
}

/// Like [`_for_owner`], for a step of the first pass that has this number.
#[pg_extern]
fn _step_for_owner(table: pg_sys::Oid, function: &str, pass: i64) -> Option<String> {
    begin_owner_call(table);
    if !["_first_pass_step", "_finish_first_pass", "_drop_former_files"].contains(&function) {
        deny(function);
    }
    refuse_stale_catalogs(table);
    let query = format!("SELECT coldfront.{function}($1::pg_catalog.regclass, $2)::pg_catalog.text");
    let run = || privilege::as_bootstrap_superuser(|| Spi::get_one_with_args(&query, &[table.into(), pass.into()]));
    guard::while_suspended(run).map_err(failed).or_raise()
}

/// Like [`_for_owner`], to copy a range of the cold rows of `table` into `new`, which is to become a partition of `parent`.
#[pg_extern]
fn _fill_for_owner(table: pg_sys::Oid, parent: pg_sys::Oid, new: pg_sys::Oid, from: &str, to: &str) -> Option<i64> {
    begin_owner_call(table);
    require_ownership(new);
    locks::relation_xact(new);
    const QUERY: &str = "SELECT coldfront._fill_partition($1::pg_catalog.regclass, $2::pg_catalog.regclass, \
                         $3::pg_catalog.regclass, $4, $5)";
    let arguments = [table.into(), parent.into(), new.into(), from.into(), to.into()];
    privilege::as_bootstrap_superuser(|| Spi::get_one_with_args(QUERY, &arguments)).map_err(failed).or_raise()
}

fn deny(function: &str) -> ! {
    Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, format!("coldfront: permission denied for {function}")).raise()
}

/// Fails if the queries of this transaction would miss partitions, indexes or other objects that a locked table has gained.
fn refuse_stale_catalogs(table: pg_sys::Oid) {
    let tree: Vec<_> =
        catalog::with_descendants(table, pg_sys::NoLock).iter().map(|part| part.to_u32().to_string()).collect();
    let query = format!(
        "SELECT pg_catalog.sum(objid::pg_catalog.int8)::pg_catalog.text FROM pg_catalog.pg_depend \
         WHERE refobjid OPERATOR(pg_catalog.=) ANY ('{{{}}}')",
        tree.join(",")
    );
    if xact::uses_transaction_snapshot()
        && Spi::get_one(&query).map_err(failed).or_raise() != xact::latest_value(&query)
    {
        let message = format!("coldfront: {} was altered after this transaction began", catalog::qualified_name(table));
        Error::refused(sqlstate::SERIALIZATION_FAILURE, message, "Retry the transaction.").raise();
    }
}

/// Makes the checks with which all privileged work for the owner of a table begins.
pub(super) fn begin_owner_call(table: pg_sys::Oid) {
    gate::check::before_entry();
    stable_names::keep();
    admit(table);
}

/// Checks that the user may have work done on a table. Even a dry run tells how many rows are older than a given time, so
/// those of a rollup must not be hidden from it.
pub(super) fn admit(table: pg_sys::Oid) {
    require_ownership(table);
    if !privilege::is_administrator()
        && let Some(error) = rollup::access::denial(table, privilege::current_user())
    {
        error.raise();
    }
    held_names::hold_for_queries(table);
}

pub(super) fn require_ownership(table: pg_sys::Oid) {
    if !privilege::owns_relation(table, privilege::current_user()) {
        let message = format!("coldfront: must be owner of {}", catalog::qualified_name(table));
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
}

fn failed(error: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not execute internal statement: {error}"))
}
