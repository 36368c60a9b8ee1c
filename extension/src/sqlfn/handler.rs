//! Handler and validator of the foreign data wrapper.

use coldfront_core::sqlstate;
use pgrx::{
    pg_extern, pg_guard,
    pg_sys::{self, Datum},
};

use crate::{
    error::{Error, OrRaise},
    fdw,
};

/// Calling convention of the handler, which PostgreSQL asks for by this name.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_fdw_handler() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// `fdw_handler`: its result is the pointer itself, which no safe return type of the SQL layer expresses.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_fdw_handler(_info: pg_sys::FunctionCallInfo) -> Datum {
    Datum::from(fdw::routine().into_pg())
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_iceberg_method() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// Handler of the access method `iceberg`, which is a name only: CREATE TABLE never gets here with it.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_iceberg_method(_info: pg_sys::FunctionCallInfo) -> Datum {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        "coldfront: a table that is there cannot be moved to Iceberg by its access method",
        "Use CREATE TABLE … USING iceberg AS SELECT …, with coldfront in shared_preload_libraries.",
    )
    .raise()
}

#[pg_extern]
fn coldfront_fdw_validator(options: Vec<Option<String>>, catalog: pg_sys::Oid) {
    let options: Vec<String> = options.into_iter().flatten().collect();
    fdw::check_options(&options, catalog).or_raise();
    // pg_upgrade restores the mapping without running the extension's script.
    if catalog == pg_sys::UserMappingRelationId && crate::pg::config::is_binary_upgrade() {
        crate::sqlfn::secrets::_exclude_secrets_from_statistics();
    }
}
