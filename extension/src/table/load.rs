//! Lets the engine write the data files for a COPY from Parquet, if PostgreSQL would only check the single rows.
//!
//! Constraints are verified afterward, in a subtransaction. Any doubt undoes it and leaves the files to the ordinary COPY,
//! which alone reports errors and waits for concurrent writers.

mod checks;
mod unique;

use coldfront_core::{files::Rule, ident::TableRef, types::ColumnType};
use pgrx::pg_sys::{self};

use super::{access::statement, lake::Lake};
use crate::{
    catalog::{real_tables, table_changes},
    convert::target::targets,
    delta::{
        self,
        bulk::{self, Collector, Storage, consumers},
    },
    engine::session,
    error::{OrRaise, Result},
    gucs,
    pg::{
        catalog, config,
        handles::Rel,
        index,
        statistics::{self, Counter},
        subxact, triggers, xact,
    },
    rollup,
    txn::row_sender::{ModifyKind, WritePlan},
};
use checks::Checks;

/// The highest precision of a time or a timestamp.
const MICROSECONDS: i32 = 6;
/// Verification reads the existing rows too. With more of them for each new row, the ordinary COPY is faster. The second
/// limit applies if the engine only has to compare columns.
const OLD_ROWS_MAX: u64 = 20;
const OLD_COMPARED_ROWS_MAX: u64 = 200;

/// Calls `stage` with the Iceberg table, an input number, the rules for all columns and the smallest number of rows.
/// Returns the number of rows, or `None` if the ordinary COPY must load them. The table is the target of that COPY.
pub fn directly(
    table: Rel<'_>,
    stage: impl FnOnce(&TableRef, u64, Vec<Rule>, u64) -> Result<Option<u64>>,
) -> Result<Option<u64>> {
    // The backend has no copy of the rows, which PREPARE TRANSACTION and DDL above READ COMMITTED would need.
    if xact::uses_transaction_snapshot() || config::allows_prepared_transactions() {
        return Ok(None);
    }
    let Some(rules) = (real_tables::is_real(table) && !examines_rows(table)).then(|| rules(table)).flatten() else {
        return Ok(None);
    };
    let Some(lake) = Lake::of(table)?.filter(|lake| !lake.keeps_hot_rows) else { return Ok(None) };
    let Some(threshold) = (if lake.is_on_path_lake { Some(1) } else { gucs::bulk_rows() }) else { return Ok(None) };
    if table_changes::is_changing(lake.table) || !consumers::permit_bypass(lake.table, ModifyKind::Insert) {
        return Ok(None);
    }
    lake.lock_to_insert(table, true)?;
    lake.count(0, 0);
    // The times of the rows stay unknown. Recomputing a whole rollup pays only if most of its rows are new.
    let threshold = threshold.max(rollup::writes::watches(lake.table).map_or(Ok(0), |_| old_rows(&lake))?);
    let load = |min_rows: u64| {
        let mut collector = collector(table, &lake, min_rows.max(threshold))?;
        let loaded = collector.load(|input, min_rows| stage(&lake.cold.table, input, rules, min_rows))?;
        collector.close().map(|()| loaded)
    };
    let loaded = if Checks::are_needed(table) { load_and_verify(table, &lake, load) } else { load(0) };
    let loaded = loaded.map_err(|error| error.on_relation(&lake.cold.relation))?;
    match loaded {
        Some(rows) => {
            statistics::count(table, Counter::Inserted, rows as i64);
            rollup::writes::note_any_rows(lake.table);
        }
        None => statement::restart_load(),
    }
    Ok(loaded)
}

fn old_rows(lake: &Lake) -> Result<u64> {
    let is_new = session::with(|s| s.txn.has_created(&lake.cold.table));
    let cold_rows = if is_new { 0 } else { session::with(|s| s.seen_stats(&lake.cold.table))?.rows };
    Ok(cold_rows + delta::rows(lake.delta) as u64)
}

fn collector(table: Rel<'_>, lake: &Lake, min_rows: u64) -> Result<Collector> {
    let (columns, cold) = (targets(table, |_| true)?, lake.cold.clone());
    let plan = WritePlan { table: cold.table, relation: cold.relation, kind: ModifyKind::Insert, columns };
    let &Lake { foreign_table, delta, table: heap_part, is_on_path_lake, .. } = lake;
    let storage = Storage { foreign_table, delta, heap_part, is_on_path_lake };
    Ok(Collector::new(storage, plan, xact::writing_command(), min_rows))
}

/// `load` gets the smallest number of rows.
fn load_and_verify(table: Rel<'_>, lake: &Lake, load: impl FnOnce(u64) -> Result<Option<u64>>) -> Result<Option<u64>> {
    let has_keys = index::has_unique(table);
    if has_keys && !unique::may_exclude_writers(table, lake) {
        return Ok(None);
    }
    let outcome = subxact::attempt_write(|| {
        let Some(checks) = Checks::of(table) else { return Ok(None) };
        let ratio = if checks.only_compare() && !has_keys { OLD_COMPARED_ROWS_MAX } else { OLD_ROWS_MAX };
        let Some(rows) = load(old_rows(lake).or_raise() / ratio)? else { return Ok(None) };
        xact::see_last_command();
        checks.verify(lake).and_then(|()| if has_keys { unique::verify(table, lake) } else { Ok(()) }).or_raise();
        Result::Ok(Some(rows))
    });
    let loaded = outcome.unwrap_or_else(|reason| {
        // The reason can quote a value that the user may not read.
        let message = format!("coldfront: COPY checks the rows for {} one by one: {reason}", lake.cold.relation);
        pgrx::ereport!(pgrx::PgLogLevel::LOG_SERVER_ONLY, pgrx::PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, message);
        Ok(None)
    })?;
    if has_keys && loaded.is_some() {
        // The key checks of later statements do not see pending writes.
        xact::with_snapshot(|| bulk::settle(lake.delta))?;
    }
    Ok(loaded)
}

fn examines_rows(table: Rel<'_>) -> bool {
    let has_triggers = triggers::defined(table).is_some_and(|triggers| {
        triggers.trig_insert_before_row
            || triggers.trig_insert_after_row
            || triggers.trig_insert_before_statement
            || triggers.trig_insert_after_statement
    });
    has_triggers || table.class().relispartition
}

fn rules(table: Rel<'_>) -> Option<Vec<Rule>> {
    let rule = |column: &pg_sys::FormData_pg_attribute| {
        let (ty, typmod) =
            (ColumnType::from_postgres(column.atttypid.to_u32(), column.atttypmod).ok()?, column.atttypmod);
        // Without a length, the trailing spaces are part of the stored value.
        let ty = if ty == ColumnType::Bpchar && typmod < 0 { ColumnType::Text } else { ty };
        let max_characters = match ty {
            ColumnType::Text | ColumnType::Bpchar => usize::try_from(typmod - pg_sys::VARHDRSZ).ok(),
            ColumnType::Numeric { .. } => None,
            _ if typmod < 0 || typmod == MICROSECONDS => None,
            _ => return None,
        };
        let name = catalog::name(&column.attname);
        (column.attgenerated == 0).then_some(Rule { name, ty, max_characters, is_required: column.attnotnull })
    };
    table.descriptor().columns().map(rule).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}
