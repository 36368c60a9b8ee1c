//! The procedure that moves the files of tables to a bucket or back. It checks the caller and the bucket, and the compactor
//! does the work. See `sql/offload/`.

use std::time::Duration;

use coldfront_core::{sqlstate, warehouse::stub_file::StubFile};
use pgrx::{
    JsonB, Spi,
    datum::{DatumWithOid, Interval, TimestampWithTimeZone},
    pg_extern, pg_sys,
};

use crate::{
    catalog::{
        embedded::{identity, log},
        installation,
    },
    error::{Error, OrRaise, Result},
    pg::{call::Call, privilege},
    txn,
    worker::{
        on_request::{self, as_superuser},
        publishing,
    },
};

const PAUSE: Duration = Duration::from_millis(200);
/// The caller is told what the procedure waits for after this many pauses.
const PAUSES_BEFORE_NOTICE: u32 = 10;

#[pg_extern]
fn offload(
    bucket: Option<&str>,
    table: Option<pg_sys::Oid>,
    older_than: Option<Interval>,
    publish: Option<Interval>,
    min_size: Option<&str>,
    dry_run: Option<bool>,
    call: Call<'_>,
) {
    installation::check_version().or_raise();
    txn::refuse_read_only("coldfront.offload_policy");
    // Only an administrator may execute the procedure. The texts are copied, because it commits.
    let (bucket, min_size) = (bucket.map(str::to_owned), min_size.map(str::to_owned));
    let caller = privilege::current_user();
    on_request::with_commits(call, "offload files", || {
        let policy = || -> [DatumWithOid<'_>; 7] {
            [
                bucket.clone().into(),
                table.into(),
                older_than.into(),
                publish.into(),
                min_size.clone().into(),
                dry_run.into(),
                caller.into(),
            ]
        };
        const QUERY: &str = "SELECT coldfront._set_offload_policy($1, $2::pg_catalog.regclass, $3, $4, $5, $6, $7)";
        const PUBLISH: &str = "SELECT coldfront._publish_offloaded($1, $2::pg_catalog.regclass, $3)";
        let record = || {
            let Some(changed_at) = Spi::get_one_with_args::<TimestampWithTimeZone>(QUERY, &policy())? else {
                return Ok(None);
            };
            let requests = Spi::get_one_with_args::<JsonB>(PUBLISH, &[caller.into(), table.into(), publish.into()])?;
            Ok(Some((changed_at, requests)))
        };
        let Some((changed_at, requests)) = as_superuser(record)? else { return Ok(()) };
        let requests = Vec::from_iter(requests.iter().flat_map(|all| all.0.as_array()).flatten());
        if !requests.is_empty() {
            publishing::announce(Some(Duration::ZERO));
        }
        carry_out(table, changed_at)?;
        requests.into_iter().try_for_each(super::publishing::await_refresh)
    });
}

fn carry_out(table: Option<pg_sys::Oid>, changed_at: TimestampWithTimeZone) -> Result<()> {
    renew_lists()?;
    await_processes("does not know the bucket", || {
        Spi::get_one("SELECT min(coldfront._await_sessions(b)) FROM coldfront.offload_bucket AS b")
    })?;
    loop {
        let (status, _) = on_request::program("compactor", &["offload".to_owned()])?;
        const QUERY: &str = "SELECT coldfront._has_offloaded($1::pg_catalog.regclass, $2)";
        if as_superuser(|| Spi::get_one_with_args::<bool>(QUERY, &[table.into(), changed_at.into()]))? == Some(true) {
            break;
        }
        if !status.success() {
            let message = format!("coldfront: offloading is incomplete, because the compactor ended with {status}");
            return Err(Error::refused(sqlstate::SYSTEM_ERROR, message, "See the server log, and repeat the call."));
        }
        await_processes("uploads to the former bucket", || {
            const QUERY: &str = "SELECT min(coldfront._pass_with_former_bucket(t)) \
                                 FROM coldfront._tables_to_offload($1::pg_catalog.regclass) AS t";
            Spi::get_one_with_args(QUERY, &[table.into()])
        })?;
        // Another compactor may be working on a table.
        on_request::sleep(5 * PAUSE)?;
    }
    renew_lists()?;
    as_superuser(|| Spi::run_with_args("SELECT coldfront._report_offloading($1::pg_catalog.regclass)", &[table.into()]))
}

/// Waits until `find` returns no process.
fn await_processes(reason: &str, find: impl Fn() -> pgrx::spi::Result<Option<i32>>) -> Result<()> {
    for pauses in 1.. {
        let Some(process) = as_superuser(&find)? else { break };
        if pauses == PAUSES_BEFORE_NOTICE {
            pgrx::notice!("coldfront: waiting for the transaction of process {process}, which {reason}");
        }
        on_request::sleep(PAUSE)?;
    }
    Ok(())
}

fn renew_lists() -> Result<()> {
    as_superuser(|| Spi::run("SELECT coldfront._plan_lists('now')"))?;
    as_superuser(|| Spi::run("SELECT coldfront._write_lists()"))
}

/// Returns the size of the file.
#[pg_extern]
fn _switch_file(location: &str, stub: Option<JsonB>) -> i64 {
    let invalid = |error| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid stub file: {error}"));
    let stub = stub.map(|stub| serde_json::from_value::<StubFile>(stub.0)).transpose().map_err(invalid).or_raise();
    identity::verify().or_raise();
    log::switch(location, stub.as_ref()).or_raise().cast_signed()
}
