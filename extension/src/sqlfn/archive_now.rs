//! The procedure that runs an archive pass and waits for it. It checks the caller, and the archiver does the work.

use std::time::Duration;

use coldfront_core::sqlstate;
use pgrx::{Spi, datum::TimestampWithTimeZone, pg_extern, pg_sys};

use crate::{
    catalog::installation,
    error::{Error, OrRaise, Result},
    pg::{call::Call, catalog, privilege},
    txn,
    worker::on_request,
};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[pg_extern]
fn archive_now(table: Option<pg_sys::Oid>, call: Call<'_>) {
    let Some(table) = table.filter(|table| catalog::owner(*table) != pg_sys::Oid::INVALID) else {
        Error::value("42809", "coldfront: the argument of archive_now is not an existing relation").raise()
    };
    installation::check_version().or_raise();
    super::tier_changes::admit(table);
    let name = catalog::qualified_name(table);
    txn::refuse_read_only(&name);
    on_request::with_commits(call, &format!("archive {name}"), || archive(table, &name));
}

fn archive(table: pg_sys::Oid, name: &str) -> Result<()> {
    let ordinary_caller = (!privilege::is_administrator()).then(privilege::current_user);
    loop {
        let (current_name, began) = on_request::as_superuser(|| {
            let admit = "SELECT coldfront._admit_pass($1, $2), clock_timestamp()";
            Spi::get_two_with_args::<String, TimestampWithTimeZone>(admit, &[table.into(), ordinary_caller.into()])
        })?;
        let arguments = ["run".to_owned(), format!("--table={}", current_name.unwrap_or_default())];
        let (status, _) = on_request::program("archiver", &arguments)?;
        let has_passed = on_request::as_superuser(|| {
            Spi::get_one_with_args::<bool>("SELECT coldfront._has_passed($1, $2)", &[table.into(), began.into()])
        })?;
        if !status.success() {
            let message =
                format!("coldfront: the pass over {name} is incomplete, because the archiver ended with {status}");
            return Err(Error::refused(sqlstate::SYSTEM_ERROR, message, "See the server log, and repeat the call."));
        }
        if has_passed == Some(true) {
            return Ok(());
        }
        // The archiver has skipped the table, because another one is working on it.
        on_request::sleep(RETRY_PAUSE)?;
    }
}
