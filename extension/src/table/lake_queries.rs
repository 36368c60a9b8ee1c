//! Queries on the newest state of a table's data files, from which its summary and its computed keys are built.

use arrow_array::{RecordBatch, cast::AsArray};
use coldfront_core::{frame::Scope, quote, types::ColumnType};
use pgrx::pg_sys;

use super::lake::Lake;
use crate::{
    catalog::lake_summary::Extreme,
    engine::query,
    error::Result,
    fdw,
    pg::{catalog, handles::Snapshot, interrupts, memory::in_temporary_context, xact},
    scan::{batch, output::Output},
};

#[derive(Clone, Copy)]
pub enum Rows {
    WithDeleted,
    /// Like `WithDeleted`, in the state that the transaction is about to commit.
    Committing,
}

///
/// # Safety
/// `take` keeps no pointer to what it allocates in the current memory context, which is reset after each call.
pub unsafe fn scan(lake: &Lake, rows: Rows, sql: &str, mut take: impl FnMut(&RecordBatch) -> Result<()>) -> Result<()> {
    let is_written = lake.own_changes() > 0 || matches!(rows, Rows::Committing);
    let scope = if is_written { Scope::Write } else { Scope::Read(0) };
    let mut take = |batch: &RecordBatch| {
        interrupts::serve();
        // SAFETY: the condition on `take` is the same.
        unsafe { in_temporary_context(|| take(batch)) }.map(|()| true)
    };
    let run = |snapshot: Snapshot<'_>| xact::with_active(snapshot, || query::scan_with_deleted(sql, scope, &mut take));
    xact::ignoring_isolation(|| xact::with_newest_snapshot(run)).map_err(|error| error.on_relation(&lake.cold.relation))
}

/// Returns the foreign table's columns for attributes of the table, or `None` if a statement is changing one of them.
pub fn columns(lake: &Lake, attributes: &[i16]) -> Result<Option<Vec<Output>>> {
    let all = catalog::with_relation(lake.foreign_table, pg_sys::AccessShareLock, |opened| {
        fdw::all_columns(opened, lake.foreign_table)
    })?;
    let column = |number: &i16| {
        let wanted = catalog::column_name(lake.table, *number);
        all.iter().find(|column| matches!(column, Output::Column { name, .. } if *name == wanted)).cloned()
    };
    Ok(attributes.iter().map(column).collect())
}

/// Whether a type has a fixed length, and the engine orders it as PostgreSQL does.
pub fn has_bound(ty: pg_sys::Oid) -> bool {
    use pg_sys::{DATEOID, INT2OID, INT4OID, INT8OID, TIMESTAMPOID, TIMESTAMPTZOID, UUIDOID};
    [INT2OID, INT4OID, INT8OID, DATEOID, TIMESTAMPOID, TIMESTAMPTZOID, UUIDOID].contains(&ty)
}

#[derive(Clone, Copy)]
pub enum End {
    Least,
    Greatest,
}

/// Moves a bound outward to the least or the greatest value of a column that [`has_bound`].
pub fn widen(lake: &Lake, rows: Rows, column: &Output, end: End, bound: &mut Option<Extreme>) -> Result<()> {
    let (beyond, aggregate, order) = match end {
        End::Least => ("<", "min", "ASC"),
        End::Greatest => (">", "max", "DESC"),
    };
    let Output::Column { name, ty, .. } = column else { unreachable!("a table has no averages") };
    let (name, outputs) = (quote::ident(name), std::slice::from_ref(column));
    // The condition lets the engine skip the files that it has seen.
    let outside =
        |(literal, _): &Extreme| format!("{name} {beyond} CAST({} AS {})", quote::literal(literal), ty.storage_type());
    let condition = bound.as_ref().map_or_else(|| format!("{name} IS NOT NULL"), outside);
    // ALTER TABLE measures anew under its lock. The manifests have both ends.
    let is_in_manifests = bound.is_none() && *ty != ColumnType::Uuid;
    let source = match is_in_manifests {
        true => format!("(SELECT {aggregate}({name}) AS {name} FROM {})", lake.cold.table),
        false => lake.cold.table.to_string(),
    };
    let top = format!("SELECT {name} FROM {source} WHERE {condition} ORDER BY 1 {order} LIMIT 1");
    let sql = format!("{}, CAST({name} AS VARCHAR) FROM ({top})", fdw::select_list(outputs, false));
    let keep = |found: &RecordBatch| {
        let (converted, literals) = (batch::convert(outputs, false, found)?, found.column(1).as_string::<i32>());
        if let Some(value) = (converted.rows > 0).then(|| converted.value(0, 0)).flatten() {
            let bytes = match ty {
                // SAFETY: a uuid has 16 bytes.
                ColumnType::Uuid => unsafe { value.cast_mut_ptr::<[u64; 2]>().read_unaligned() },
                _ => [value.value() as u64, 0],
            };
            *bound = Some((literals.value(0).to_owned(), bytes));
        }
        Ok(())
    };
    // SAFETY: the value is copied.
    unsafe { scan(lake, rows, &sql, keep) }
}
