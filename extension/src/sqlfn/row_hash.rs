//! The function that [hashes](row_hash) a record.

use coldfront_core::{cpu_yield::CpuYield, sqlstate, types::ColumnType};
use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, Datum},
};

use crate::{
    convert::{self, row_hash},
    error::{Error, OrRaise, Result},
    pg::compat,
};

/// Number of rows between opportunities to yield the CPU.
const ROWS_PER_YIELD: u32 = 64;

/// Declares the function's calling convention, like `PG_FUNCTION_INFO_V1`.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_row_hash() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

/// Implements the strict function `coldfront._row_hash(record)`. pgrx has no safe type for arbitrary records.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_row_hash(info: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: the only argument is a non-null record. `fn_extra` is private to this function and is allocated in
    // `fn_mcxt`.
    unsafe {
        let row = pg_sys::pg_detoast_datum((*info).args.as_slice(1)[0].value.cast_mut_ptr());
        let row = row.cast::<pg_sys::HeapTupleHeaderData>();
        let function = (*info).flinfo;
        let is_known = (*function).fn_extra.cast::<RowHasher>().as_ref().is_some_and(|rows| rows.has_type_of(row));
        if !is_known {
            let rows = RowHasher::describe(row, (*function).fn_mcxt).or_raise();
            (*function).fn_extra = PgMemoryContexts::For((*function).fn_mcxt).leak_and_drop_on_delete(rows).cast();
        }
        let rows = &mut *(*function).fn_extra.cast::<RowHasher>();
        Datum::from(rows.hash(row) as i64)
    }
}

/// State for hashing rows of one type.
struct RowHasher {
    descriptor: pg_sys::TupleDesc,
    type_id: pg_sys::Oid,
    typmod: i32,
    columns: Vec<ColumnType>,
    values: Vec<Datum>,
    nulls: Vec<bool>,
    cpu_yield: CpuYield,
    hashed: u32,
}

impl RowHasher {
    /// # Safety
    /// `row` is a composite datum, and `memory` outlives the result.
    unsafe fn describe(row: *const pg_sys::HeapTupleHeaderData, memory: pg_sys::MemoryContext) -> Result<Self> {
        // SAFETY: a composite datum carries its type. The descriptor is copied into `memory`, and every index is below
        // `natts`.
        unsafe {
            let (type_id, typmod) = type_of(row);
            let before = pg_sys::MemoryContextSwitchTo(memory);
            let descriptor = pg_sys::lookup_rowtype_tupdesc_copy(type_id, typmod);
            pg_sys::MemoryContextSwitchTo(before);
            let mut columns = Vec::new();
            for at in 0..(*descriptor).natts {
                let attribute = compat::attribute(descriptor, at);
                let ty = convert::column_type((*attribute).atttypid, (*attribute).atttypmod);
                columns.push(ty.map_err(|why| {
                    let message = format!("coldfront: cannot hash column {} of a row: {why}", at + 1);
                    Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, why.hint())
                })?);
            }
            let (values, nulls) = (vec![Datum::null(); columns.len()], vec![true; columns.len()]);
            Ok(Self { descriptor, type_id, typmod, columns, values, nulls, cpu_yield: CpuYield::begin(), hashed: 0 })
        }
    }

    /// # Safety
    /// `row` is a record.
    unsafe fn has_type_of(&self, row: *const pg_sys::HeapTupleHeaderData) -> bool {
        // SAFETY: `row` is a composite datum.
        (self.type_id, self.typmod) == unsafe { type_of(row) }
    }

    /// # Safety
    /// `row` is a record of the described type.
    unsafe fn hash(&mut self, row: *mut pg_sys::HeapTupleHeaderData) -> u64 {
        self.hashed = self.hashed.wrapping_add(1);
        if self.hashed.is_multiple_of(ROWS_PER_YIELD) {
            self.cpu_yield.offer();
        }
        // SAFETY: the tuple matches the descriptor, the arrays have an entry for each column, and each value has its
        // column's type.
        unsafe {
            let mut tuple = pg_sys::HeapTupleData {
                t_len: pgrx::varlena::varsize_any(row.cast()) as u32,
                t_data: row,
                ..Default::default()
            };
            let (values, nulls) = (self.values.as_mut_ptr(), self.nulls.as_mut_ptr());
            pg_sys::heap_deform_tuple(&raw mut tuple, self.descriptor, values, nulls);
            let values = self.values.iter().zip(&self.nulls).map(|(value, is_null)| (!is_null).then_some(*value));
            row_hash::of(self.columns.iter().copied().zip(values))
        }
    }
}

/// # Safety
/// `row` is a record.
unsafe fn type_of(row: *const pg_sys::HeapTupleHeaderData) -> (pg_sys::Oid, i32) {
    // SAFETY: the header of a composite datum uses the `t_datum` member of the union.
    unsafe { ((*row).t_choice.t_datum.datum_typeid, (*row).t_choice.t_datum.datum_typmod) }
}
