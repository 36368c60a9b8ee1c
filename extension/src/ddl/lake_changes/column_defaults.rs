//! Gives the cold rows the default of a new column: as a change of metadata if possible, and otherwise in new data files.
//!
//! In the first case other engines do not see the column until the compactor has written it to all files.

use arrow_array::{
    Array,
    cast::AsArray,
    types::{
        Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
        TimestampMicrosecondType,
    },
};
use arrow_schema::DataType;
use coldfront_core::{
    default_property,
    frame::{Scope, TableStats},
    sqlstate,
    types::ColumnType,
    write::{Action, PastValues, RowIds, Written},
};
use pgrx::{JsonB, pg_sys};

use super::indexes;
use crate::{
    convert::{
        column_types::column_type,
        target::{self, Target},
        write::Column,
    },
    ddl::{call::call, create_table::new_tables::is_new},
    engine::{query, row_batches::RowBatches, session, transaction::Write, write},
    error::{Error, OrRaise, Result, rewrite_notice},
    gucs, mesh,
    pg::{
        catalog::{self, ColdTable},
        io, xact,
    },
    txn,
};

/// A table within these limits is rewritten in about a second.
const SMALL_ROWS: u64 = 300_000;
const SMALL_BYTES: u64 = 8 << 20;
const SMALL_FILES: u64 = 32;

/// The value that a new column has in the existing rows.
pub(super) struct ColumnDefault {
    pub name: String,
    pub value: pg_sys::Datum,
    pub type_oid: pg_sys::Oid,
    pub typmod: i32,
}

/// The lake has the new columns, and the delta has no tombstones.
pub(super) fn apply(table: pg_sys::Oid, foreign_table: pg_sys::Oid, mut defaults: Vec<ColumnDefault>) {
    if defaults.is_empty() {
        return;
    }
    let cold = catalog::cold_table(foreign_table);
    let size = ColdSize::of(table, &cold);
    if !is_new(table) && size.may_have_snapshot() {
        let should_defer = size.should_defer(table, false);
        defaults.retain(|default| {
            let past = match deferrable_value(table, default) {
                Ok(value) if should_defer => {
                    let query = "SELECT coldfront._defer_default($1::pg_catalog.regclass, $2::pg_catalog.name, $3)";
                    call::<()>(table, query, &[default.name.as_str().into(), value.into()]);
                    return false;
                }
                Ok(value) => PastValues::Default(value),
                Err(reason) => {
                    if size.has_rows() {
                        rewrite_notice::for_column(&cold.relation, &default.name, &reason);
                    }
                    PastValues::Unknown
                }
            };
            set_past_values(table, JsonB(serde_json::json!({ &default.name: past })));
            true
        });
    }
    if !defaults.is_empty() {
        fill(table, &cold, &defaults, &size).map_err(|error| error.on_relation(&cold.relation)).or_raise();
    }
}

/// Records for time travel the [`PastValues`] of each named column, which is being written to all current files.
pub(super) fn set_past_values(table: pg_sys::Oid, columns: JsonB) {
    call::<()>(table, "SELECT coldfront._set_past_values($1::pg_catalog.regclass, $2)", &[columns.into()]);
}

/// Returns the value to record, or the reason why the files must get it at once.
fn deferrable_value(table: pg_sys::Oid, default: &ColumnDefault) -> std::result::Result<String, String> {
    let query = "SELECT coldfront._default_obstacle($1::pg_catalog.regclass, $2)";
    call::<String>(table, query, &[mesh::is_member().into()]).map_or(Ok(()), Err)?;
    let value = serialize(default).ok_or("The default cannot be recorded in the table's metadata.")?;
    Ok(default_property::encode(&value))
}

/// The committed state of a table's cold rows. It is unknown if the transaction has created or renamed the table.
pub struct ColdSize(Option<TableStats>);

impl ColdSize {
    pub fn of(table: pg_sys::Oid, cold: &ColdTable) -> Self {
        Self((!is_new(table)).then(|| session::with(|s| s.table_stats(&cold.table, true)).ok()).flatten())
    }

    pub fn has_rows(&self) -> bool {
        self.0.as_ref().is_some_and(|size| size.rows > 0)
    }

    fn may_have_snapshot(&self) -> bool {
        self.0.as_ref().is_none_or(|size| size.snapshot.is_some())
    }

    /// Other engines get a new column at once if that costs little.
    ///
    /// With `hides_existing_column`, a small table is rewritten even without other engines, because raw SQL and unforeseen
    /// clients may depend on that column.
    pub fn should_defer(&self, table: pg_sys::Oid, hides_existing_column: bool) -> bool {
        let Some(size) = self.0.as_ref().filter(|_| self.has_rows()) else { return false };
        let is_small = size.rows <= SMALL_ROWS && size.bytes <= SMALL_BYTES && size.files <= SMALL_FILES;
        !is_small || gucs::tables::defers_defaults() || !(hides_existing_column || has_other_readers(table))
    }
}

fn has_other_readers(table: pg_sys::Oid) -> bool {
    call(table, "SELECT coldfront._has_other_readers() WHERE $1 IS NOT NULL", &[]) == Some(true)
}

