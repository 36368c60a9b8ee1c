//! `typed_query()` and `typed_scan()`, which return the rows of raw engine SQL with the columns that the caller declares.
//! The planner passes the conditions of the calling query in the second argument ([`crate::pushdown::raw_calls`]).

use arrow_array::RecordBatch;
use coldfront_core::{quote, sqlstate, types::ColumnType};
use pgrx::{
    AnyElement, PgMemoryContexts, pg_extern, pg_getarg, pg_guard,
    pg_sys::{self, Datum},
};

use super::engine::{quoted_path, read_scope};
use crate::{
    convert::{self, read, target::Target},
    deparse::{expression::NUMERIC_TEXT, literal, statement::value_type},
    engine::{heap_catalog, query::collect},
    error::{Error, OrRaise, Result},
    pg::{call::Call, catalog, handles::Descriptor, io, types},
    scan::fill,
};

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_typed_query() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_typed_query(info: Call<'_>) -> Datum {
    // SAFETY: the function is declared with two text arguments, and returns a set of records.
    unsafe { materialize(info, |sql| heap_catalog::resolve(sql).map(|sql| format!("({sql}\n)"))) }.or_raise()
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_typed_scan() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_typed_scan(info: Call<'_>) -> Datum {
    // SAFETY: the function is declared with two text arguments, and returns a set of records.
    unsafe { materialize(info, quoted_path) }.or_raise()
}

/// Fills the call's tuplestore. `source` turns the first argument into an item of FROM.
///
/// # Safety
/// `info` describes a call with two text arguments.
unsafe fn materialize(info: Call<'_>, source: impl Fn(&str) -> Result<String>) -> Result<Datum> {
    // SAFETY: `InitMaterializedSRF` raises an error unless the caller accepts a tuplestore and has declared its columns.
    let (result, row, argument, condition) = unsafe {
        let info = info.as_ptr();
        pg_sys::InitMaterializedSRF(info, pg_sys::MAT_SRF_USE_EXPECTED_DESC);
        let result = &*(*info).resultinfo.cast::<pg_sys::ReturnSetInfo>();
        (result, Descriptor::new(result.setDesc), pg_getarg::<String>(info, 0), pg_getarg::<String>(info, 1))
    };
    let columns = declared_columns(row)?;
    let Some(argument) = argument else { return Ok(Datum::null()) };
    let sql = select(&columns, &source(&argument)?, condition.as_deref().unwrap_or("TRUE"));
    let store = |batch: &RecordBatch| {
        let mut memory = PgMemoryContexts::new("coldfront typed rows");
        // SAFETY: the batch has the declared columns, and the tuplestore copies the values before they are freed.
        unsafe { memory.switch_to(|_| store_batch(result, &columns, batch)) }.map(|()| Vec::<()>::new())
    };
    collect(&sql, read_scope(), true, usize::MAX, store)?.expect("every column is cast to a supported type");
    Ok(Datum::null())
}

fn declared_columns(row: Descriptor<'_>) -> Result<Vec<Target>> {
    let declared = |(column, attribute): (&pg_sys::FormData_pg_attribute, i16)| {
        let (name, is_domain) = (catalog::name(&column.attname), types::base(column.atttypid) != column.atttypid);
        // The engine would not enforce a length, a precision of seconds or the constraints of a domain.
        let is_exact =
            |ty: &ColumnType| !is_domain && (column.atttypmod < 0 || matches!(ty, ColumnType::Numeric { .. }));
        match convert::column_type(column.atttypid, column.atttypmod).ok().filter(is_exact) {
            Some(ty) => Ok(Target::new(attribute, ty, name)),
            None => Err(Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "coldfront: column \"{name}\" cannot be read with this declaration of {}",
                    types::name(column.atttypid)
                ),
                "Declare a type that Iceberg tables support, but not a domain. Only numeric may have a modifier.",
            )),
        }
    };
    row.attributes().zip(1..).map(declared).collect()
}

