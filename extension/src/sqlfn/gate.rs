//! The SQL functions of [the gate](gate). `sql/common/gate.sql` declares them.

use coldfront_core::sqlstate;
use pgrx::{
    AnyElement, FromDatum,
    datum::DatumWithOid,
    pg_extern, pg_guard,
    pg_sys::{self, Datum, Oid},
};

use super::tier_changes::require_ownership;
use crate::{
    ddl::guard,
    error::Error,
    pg::{call::Call, gate, handles::Snapshot, node, triggers, xact},
};

#[pg_extern]
pub(super) fn _as_owner(table: Oid, statement: &str) -> i64 {
    require_ownership(table);
    gate::run(&[table], statement, &[], |rows| rows.count() as i64)
}

#[pg_extern]
fn _as_owner_using(table: Oid, statement: &str, argument: Option<AnyElement>, call: Call<'_>) -> i64 {
    require_ownership(table);
    gate::run(&[table], statement, &[parameter(call, argument.map(|it| it.datum()))], |rows| rows.count() as i64)
}

#[pg_extern]
fn _as_owner_without_triggers(table: Oid, statement: &str) -> i64 {
    triggers::suppressed(|| _as_owner(table, statement))
}

/// Describes the third argument of a call, which becomes `$1`.
fn parameter(call: Call<'_>, value: Option<Datum>) -> DatumWithOid<'_> {
    let type_oid = call.argument_type(2);
    // SAFETY: the value has the type of that argument, and lives as long as the call.
    value.map_or(DatumWithOid::null_oid(type_oid), |value| unsafe { DatumWithOid::new(value, type_oid) })
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_read_as_owner() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

/// Returns the rows of a query with the types that the caller has declared.
#[unsafe(no_mangle)]
#[pg_guard]
pub unsafe extern "C-unwind" fn coldfront_read_as_owner(call: Call<'_>) -> Datum {
    // SAFETY: the arguments have the declared types. `InitMaterializedSRF` raises an error unless the caller accepts a
    // tuplestore and has declared its columns, and each row is checked to have as many.
    unsafe {
        pg_sys::InitMaterializedSRF(call.as_ptr(), pg_sys::MAT_SRF_USE_EXPECTED_DESC);
        let result = &*(*call.as_ptr()).resultinfo.cast::<pg_sys::ReturnSetInfo>();
        let tables =
            call.argument(0).and_then(|tables| Vec::<Oid>::from_datum(tables, false)).filter(|it| !it.is_empty());
        let query = call.argument(1).and_then(|query| String::from_datum(query, false));
        let Some((tables, query)) = tables.zip(query) else {
            Error::value(sqlstate::INTERNAL, "coldfront: an internal query or its table is missing").raise()
        };
        let rows = gate::run(&tables, &query, &[parameter(call, call.argument(2))], |rows| rows.texts());
        let inputs = pg_sys::TupleDescGetAttInMetadata(result.setDesc);
        for row in rows {
            assert_eq!(row.len(), (*result.setDesc).natts as usize, "the query has the declared columns");
            let text = |value: &Option<String>| value.as_deref().map_or(std::ptr::null_mut(), node::c_string);
            let mut values: Vec<_> = row.iter().map(text).collect();
            pg_sys::tuplestore_puttuple(result.setResult, pg_sys::BuildTupleFromCStrings(inputs, values.as_mut_ptr()));
        }
    }
    Datum::null()
}

/// Runs a statement that reads the heap with the transaction's snapshot, but writes to the lake as at READ COMMITTED.
#[pg_extern]
fn _export_as_owner(table: Oid, statement: &str) -> i64 {
    require_ownership(table);
    let run =
        |snapshot: Snapshot<'_>| gate::run_with_snapshot(table, statement, Some(snapshot), |rows| rows.count() as i64);
    xact::leave_snapshot_with(run).unwrap_or_else(|| {
        let message = "coldfront: an export must run in a REPEATABLE READ transaction";
        Error::value(sqlstate::ACTIVE_SQL_TRANSACTION, message).raise()
    })
}

#[pg_extern]
fn _ddl(table: Option<Oid>, statements: Option<&str>) {
    statements.into_iter().for_each(|statements| gate::ddl::run(table, statements));
}

#[pg_extern]
fn _unguarded_ddl(table: Option<Oid>, statements: Option<&str>) {
    guard::while_suspended(|| _ddl(table, statements));
}

/// The stored triggers of releases up to 0.5.0 call this until the update has replaced their functions: when a lifecycle
/// ends, and when a mesh publishes or applies a definition. They do not name the table.
#[pg_extern]
fn _unguarded(statements: &str) {
    _unguarded_ddl(None, Some(statements));
}

#[pg_extern]
fn _ddl_for(role: Option<Oid>, statements: &str) {
    guard::while_suspended(|| gate::ddl::run_for(role.unwrap_or_default(), statements));
}

#[pg_extern]
fn _define_as(role: Oid, statement: &str) {
    gate::ddl::define_as(role, statement);
}
