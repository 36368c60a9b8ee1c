//! COPY FROM files. The engine turns them into a stream for PostgreSQL's COPY, unless it can load them directly.

use std::{
    ffi::{c_char, c_int, c_void},
    ptr::null_mut,
};

use coldfront_core::files::{Column, Columns, Format, Load, Shape, Step};
use pgrx::{pg_guard, pg_sys};

use super::{
    target::{self, Target},
    transfer::{Transfer, current},
};
use crate::{
    catalog::relocation,
    convert::{column_types, nested},
    engine::file_job::FileJob,
    error::{OrRaise, Result},
    pg::{catalog, client_copy, config, handles::Rel, internals, node, types},
    table,
};

/// # Safety
/// See [`super::run`].
pub unsafe fn run(transfer: *mut Transfer, target: Target, query_string: *const c_char) -> u64 {
    let (mut relation, mut rows) = (null_mut(), 0);
    // SAFETY: `begin` opens the relation and the state, and `end` closes them; an abort releases both.
    unsafe {
        // This checks the privileges and the options before any file is opened.
        (*transfer).state = target::begin(&raw const target, Some(read), query_string, &raw mut relation);
        if !open(&mut *transfer, Rel::new(relation), &mut rows) {
            rows = target::CopyFrom((*transfer).state);
        }
        target::end(std::mem::take(&mut (*transfer).state), relation);
    }
    rows
}

/// Starts the job. Returns true if the engine has loaded the rows by itself.
#[pg_guard]
extern "C-unwind" fn open(transfer: &mut Transfer, relation: Rel<'_>, rows: &mut u64) -> bool {
    try_open(transfer, relation).or_raise().map(|loaded| *rows = loaded).is_some()
}

fn try_open(transfer: &mut Transfer, relation: Rel<'_>) -> Result<Option<u64>> {
    let (options, format) = (&transfer.options, transfer.options.format.clone());
    let job = transfer.job.insert(FileJob::for_bytes(Step::Open(options.place()?))?);
    if options.path.is_none() {
        client_copy::receive(options.is_binary(), |bytes| job.add_bytes(bytes))?;
        job.finish()?;
    }
    let statement = transfer.statement;
    let (descriptor, listed) = (relation.descriptor().as_ptr(), statement.attlist().as_ptr());
    // SAFETY: the function takes a list of names, and returns a list of integers.
    let numbers = unsafe { node::integers(pg_sys::CopyGetAttnums(descriptor, relation.as_ptr(), listed)) };
    let columns =
        columns(relation, transfer.target.expect("COPY FROM has a table"), &numbers, !statement.attlist().is_empty());
    let has_all = numbers.is_sorted() && numbers.len() == catalog::column_names(relation.oid()).len();
    if format == Format::Parquet && has_all && !options.has_others && statement.where_clause().is_none() {
        let loaded = table::load::directly(relation, |table, input, rules, min_rows| {
            relocation::await_relocation();
            let stamp = crate::engine::write::stamp_to_stage(table);
            job.run(Step::Load(Load { table: table.clone(), input, columns: columns.clone(), rules, min_rows, stamp }))
        })?;
        if loaded.is_some() {
            return Ok(loaded);
        }
    }
    // SAFETY: the COPY has begun, and has an input function for each column, which it has not called yet.
    unsafe {
        if matches!(format, Format::Parquet | Format::Json) && !pg_sys::Array_nulls {
            let functions = (*internals::copy_position(transfer.state)).input_functions;
            numbers.iter().for_each(|number| allow_null_elements(&mut *functions.add(*number as usize - 1)));
        }
    }
    job.run(Step::Convert { format, columns }).map(|()| None)
}

