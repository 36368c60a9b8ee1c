//! Row hashes for comparing a heap partition with its copy in Iceberg. A row's values are hashed as one stream, so that
//! swapping values between rows changes the result. Each value is first normalized to the form that the lake stores.

use std::hash::{DefaultHasher, Hasher};

use coldfront_core::{cpu_yield::CpuYield, sqlstate, types::ColumnType};
use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, Datum},
};

use crate::{
    convert,
    error::{Error, OrRaise, Result},
    pg::{compat, io},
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
        let mut hasher = DefaultHasher::new();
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
            for ((ty, value), is_null) in self.columns.iter().zip(&self.values).zip(&self.nulls) {
                hasher.write_u8(u8::from(*is_null));
                if !is_null {
                    add(&mut hasher, *value, *ty);
                }
            }
        }
        hasher.finish()
    }
}

/// # Safety
/// `row` is a record.
unsafe fn type_of(row: *const pg_sys::HeapTupleHeaderData) -> (pg_sys::Oid, i32) {
    // SAFETY: the header of a composite datum uses the `t_datum` member of the union.
    unsafe { ((*row).t_choice.t_datum.datum_typeid, (*row).t_choice.t_datum.datum_typmod) }
}

/// Hashes a value, encoded so that different sequences of values never produce the same byte stream.
///
/// # Safety
/// `value` is a valid value of the type.
unsafe fn add(hasher: &mut DefaultHasher, value: Datum, ty: ColumnType) {
    let mut bytes = |bytes: &[u8]| {
        hasher.write_usize(bytes.len());
        hasher.write(bytes);
    };
    // SAFETY: `value` is a datum of type `ty`, and each arm reads that type's representation.
    unsafe {
        match ty {
            ColumnType::Bool => hasher.write_u8(u8::from(value.value() & 0xff != 0)),
            ColumnType::Int2 => hasher.write_i64(i64::from(value.value() as i16)),
            ColumnType::Int4 | ColumnType::Date => hasher.write_i64(i64::from(value.value() as i32)),
            ColumnType::Int8 | ColumnType::Time | ColumnType::Timestamp | ColumnType::Timestamptz => {
                hasher.write_i64(value.value() as i64);
            }
            ColumnType::Float4 => hasher.write_u32(real(f32::from_bits(value.value() as u32))),
            ColumnType::Float8 => hasher.write_u64(double(f64::from_bits(value.value() as u64))),
            ColumnType::Numeric { scale, .. } => {
                let number = io::with_varlena(value, |body| coldfront_core::numeric::decode(body, scale as u8));
                // A value that is not a decimal of this scale cannot be stored in the lake, so any hash will do.
                match number {
                    Ok(number) => hasher.write_i128(number),
                    Err(_) => io::with_varlena(value, bytes),
                }
            }
            ColumnType::Text | ColumnType::Json | ColumnType::Bytea => io::with_varlena(value, bytes),
            ColumnType::Bpchar => io::with_text(value, |text| bytes(text.trim_end_matches(' ').as_bytes())),
            ColumnType::Jsonb | ColumnType::Nested => bytes(io::jsonb_to_text(value).as_bytes()),
            ColumnType::Interval => bytes(io::interval_to_text(value).as_bytes()),
            ColumnType::AsText { type_oid } => bytes(io::output_stored(value, type_oid.into()).as_bytes()),
            ColumnType::Uuid => bytes(&io::uuid_bytes(value)),
            ColumnType::Vector { type_oid } => {
                let reals = convert::vector_to_reals(value, type_oid).or_raise();
                add(hasher, reals, ColumnType::Float4Array);
            }
            ColumnType::Float4Array => match io::real_elements(value) {
                Some(elements) => {
                    hasher.write_usize(elements.len());
                    for element in elements {
                        hasher.write_u8(u8::from(element.is_none()));
                        hasher.write_u32(element.map_or(0, real));
                    }
                }
                None => bytes(io::output(value, pg_sys::FLOAT4ARRAYOID).as_bytes()),
            },
        }
    }
}

/// Returns a float's bits with zero and NaN normalized, because the lake keeps neither the sign of zero nor NaN
/// payloads.
fn real(value: f32) -> u32 {
    if value.is_nan() { f32::NAN.to_bits() } else { (value + 0.0).to_bits() }
}

/// Like [`real`], for double precision.
fn double(value: f64) -> u64 {
    if value.is_nan() { f64::NAN.to_bits() } else { (value + 0.0).to_bits() }
}
