//! COPY TO a file. PostgreSQL's COPY formats CSV, and the other formats receive the rows of the query.

use std::{
    collections::HashSet,
    ffi::{c_char, c_int, c_void},
    ptr::null_mut,
};

use coldfront_core::{
    files::{Content, Format, Step},
    sqlstate,
    types::ColumnType,
};
use pgrx::{
    pg_guard,
    pg_sys::{self, DestReceiver},
};
use serde_json::Value;

use super::transfer::{Transfer, current};
use crate::{
    convert::{nested::Storage, target::Target},
    engine::file_job::FileJob,
    error::{Error, OrRaise, Result},
    pg::{
        client_copy, compat,
        handles::{Descriptor, Slot},
        io, node,
        tree::{List, Tree, or_null},
    },
};

/// Declared without pgrx's guard, so that errors pass through unchanged.
mod raw {
    use std::ffi::{c_char, c_int, c_void};

    use pgrx::pg_sys::{CopyToState, List, Oid, PlannedStmt, Query, QueryDesc, RawStmt};

    unsafe extern "C-unwind" {
        pub fn DoCopyTo(state: CopyToState) -> u64;
        pub fn EndCopyTo(state: CopyToState);
        pub fn pg_analyze_and_rewrite_fixedparams(
            statement: *mut RawStmt,
            text: *const c_char,
            types: *const Oid,
            count: c_int,
            environment: *mut c_void,
        ) -> *mut List;
        pub fn pg_plan_query(
            query: *mut Query,
            text: *const c_char,
            options: c_int,
            values: *mut c_void,
        ) -> *mut PlannedStmt;
        pub fn ExecutorStart(description: *mut QueryDesc, flags: c_int);
        pub fn ExecutorFinish(description: *mut QueryDesc);
        pub fn ExecutorEnd(description: *mut QueryDesc);
    }
}

#[repr(C)]
struct Receiver<'a> {
    base: DestReceiver,
    transfer: *mut Transfer<'a>,
    row_type: pg_sys::TupleDesc,
    row_memory: pg_sys::MemoryContext,
}

