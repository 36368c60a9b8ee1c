//! The triggers with which release 0.2.0 enforced the foreign keys of a tiered table. Its dumps name their function.

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};

use crate::error::Error;

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_need_parents() -> &'static pg_sys::Pg_finfo_record {
    &pg_sys::Pg_finfo_record { api_version: 1 }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_need_parents(_info: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        "coldfront: cannot check a foreign key of a tiered table that has not been converted yet",
        "Run ALTER EXTENSION coldfront UPDATE or, after a restore, CALL coldfront.convert_older_tables().",
    )
    .raise()
}