/// Makes an input function ignore `array_nulls = off`, under which the text of a list could not have a NULL. Defaults and
/// triggers still run with the session's setting.
unsafe fn allow_null_elements(function: &mut pg_sys::FmgrInfo) {
    unsafe extern "C-unwind" fn input(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
        // SAFETY: `fn_extra` is the original function, and COPY builds the call for this one value.
        unsafe {
            (*call).flinfo = (*(*call).flinfo).fn_extra.cast();
            let original = (*(*call).flinfo).fn_addr.expect("COPY has looked up the function");
            config::with_setting(c"array_nulls", c"on", || original(call))
        }
    }
    if [pg_sys::F_ARRAY_IN, pg_sys::F_RECORD_IN, pg_sys::F_DOMAIN_IN].contains(&function.fn_oid.to_u32()) {
        // SAFETY: the function has not been called yet, and its copy lives as long as it does.
        unsafe {
            let original = pg_sys::MemoryContextAlloc(function.fn_mcxt, size_of::<pg_sys::FmgrInfo>());
            original.cast::<pg_sys::FmgrInfo>().write(*function);
            function.fn_extra = original;
            function.fn_addr = Some(input);
        }
    }
}

/// Describes the columns with these numbers.
fn columns(relation: Rel<'_>, target: Target, numbers: &[i32], are_listed: bool) -> Columns {
    let name = |number: i32| catalog::column_name(target.table, number as i16);
    let attribute = |number: i32| relation.descriptor().column(number as i16);
    let column = |number: &i32| Column {
        name: name(*number),
        shape: shape(attribute(*number).atttypid),
        // SAFETY: the relation is open, and has a column with this number.
        has_default: !unsafe { pg_sys::build_column_default(relation.as_ptr(), *number) }.is_null(),
    };
    let is_generated = |number: &i32| !attribute(*number).attisdropped && attribute(*number).attgenerated != 0;
    let generated = (1..=relation.descriptor().count() as i32).filter(is_generated).map(name).collect();
    Columns { wanted: numbers.iter().map(column).collect(), are_listed, generated }
}

fn shape(type_oid: pg_sys::Oid) -> Shape {
    match column_types::base_type(type_oid, -1).0 {
        pg_sys::JSONOID | pg_sys::JSONBOID => Shape::Json,
        pg_sys::BYTEAOID => Shape::Bytea,
        pg_sys::UUIDOID => Shape::Uuid,
        pg_sys::INTERVALOID => Shape::Interval,
        pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID => Shape::Integer,
        pg_sys::BOOLOID | pg_sys::FLOAT4OID | pg_sys::FLOAT8OID | pg_sys::NUMERICOID | pg_sys::MONEYOID => {
            Shape::Scalar
        }
        pg_sys::DATEOID | pg_sys::TIMEOID | pg_sys::TIMETZOID | pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID => {
            Shape::Scalar
        }
        base if let Some(element) = nested::element_type(base) => Shape::Array(Box::new(shape(element))),
        base if (base == pg_sys::RECORDOID || types::kind(base) == pg_sys::TYPTYPE_COMPOSITE) => Shape::Record(
            column_types::attributes(base).into_iter().map(|field| (field.name, shape(field.type_oid))).collect(),
        ),
        _ => Shape::Other,
    }
}

/// Gives PostgreSQL the next bytes of the stream. It asks for at least one, and zero ends the COPY.
#[pg_guard]
unsafe extern "C-unwind" fn read(out: *mut c_void, _min_bytes: c_int, max_bytes: c_int) -> c_int {
    // SAFETY: the COPY of the current transfer is running, and `out` has room for `max_bytes`.
    unsafe {
        let transfer = current();
        while transfer.consumed == transfer.chunk.bytes.len() {
            // The errors of the engine name their own row.
            let position = internals::copy_position(transfer.state);
            (*position).is_hidden = true;
            let next = transfer.job().next().or_raise();
            (*position).is_hidden = false;
            let Some(chunk) = next else { return 0 };
            (transfer.chunk, transfer.consumed) = (chunk, 0);
            transfer.note_sources((*position).line);
        }
        let rest = &transfer.chunk.bytes[transfer.consumed..];
        let length = rest.len().min(max_bytes as usize);
        std::ptr::copy_nonoverlapping(rest.as_ptr(), out.cast(), length);
        transfer.consumed += length;
        length as c_int
    }
}