/// Returns the stored value in Iceberg's binary single-value serialization.
fn serialize(default: &ColumnDefault) -> Option<Vec<u8>> {
    let ty = column_type(default.type_oid, default.typmod).ok()?;
    let mut column = Column::new(ty, &default.name);
    // SAFETY: the value is not NULL, and has the type of its column.
    unsafe { column.append(default.value, false) }.ok()?;
    let array = column.finish();
    let bytes: Vec<u8> = match array.data_type() {
        // SAFETY: the value has the type of its column.
        _ if ty == ColumnType::Uuid => unsafe { io::uuid_bytes(default.value) }.into(),
        DataType::Boolean => vec![array.as_boolean().value(0).into()],
        DataType::Int32 => array.as_primitive::<Int32Type>().value(0).to_le_bytes().into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(0).to_le_bytes().into(),
        DataType::Float32 => array.as_primitive::<Float32Type>().value(0).to_le_bytes().into(),
        DataType::Float64 => array.as_primitive::<Float64Type>().value(0).to_le_bytes().into(),
        DataType::Decimal128(..) => array.as_primitive::<Decimal128Type>().value(0).to_be_bytes().into(),
        DataType::Utf8 => array.as_string::<i32>().value(0).into(),
        DataType::Binary => array.as_binary::<i32>().value(0).into(),
        DataType::Time64(_) => array.as_primitive::<Time64MicrosecondType>().value(0).to_le_bytes().into(),
        DataType::Date32 => array.as_primitive::<Date32Type>().value(0).to_le_bytes().into(),
        DataType::Timestamp(..) => array.as_primitive::<TimestampMicrosecondType>().value(0).to_le_bytes().into(),
        // The default of every list is the text of an array.
        DataType::List(_) => {
            let print = |element: Option<f32>| element.map_or("NULL".to_owned(), |number| format!("{number:?}"));
            let elements = array.as_list::<i32>().value(0);
            let texts: Vec<_> = elements.as_primitive_opt::<Float32Type>()?.iter().map(print).collect();
            format!("{{{}}}", texts.join(",")).into()
        }
        _ => return None,
    };
    Some(bytes)
}

/// Replaces each cold row with a copy that has the defaults. The rows stay in the engine, so this also preserves those
/// that other programs have written beyond the cutoff, and values that PostgreSQL cannot represent.
fn fill(table: pg_sys::Oid, cold: &ColdTable, defaults: &[ColumnDefault], size: &ColdSize) -> Result<()> {
    txn::lock_to_change(&cold.table, &cold.relation)?;
    let has_rows = has_rows(cold)?;
    // An older snapshot would miss the defaults, also in rows that have been deleted since.
    if has_rows || size.may_have_snapshot() {
        let query = "SELECT coldfront._drop_stubs(coldfront._entry_of($1::pg_catalog.regclass), true, true)";
        call::<()>(table, query, &[]);
    }
    // A default that the lake cannot store, such as an infinite date, is acceptable if no cold row needs it.
    if !has_rows {
        return Ok(());
    }
    defaults.iter().try_for_each(|default| require_storable(default, cold))?;
    let target = |(default, attribute): (&ColumnDefault, i16)| {
        let ty = target::column_type(default.type_oid, default.typmod, table, &default.name)?;
        Ok(Target::new(attribute, ty, default.name.clone()))
    };
    let mut values = RowBatches::new(defaults.iter().zip(1..).map(target).collect::<Result<_>>()?, false);
    // SAFETY: each target has the number and the type of its default.
    unsafe { values.add_values(|attribute| Some(defaults[attribute as usize - 1].value)) }?;
    values.finish()?;
    // Unlike a truncation, a deletion lists the removed files in its snapshot, where other programs look for them.
    let all_rows = RowIds::Query(format!("SELECT filename, file_row_number FROM {}", cold.table));
    let actions = vec![Action::CopyWith(values.as_rows()), Action::Delete(all_rows)];
    let Written { inserted, deleted, .. } = write::apply(&cold.table, actions, Write::Rows, xact::writing_command())?;
    if inserted != deleted {
        let message = format!("coldfront: the engine stored {inserted} of {deleted} rows of {}", cold.relation);
        return Err(Error::refused(sqlstate::INTERNAL, message, "Retry the transaction."));
    }
    xact::see_last_command();
    indexes::note_rewrite(table);
    Ok(())
}

/// Every cold row would have to return to the heap for such a default, which is too much to do without being asked.
fn require_storable(default: &ColumnDefault, cold: &ColdTable) -> Result<()> {
    let Ok(ty) = column_type(default.type_oid, default.typmod) else { return Ok(()) };
    // SAFETY: the value is not NULL, and has the type of its column.
    unsafe { Column::new(ty, &default.name).append(default.value, false) }.map(drop).map_err(|why| {
        let why = why.to_string();
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: cannot give the cold rows of {} this default, because {}",
                cold.relation,
                why.trim_start_matches("coldfront: ")
            ),
            "Use a default that Iceberg can store, such as the date 9999-12-31, or add the column without a default and then \
             use SET DEFAULT for new rows. To keep this default, call coldfront.untier_table() or use SET ACCESS METHOD heap first.",
        )
    })
}

fn has_rows(cold: &ColdTable) -> Result<bool> {
    let mut is_found = false;
    query::scan(&format!("SELECT 1 FROM {} LIMIT 1", cold.table), Scope::Write, &mut |batch| {
        is_found |= batch.num_rows() > 0;
        Ok(true)
    })?;
    Ok(is_found)
}
