//! The handlers of the foreign data wrapper and of the access method, and the wrapper's validator.

use pgrx::{
    pg_extern, pg_guard,
    pg_sys::{self, Datum},
};

use crate::{error::OrRaise, fdw, table};

/// Declares the handler's calling convention, like `PG_FUNCTION_INFO_V1`.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_fdw_handler() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// The FDW handler. It returns a raw pointer, which no safe pgrx return type can express.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_fdw_handler(_info: pg_sys::FunctionCallInfo) -> Datum {
    Datum::from(fdw::routine().into_pg())
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_iceberg_method() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// The handler of the access method `iceberg`.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_iceberg_method(_info: pg_sys::FunctionCallInfo) -> Datum {
    Datum::from(table::access::method::routine())
}

#[pg_extern]
fn coldfront_fdw_validator(options: Vec<Option<String>>, catalog: pg_sys::Oid) {
    let options: Vec<String> = options.into_iter().flatten().collect();
    fdw::check_options(&options, catalog).or_raise();
    // pg_upgrade restores the mapping without running the extension's script.
    if catalog == pg_sys::UserMappingRelationId && crate::pg::config::is_binary_upgrade() {
        crate::sqlfn::secrets::_exclude_secrets_from_statistics();
    }
    // This is the first occasion on which the extension runs in each database of the new cluster.
    if catalog == pg_sys::ForeignDataWrapperRelationId && crate::pg::config::is_binary_upgrade() {
        crate::sqlfn::warehouse::take_over_in_upgrade();
    }
}
