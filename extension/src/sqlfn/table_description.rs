//! `coldfront._table()`, which returns a single row and therefore cannot use `#[pg_extern]`.

use pgrx::{IntoDatum, pg_guard, pg_sys};

use crate::{
    catalog::{
        registry::Entry,
        table::{Kind, Table},
    },
    pg::io,
};

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_table() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

#[unsafe(no_mangle)]
#[pg_guard]
pub unsafe extern "C-unwind" fn coldfront_table(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the function is strict, takes a row of the registry, and has the result columns of `columns`.
    unsafe {
        let row = pgrx::pg_get_nullable_datum(call, 0).value;
        let Some(entry) = Entry::read(|at| io::column_of_row(row, at)) else {
            (*call).isnull = true;
            return pg_sys::Datum::null();
        };
        let real_table = Table::find(entry.cold()).and_then(|table| table.real_table);
        let (columns, mut descriptor) = (columns(&Table::describe(entry, real_table)), std::ptr::null_mut());
        pg_sys::get_call_result_type(call, std::ptr::null_mut(), &raw mut descriptor);
        let (mut values, mut nulls) = (columns.map(|c| c.unwrap_or(0.into())), columns.map(|c| c.is_none()));
        let row = pg_sys::heap_form_tuple(pg_sys::BlessTupleDesc(descriptor), values.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::HeapTupleHeaderGetDatum((*row).t_data)
    }
}

fn columns(table: &Table) -> [Option<pg_sys::Datum>; 7] {
    let kind = match table.kind {
        Kind::Decoupled => "decoupled",
        Kind::TieredByRows => "by_rows",
        Kind::TieredByPartitions => "by_partitions",
        Kind::ReadOnly => "read_only",
    };
    let [kind, path] = [kind, if table.is_on_path_wal { "wal" } else { "lake" }].map(IntoDatum::into_datum);
    let [foreign_table, real_table] = [table.foreign_table, table.real_table].map(IntoDatum::into_datum);
    let is_adopted = table.foreign_table.map(Table::is_adopted).into_datum();
    let (time_column, cutoff) = table.row_cutoff().unzip();
    [kind, foreign_table, real_table, path, is_adopted, time_column.into_datum(), cutoff.into_datum()]
}
