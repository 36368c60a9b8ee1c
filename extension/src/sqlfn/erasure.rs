//! The procedure that erases the deleted rows of a table. It checks the caller, and the compactor does the work.

use coldfront_core::{frame::Failure, sqlstate};
use pgrx::{Spi, datum::Interval, pg_extern, pg_sys};
use serde::Deserialize;

use crate::{
    catalog::{
        embedded::{identity, log},
        installation,
    },
    error::{Error, OrRaise, Result},
    pg::{call::Call, catalog, privilege},
    txn,
    worker::on_request,
};

/// What `coldfront-compactor erase --json` prints.
#[derive(Deserialize)]
struct Report {
    notes: Vec<String>,
    error: Option<Failure>,
}

#[pg_extern]
fn erase_deleted_rows(
    table: Option<pg_sys::Oid>,
    dry_run: Option<bool>,
    max_wait: Option<Interval>,
    no_other_writers: Option<bool>,
    call: Call<'_>,
) {
    let (Some(table), Some(dry_run), Some(max_wait), Some(no_other_writers)) =
        (table, dry_run, max_wait, no_other_writers)
    else {
        Error::value(sqlstate::INVALID_PARAMETER, "coldfront: the arguments of erase_deleted_rows must not be null")
            .raise()
    };
    installation::check_version().or_raise();
    super::tier_changes::admit(table);
    let name = catalog::qualified_name(table);
    txn::refuse_read_only(&name);
    let flags = [(dry_run, "--dry-run"), (no_other_writers, "--no-other-writers")];
    let flags = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag));
    let action = format!("erase the deleted rows of {name}");
    on_request::with_commits(call, &action, || erase(table, &name, max_wait, flags));
}

fn erase<'a>(table: pg_sys::Oid, name: &str, max_wait: Interval, flags: impl Iterator<Item = &'a str>) -> Result<()> {
    let request = [table.into(), privilege::current_user().into(), max_wait.into()];
    let admit = || Spi::get_one_with_args::<i64>("SELECT coldfront._admit_erasure($1, $2, $3)", &request);
    let wait_s = on_request::as_superuser(admit)?.unwrap_or_default().unsigned_abs();
    // The table is named by its OID, because its name could pass to another owner's table.
    let fixed = format!("--lock-wait-s {wait_s} --reader-wait-s {wait_s} erase --json --table {}", table.to_u32());
    let mut arguments: Vec<_> = fixed.split(' ').map(str::to_owned).collect();
    arguments.extend(flags.map(str::to_owned));
    let (status, output) = on_request::program("compactor", &arguments)?;
    let report: Report = serde_json::from_str(&output).map_err(|_| {
        let message =
            format!("coldfront: the erasure of {name} is incomplete, because the compactor ended with {status}");
        Error::refused(sqlstate::SYSTEM_ERROR, message, "See the server log, and repeat the call.")
    })?;
    report.notes.iter().for_each(|note| pgrx::notice!("coldfront: {note}"));
    report.error.map_or(Ok(()), |failure| Err(Error::Engine(failure)))
}

#[pg_extern]
fn _log_erasure(table_uuid: &str, location: &str) {
    identity::verify().or_raise();
    log::erasure(table_uuid, location).or_raise();
}
