//! Lets the engine write the data files for a COPY from Parquet, if PostgreSQL would do nothing with the single rows.

use coldfront_core::{files::Rule, ident::TableRef, types::ColumnType};
use pgrx::pg_sys::{self, Relation};

use super::{lake::Lake, statement};
use crate::{
    catalog::real_tables,
    error::Result,
    pg::{
        catalog, compat, config,
        statistics::{self, Counter},
        xact,
    },
    txn::row_sender::ModifyKind,
};

/// The highest precision of a time or a timestamp.
const MICROSECONDS: i32 = 6;

/// Calls `stage` with the Iceberg table, an input number, the rules for all columns and the smallest number of rows.
/// Returns the number of rows, or `None` if the ordinary COPY must load them.
///
/// # Safety
/// The table is open, and is the target of the running COPY.
pub unsafe fn directly(
    table: Relation,
    stage: impl FnOnce(&TableRef, u64, Vec<Rule>, u64) -> Result<Option<u64>>,
) -> Result<Option<u64>> {
    // A rollup needs the time of each row.
    // SAFETY: the table is open.
    if crate::rollup::writes::watches(unsafe { (*table).rd_id }).is_some() {
        return Ok(None);
    }
    // The backend has no copy of the rows, which PREPARE TRANSACTION and DDL above READ COMMITTED would need.
    if xact::uses_transaction_snapshot() || config::number_of_other(c"max_prepared_transactions") != Some(0) {
        return Ok(None);
    }
    // SAFETY: the table is open.
    unsafe {
        let Some(rules) = (real_tables::is_real(table) && !examines_rows(table)).then(|| rules(table)).flatten() else {
            return Ok(None);
        };
        let Some(lake) = Lake::of(table)? else { return Ok(None) };
        let Some(collector) = statement::collector((table, &lake), ModifyKind::Insert, xact::writing_command(), false)?
        else {
            return Ok(None);
        };
        lake.lock_to_insert(table, true)?;
        lake.count(0, 0);
        let loaded = collector.borrow_mut().load(|input, min_rows| stage(&lake.cold.table, input, rules, min_rows));
        let loaded = loaded.map_err(|error| error.on_relation(&lake.cold.relation))?;
        statistics::count(table, Counter::Inserted, loaded.unwrap_or(0) as i64);
        Ok(loaded)
    }
}

unsafe fn examines_rows(table: Relation) -> bool {
    // SAFETY: the table is open.
    unsafe {
        let has_checks = (*(*table).rd_att).constr.as_ref().is_some_and(|constraints| constraints.num_check > 0);
        let has_triggers = (*table).trigdesc.as_ref().is_some_and(|triggers| {
            triggers.trig_insert_before_row
                || triggers.trig_insert_before_statement
                || triggers.trig_insert_after_statement
        });
        has_checks || has_triggers || (*(*table).rd_rel).relispartition
    }
}

unsafe fn rules(table: Relation) -> Option<Vec<Rule>> {
    // SAFETY: the table is open.
    let columns = unsafe { (0..(*(*table).rd_att).natts).map(|at| &*compat::attribute((*table).rd_att, at)) };
    let rule = |column: &pg_sys::FormData_pg_attribute| {
        let (ty, typmod) =
            (ColumnType::from_postgres(column.atttypid.to_u32(), column.atttypmod).ok()?, column.atttypmod);
        // Without a length, the trailing spaces are part of the stored value.
        let ty = if ty == ColumnType::Bpchar && typmod < 0 { ColumnType::Text } else { ty };
        let max_characters = match ty {
            ColumnType::Text | ColumnType::Bpchar => usize::try_from(typmod - pg_sys::VARHDRSZ as i32).ok(),
            ColumnType::Numeric { .. } => None,
            _ if typmod < 0 || typmod == MICROSECONDS => None,
            _ => return None,
        };
        // SAFETY: the name of a column is a C string.
        let name = unsafe { catalog::text(column.attname.data.as_ptr()) };
        (column.attgenerated == 0).then_some(Rule { name, ty, max_characters, is_required: column.attnotnull })
    };
    columns.filter(|column| !column.attisdropped).map(rule).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}
