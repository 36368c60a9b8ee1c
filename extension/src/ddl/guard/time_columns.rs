//! Protects the time column of a partitioned table. Its cold tiers do that too, but it has none until a row is due.

use pgrx::{pg_guard, pg_sys};

use crate::{ddl::call::call, pg::catalog};

/// Refuses to drop the column by which retention deletes rows, because another column could then take its name.
#[pg_guard]
pub extern "C-unwind" fn column_dropped(table: pg_sys::Oid, column: i32) {
    let function = || catalog::installed_function(c"_keep_for_retention", &[pg_sys::OIDOID, pg_sys::TEXTOID]);
    if catalog::relation_kind(table) == b'p' && function().is_some() {
        let name = catalog::column_name(table, column as i16);
        call::<()>(table, "SELECT coldfront._keep_for_retention($1, $2)", &[name.into()]);
    }
}