/// # Safety
/// See [`super::run`]. The statement has a query.
pub unsafe fn run(transfer: *mut Transfer, query_string: *const c_char) -> u64 {
    // SAFETY: these are the steps of PostgreSQL's own COPY, and an abort releases what they acquire.
    unsafe {
        let query = raw_statement(or_null((*transfer).statement.query()));
        if matches!((*transfer).options.format, Format::Csv(_)) {
            let state = begin_csv(transfer, query, query_string);
            (*transfer).rows = raw::DoCopyTo(state);
            raw::EndCopyTo(state);
        } else {
            let queries = raw::pg_analyze_and_rewrite_fixedparams(query, query_string, null_mut(), 0, null_mut());
            let options = pg_sys::CURSOR_OPT_PARALLEL_OK as c_int;
            let description = describe(
                transfer,
                raw::pg_plan_query(only_query(List::new(queries)).as_ptr(), query_string, options, null_mut()),
                query_string,
            );
            raw::ExecutorStart(description, 0);
            begin_rows((*description).dest.cast(), (*description).tupDesc);
            compat::run_executor(description);
            raw::ExecutorFinish(description);
            raw::ExecutorEnd(description);
            release(description);
        }
        finish(&mut *transfer);
        (*transfer).rows
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn raw_statement(query: *mut pg_sys::Node) -> *mut pg_sys::RawStmt {
    // SAFETY: the new node is zeroed.
    unsafe {
        let statement = node::make::<pg_sys::RawStmt>();
        ((*statement).stmt, (*statement).stmt_location) = (query, -1);
        statement
    }
}

fn create(transfer: &Transfer, content: Content) -> Result<Step> {
    Ok(Step::Create { place: transfer.options.place()?, content, compression: transfer.options.compression })
}

#[pg_guard]
unsafe extern "C-unwind" fn begin_csv(
    transfer: *mut Transfer,
    query: *mut pg_sys::RawStmt,
    query_string: *const c_char,
) -> pg_sys::CopyToState {
    // SAFETY: the query is a raw statement, and the transfer lives as long as the COPY.
    unsafe {
        let (transfer, parse) = (&mut *transfer, pg_sys::make_parsestate(null_mut()));
        (*parse).p_sourcetext = query_string;
        let (no_table, options) = (pg_sys::InvalidOid, transfer.statement.options().as_ptr());
        let state = pg_sys::BeginCopyTo(
            parse,
            null_mut(),
            query,
            no_table,
            null_mut(),
            false,
            Some(write_line),
            null_mut(),
            options,
        );
        transfer.job = Some(create(transfer, Content::Bytes).and_then(FileJob::for_bytes).or_raise());
        state
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn write_line(line: *mut c_void, length: c_int) {
    // SAFETY: the COPY of the current transfer is running, and passes a row without its line ending.
    let (job, line) = unsafe { (current().job(), std::slice::from_raw_parts(line.cast(), length as usize)) };
    job.add_bytes(line).and_then(|()| job.add_bytes(b"\n")).or_raise();
}

#[pg_guard]
extern "C-unwind" fn only_query(queries: List<pg_sys::Query>) -> Tree<pg_sys::Query> {
    match queries.exactly() {
        Some([query]) if query.command_type() == pg_sys::CmdType::CMD_SELECT || !query.returning_list().is_empty() => {
            query
        }
        _ => {
            let message = "COPY query must be a single statement that returns rows";
            Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Use SELECT, or a RETURNING clause.").raise()
        }
    }
}

/// Pushes the snapshot that [`release`] pops.
#[pg_guard]
unsafe extern "C-unwind" fn describe(
    transfer: *mut Transfer,
    plan: *mut pg_sys::PlannedStmt,
    query_string: *const c_char,
) -> *mut pg_sys::QueryDesc {
    // SAFETY: a utility statement has an active snapshot. The receiver lives in the statement's memory context.
    unsafe {
        pg_sys::PushCopiedSnapshot(pg_sys::GetActiveSnapshot());
        pg_sys::UpdateActiveSnapshotCommandId();
        let base = DestReceiver {
            receiveSlot: Some(receive),
            mydest: pg_sys::CommandDest::DestCopyOut,
            ..*pg_sys::None_Receiver
        };
        let row_memory = (*pg_sys::CreateStandaloneExprContext()).ecxt_per_tuple_memory;
        let receiver: *mut Receiver = pg_sys::palloc(size_of::<Receiver>()).cast();
        receiver.write(Receiver { base, transfer, row_type: null_mut(), row_memory });
        pg_sys::CreateQueryDesc(
            plan,
            query_string,
            pg_sys::GetActiveSnapshot(),
            null_mut(),
            receiver.cast(),
            null_mut(),
            null_mut(),
            0,
        )
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn release(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has ended, and `describe` has pushed the snapshot.
    unsafe {
        pg_sys::FreeQueryDesc(description);
        pg_sys::PopActiveSnapshot();
    }
}

/// Starts the job before the executor runs, because a parallel plan could not read the credentials.
#[pg_guard]
unsafe extern "C-unwind" fn begin_rows(receiver: *mut Receiver, row_type: pg_sys::TupleDesc) {
    // SAFETY: `describe` has created the receiver, and the descriptor is that of the query's rows.
    unsafe {
        (*receiver).row_type = pg_sys::BlessTupleDesc(pg_sys::CreateTupleDescCopy(row_type));
        let transfer = &mut *(*receiver).transfer;
        let (targets, types): (Vec<_>, Vec<_>) = Descriptor::new(row_type).attributes().map(column).unzip();
        let mut names = HashSet::new();
        if let Some(Target { name, .. }) = targets.iter().find(|target| !names.insert(&target.name)) {
            let message = format!("coldfront: column \"{name}\" would occur more than once in the file");
            Error::refused("42701", message, "Give the columns different names with AS.").raise();
        }
        let job = match transfer.options.format {
            Format::Parquet if targets.is_empty() => {
                Err(Error::value(sqlstate::FEATURE_NOT_SUPPORTED, "coldfront: a Parquet file needs a column"))
            }
            Format::Parquet => {
                let content = Content::Parquet(targets.iter().map(|target| target.name.clone()).zip(types).collect());
                create(transfer, content).and_then(|step| FileJob::for_rows(targets, step))
            }
            _ => create(transfer, Content::Bytes).and_then(FileJob::for_bytes),
        };
        transfer.job = Some(job.or_raise());
    }
}

/// Returns a column with its Iceberg type. A type that a table could not have is written as text.
fn column(attribute: &pg_sys::FormData_pg_attribute) -> (Target, Value) {
    let target = Target::shown(attribute.attnum, attribute);
    let storage = match target.ty {
        ColumnType::Float4Array | ColumnType::Vector { .. } => Some(Storage::floats()),
        _ => Storage::of(attribute.atttypid, attribute.atttypmod).ok().filter(|_| !target.is_shown()),
    };
    (target, storage.unwrap_or(Storage::Scalar(ColumnType::Text)).iceberg())
}

#[pg_guard]
unsafe extern "C-unwind" fn receive(row: *mut pg_sys::TupleTableSlot, receiver: *mut DestReceiver) -> bool {
    // SAFETY: `begin_rows` has started the job for this row type, and nothing refers to the row's memory afterwards.
    unsafe {
        let Receiver { transfer, row_type, row_memory, .. } = *receiver.cast::<Receiver>();
        let (transfer, previous) = (&mut *transfer, pg_sys::MemoryContextSwitchTo(row_memory));
        let row = Slot::new(row);
        let added = match transfer.options.format {
            Format::Parquet => transfer.job().add_row(row),
            _ => transfer.job().add_bytes(&json_line(row, Descriptor::new(row_type))),
        };
        pg_sys::MemoryContextSwitchTo(previous);
        pg_sys::MemoryContextReset(row_memory);
        added.or_raise();
        transfer.rows += 1;
        true
    }
}

/// # Safety
/// The row has this type, which is registered.
unsafe fn json_line(row: Slot<'_>, row_type: Descriptor<'_>) -> Vec<u8> {
    // The session's styles could drop digits of floats, or print values that another session reads differently.
    let _style = io::StoredStyle::set();
    // SAFETY: the row has this registered type, and the function returns a json value.
    let mut line = unsafe {
        row.deform_all();
        let (row, row_type) = (row.as_ptr(), row_type.as_ptr());
        let tuple = pg_sys::heap_form_tuple(row_type, (*row).tts_values, (*row).tts_isnull);
        let json = io::call(pg_sys::row_to_json, &[Some(pg_sys::heap_copy_tuple_as_datum(tuple, row_type))]);
        io::with_varlena(json, <[u8]>::to_vec)
    };
    // A json column keeps its line breaks, which can only be between its tokens.
    line.iter_mut().filter(|byte| matches!(byte, b'\n' | b'\r')).for_each(|byte| *byte = b' ');
    line.push(b'\n');
    line
}

#[pg_guard]
extern "C-unwind" fn finish(transfer: &mut Transfer) {
    let (is_for_client, is_binary) = (transfer.options.path.is_none(), transfer.options.is_binary());
    let job = transfer.job();
    job.finish().or_raise();
    if is_for_client {
        client_copy::send(is_binary, || job.next().map(|chunk| chunk.map(|chunk| chunk.bytes))).or_raise();
    }
}