/// DuckDB removes a cast to the type that a column has already, so the condition can still prune files.
fn select(columns: &[Target], source: &str, condition: &str) -> String {
    let cast = |column: &Target| {
        let name = quote::ident(&column.name);
        let value = format!("q.{name}");
        let value = match column.ty {
            ColumnType::Json | ColumnType::Jsonb => format!(
                "CASE WHEN typeof({value}) = 'VARCHAR' THEN CAST(CAST(CAST({value} AS VARCHAR) AS JSON) AS VARCHAR) ELSE {} END",
                convert::nested::to_json(&value)
            ),
            // The engine's cast can omit the zero before the decimal point.
            ColumnType::Text | NUMERIC_TEXT | convert::PADDED_TEXT => format!(
                "CASE WHEN typeof({value}) LIKE 'DECIMAL(%)' THEN coldfront_nested_text({value}) \
                 ELSE CAST({value} AS VARCHAR) END"
            ),
            ty => convert::nested::read(ty, &value),
        };
        format!("CAST({value} AS {}) AS {name}", column.ty.storage_type())
    };
    let casts: Vec<String> = columns.iter().map(cast).collect();
    let outputs: Vec<String> = columns.iter().map(|column| column.ty.to_wire(&quote::ident(&column.name))).collect();
    format!("SELECT {} FROM (SELECT {} FROM {source} AS q) WHERE {condition}", outputs.join(", "), casts.join(", "))
}

/// # Safety
/// `columns` describe the rows of the result's tuplestore.
unsafe fn store_batch(result: &pg_sys::ReturnSetInfo, columns: &[Target], batch: &RecordBatch) -> Result<()> {
    let converted = batch.columns().iter().zip(columns).map(|(array, c)| read::column(array, c.ty, -1, &c.name));
    let converted = converted.collect::<Result<Vec<_>>>()?;
    for row in 0..batch.num_rows() {
        let (mut values, mut nulls): (Vec<Datum>, Vec<bool>) =
            converted.iter().map(|column| (column.datums[row], column.nulls.get(row) == Some(&true))).unzip();
        // SAFETY: there is a value of the declared type for each column.
        unsafe {
            pg_sys::tuplestore_putvalues(result.setResult, result.setDesc, values.as_mut_ptr(), nulls.as_mut_ptr())
        };
    }
    Ok(())
}

fn literal_type(type_oid: pg_sys::Oid) -> ColumnType {
    value_type(type_oid).unwrap_or_else(|| {
        let message = format!("coldfront: cannot send a value of type {} to the engine", types::name(type_oid));
        Error::value(sqlstate::FEATURE_NOT_SUPPORTED, message).raise()
    })
}

fn has_infinity(value: &AnyElement, info: Call<'_>) -> bool {
    // SAFETY: both callers pass their first argument.
    unsafe { literal::has_infinity(info.argument_type(0), value.datum()) }
}

/// Renders a run-time value of a condition. Returns NULL if only PostgreSQL can compare with it.
#[pg_extern]
fn _engine_literal(value: Option<AnyElement>, info: Call<'_>) -> Option<String> {
    if value.as_ref().is_some_and(|value| has_infinity(value, info)) {
        return None;
    }
    let ty = literal_type(info.argument_type(0));
    // SAFETY: the type is that of the argument.
    Some(unsafe { fill::render(value.map(|value| value.datum()), ty) }.or_raise())
}

#[pg_extern]
fn stored_text(value: AnyElement, info: Call<'_>) -> String {
    // SAFETY: the type is that of the argument.
    unsafe { convert::printed_text::Printer::new(info.argument_type(0)).print(value.datum(), "") }.or_raise()
}

/// Renders an array as the list of an IN condition. Returns NULL as [`_engine_literal`] does.
#[pg_extern]
fn _engine_list(array: Option<AnyElement>, info: Call<'_>) -> Option<String> {
    if array.as_ref().is_some_and(|array| has_infinity(array, info)) {
        return None;
    }
    let element = types::element(types::base(info.argument_type(0)));
    // SAFETY: the argument is declared as an array.
    let values = array.map_or(vec![None], |array| unsafe { io::array_elements(array.datum()) });
    // SAFETY: the type is that of the elements.
    Some(unsafe { fill::list(&values, literal_type(element)) }.or_raise())
}
