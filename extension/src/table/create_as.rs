//! Loads a real table that CREATE TABLE AS creates. PostgreSQL's receiver would fill the table before it has an Iceberg
//! table, so all rows would pass through the heap part and the WAL.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{self, DestReceiver},
};

use super::access::{inserts, statement};
use crate::{
    catalog::{real_tables, table_changes},
    pg::{node, xact},
};

/// Applies the changes that were noted after a position, which gives a new table its Iceberg table.
type Settle = extern "C-unwind" fn(usize);

#[repr(C)]
struct Receiver {
    base: DestReceiver,
    original: *mut DestReceiver,
    settle: Settle,
    /// These are null unless the new table is a real table.
    target: *mut pg_sys::ResultRelInfo,
    estate: *mut pg_sys::EState,
    command: u32,
}

/// Puts a receiver in front of that of CREATE TABLE AS.
///
/// # Safety
/// The executor has started and not run, and its receiver is that of CREATE TABLE AS.
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(description: *mut pg_sys::QueryDesc, settle: Settle) {
    // SAFETY: the receiver lives as long as the executor, and PostgreSQL destroys only the original.
    unsafe {
        let original = (*description).dest;
        let base =
            DestReceiver { receiveSlot: Some(receive), rStartup: Some(start), rShutdown: Some(end), ..*original };
        let receiver: *mut Receiver =
            pg_sys::MemoryContextAlloc((*(*description).estate).es_query_cxt, size_of::<Receiver>()).cast();
        receiver.write(Receiver { base, original, settle, target: null_mut(), estate: null_mut(), command: 0 });
        (*description).dest = receiver.cast();
    }
}

unsafe extern "C-unwind" fn start(this: *mut DestReceiver, operation: i32, descriptor: pg_sys::TupleDesc) {
    // SAFETY: `intercept` has created the receiver. No value has a destructor, so an error may jump out.
    unsafe {
        let (this, position) = (&mut *this.cast::<Receiver>(), table_changes::position());
        (*this.original).rStartup.expect("a receiver has all callbacks")(this.original, operation, descriptor);
        if let Some(table) = table_changes::changed_since(position).filter(|table| real_tables::is_real_table(*table)) {
            (*this.original).rShutdown.expect("a receiver has all callbacks")(this.original);
            (this.settle)(position);
            open(this, table);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn open(this: *mut Receiver, table: pg_sys::Oid) {
    // SAFETY: the statement has locked the table, which `end` closes.
    unsafe {
        let this = &mut *this;
        (this.target, this.estate) = (node::make::<pg_sys::ResultRelInfo>(), pg_sys::CreateExecutorState());
        pg_sys::InitResultRelInfo(this.target, pg_sys::table_open(table, pg_sys::NoLock as i32), 0, null_mut(), 0);
        this.command = xact::writing_command();
        statement::begin(std::ptr::from_mut(this) as usize, this.command, statement::Size::Any);
    }
}

unsafe extern "C-unwind" fn receive(row: *mut pg_sys::TupleTableSlot, this: *mut DestReceiver) -> bool {
    // Declared without pgrx's guard, so that its errors pass through unchanged.
    unsafe extern "C-unwind" {
        fn ExecConstraints(
            target: *mut pg_sys::ResultRelInfo,
            row: *mut pg_sys::TupleTableSlot,
            estate: *mut pg_sys::EState,
        );
    }
    // SAFETY: the row has the columns of the new table. No value has a destructor, so an error may jump out.
    unsafe {
        let this = &*this.cast::<Receiver>();
        let Some(target) = this.target.as_mut() else {
            return (*this.original).receiveSlot.expect("a receiver has all callbacks")(row, this.original);
        };
        // The partitioning of the Iceberg table can add constraints.
        if !(*(*target.ri_RelationDesc).rd_att).constr.is_null() {
            ExecConstraints(target, row, this.estate);
            pg_sys::MemoryContextReset((*(*this.estate).es_per_tuple_exprcontext).ecxt_per_tuple_memory);
        }
        inserts::insert(target.ri_RelationDesc, row, this.command, 0, null_mut());
        true
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(this: *mut DestReceiver) {
    // SAFETY: `start` has run, and what `open` has acquired is released once.
    unsafe {
        let key = this as usize;
        let this = &*this.cast::<Receiver>();
        let Some(target) = this.target.as_ref() else {
            let end = (*this.original).rShutdown.expect("a receiver has all callbacks");
            return pg_sys::ffi::pg_guard_ffi_boundary(|| end(this.original));
        };
        statement::end(key);
        pg_sys::table_close(target.ri_RelationDesc, pg_sys::NoLock as i32);
        pg_sys::FreeExecutorState(this.estate);
    }
}
