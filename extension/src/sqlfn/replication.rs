//! SQL functions that keep the extension's own work out of logical replication.

use pgrx::{pg_extern, pg_guard, pg_sys};

use crate::{catalog::own_tables, pg::replication, rollup};

#[unsafe(no_mangle)]
extern "C" fn pg_finfo_coldfront_publication_tables() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

/// Returns the next row of `pg_get_publication_tables()` that logical decoding does not hide.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn coldfront_publication_tables(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // Declared without pgrx's guard, so that its errors pass through unchanged.
    unsafe extern "C-unwind" {
        fn pg_get_publication_tables(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum;
    }
    // SAFETY: both functions have the same signature. That one returns a row for each call, and NULL after the last.
    unsafe {
        loop {
            let row = pg_get_publication_tables(call);
            if (*call).isnull || !is_omitted(row) {
                return row;
            }
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn is_omitted(row: pg_sys::Datum) -> bool {
    // SAFETY: the row begins with the OIDs of a publication and a table, which are never NULL.
    unsafe {
        let [publication, table] = [1, 2]
            .map(|at| pg_sys::Oid::from(pg_sys::GetAttributeByNum(row.cast_mut_ptr(), at, &mut false).value() as u32));
        (own_tables::is_own(table) && (*pg_sys::GetPublication(publication)).alltables)
            || rollup::published::is_withheld(table)
    }
}

#[pg_extern]
fn _move_as_owner(table: pg_sys::Oid, statement: &str) -> i64 {
    replication::without_decoding(|| super::gate::_as_owner(table, statement))
}
