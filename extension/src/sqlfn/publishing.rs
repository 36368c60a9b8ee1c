//! The procedures that publish tables, and what `sql/publishing/` needs from Rust. A procedure only records its request, and
//! waits for the worker: the tables of a location can have several owners, and their values must not depend on a session.

use std::time::{Duration, Instant};

use coldfront_core::sqlstate;
use pgrx::{
    JsonB, Spi,
    datum::{DatumWithOid, Interval, TimestampWithTimeZone},
    pg_extern, pg_sys,
};
use serde_json::Value;

use crate::{
    catalog::installation,
    error::{Error, OrRaise, Result},
    pg::{call::Call, catalog, handles::OpenRel, privilege},
    publishing::{definition::Definition, location::Location, step},
    txn,
    worker::{
        on_request::{self, as_superuser},
        publishing::announce,
    },
};

const PAUSE: Duration = Duration::from_millis(20);
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);

#[pg_extern]
#[allow(clippy::too_many_arguments, reason = "these are the arguments of the procedure")]
fn publish(
    location: Option<String>,
    tables: Option<Vec<Option<pg_sys::Oid>>>,
    every: Option<Interval>,
    types: Option<JsonB>,
    ignore_row_security: Option<bool>,
    allow_owners: Option<bool>,
    take_over: Option<bool>,
    dry_run: Option<bool>,
    call: Call<'_>,
) {
    const QUERY: &str =
        "SELECT coldfront._request_publishing($1, $2, $3::pg_catalog.regclass[], $4, $5, $6, $7, $8, $9)";
    request(call, "publish tables", |caller| {
        let arguments: [DatumWithOid; 9] = [
            caller.into(),
            location.into(),
            tables.into(),
            every.into(),
            types.into(),
            ignore_row_security.into(),
            allow_owners.into(),
            take_over.into(),
            dry_run.into(),
        ];
        Spi::get_one_with_args(QUERY, &arguments)
    });
}

#[pg_extern]
fn unpublish(
    location: Option<String>,
    tables: Option<Vec<Option<String>>>,
    keep_objects: Option<bool>,
    call: Call<'_>,
) {
    request(call, "unpublish tables", |caller| {
        let arguments: [DatumWithOid; 4] = [caller.into(), location.into(), tables.into(), keep_objects.into()];
        Spi::get_one_with_args("SELECT coldfront._request_unpublishing($1, $2, $3, $4)", &arguments)
    });
}

/// `record` checks the privileges of the caller, and returns the request to wait for, if any.
fn request(call: Call<'_>, action: &str, record: impl FnOnce(pg_sys::Oid) -> pgrx::spi::Result<Option<JsonB>>) {
    installation::check_version().or_raise();
    txn::refuse_read_only("coldfront.published_tables");
    let caller = privilege::current_user();
    on_request::with_commits(call, action, || match as_superuser(|| record(caller))? {
        Some(request) => await_refresh(&request.0),
        None => Ok(()),
    });
}

/// Waits within [`on_request::with_commits`] until the worker has answered a request, and raises its error.
pub(super) fn await_refresh(request: &Value) -> Result<()> {
    let mut reported_at = Instant::now();
    announce(Some(Duration::ZERO));
    loop {
        let reports = reported_at.elapsed() >= NOTICE_INTERVAL;
        if reports {
            reported_at = Instant::now();
            announce(Some(Duration::ZERO));
        }
        // Unlike `Spi::get_one`, this assigns no transaction ID.
        let ask = || {
            let arguments = [JsonB(request.clone()).into(), reports.into()];
            Spi::connect(|client| {
                client.select("SELECT coldfront._is_answered($1, $2)", None, &arguments)?.first().get_one()
            })
        };
        if as_superuser(ask)? == Some(true) {
            return Ok(());
        }
        on_request::sleep(PAUSE)?;
    }
}

/// The worker may come before the caller's commit, and then comes again.
#[pg_extern]
fn _wake_publisher() {
    announce(Some(Duration::ZERO));
}

/// These functions write wherever the server and its credentials can.
fn require_superuser() {
    if !privilege::is_superuser() {
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, "coldfront: only the server itself works on a location").raise();
    }
}

fn parse<T: serde::de::DeserializeOwned>(value: JsonB) -> T {
    let invalid = |error| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid request: {error}"));
    serde_json::from_value(value.0).map_err(invalid).or_raise()
}

#[pg_extern]
fn _ask_location(url: &str, action: JsonB) -> JsonB {
    require_superuser();
    JsonB(Location::new(url).and_then(|location| location.ask(parse(action))).or_raise())
}

#[pg_extern]
fn _export_step(url: &str) -> Option<TimestampWithTimeZone> {
    require_superuser();
    step::run(url).or_raise().try_into().ok()
}

/// Describes the columns that a table would get, or raises an error if it cannot be published with these choices.
#[pg_extern]
fn _published_columns(table: pg_sys::Oid, choices: JsonB) -> JsonB {
    require_superuser();
    let root = OpenRel::open(table, pg_sys::AccessShareLock);
    let tree = catalog::with_descendants(table, pg_sys::AccessShareLock);
    let tree: Vec<_> = tree.into_iter().map(|oid| OpenRel::open(oid, pg_sys::NoLock)).collect();
    step::leaves(root.get(), tree.iter().map(OpenRel::get)).or_raise();
    JsonB(Definition::default().next(root.get(), &parse(choices), 0).or_raise().describe())
}
