//! Keeps the [summary](lake_summary) of each cold tier in step with its Iceberg table.
//!
//! The summary has an upper bound for the first column of each index, by which scans and key checks skip the lake. It
//! is written in the transaction that commits the rows. If it were written afterward, a row with `id` 1001 could be
//! cold while the bound was still 1000: a lookup would miss that row, and an INSERT could duplicate its key.
//!
//! A partition that is tiered by rows also has lower bounds for its keys. A lookup without the time would otherwise ask the
//! engine once for each later partition.
//!
//! Bounds only widen, so a measurement reads only the files that can move them, and the latest summary also serves
//! older snapshots.

use std::rc::Rc;

use arrow_array::{cast::AsArray, types::Int64Type};
use coldfront_core::{commit::Protocol, ident::TableRef, quote};
use pgrx::pg_sys;

use super::{
    lake::Lake,
    lake_queries::{self, End, Rows},
};
use crate::{
    catalog::{
        embedded, lake_row_count, lake_state,
        lake_summary::{self, Column, Head, Summary},
        registry,
        table::Table,
        table_changes,
    },
    engine::{session, table_context},
    error::{OrRaise, Result},
    pg::{catalog, locks, subxact, syscache, xact},
    txn::publication,
};

/// Returns the cold tier that is stored in an Iceberg table. It does not wait for DDL, which may be waiting for the caller.
fn cold_tier(table: &TableRef) -> Option<Rc<Lake>> {
    let name = table.to_string();
    let described = Table::find(registry::entry(|entry| entry.iceberg_table == name)?.cold())?;
    let real = described.real_table.filter(|_| described.has_hot_table() || described.keeps_hot_rows())?;
    let is_free = locks::try_relation_to_read;
    (is_free(real) && is_free(described.foreign_table?) && !table_changes::is_changing(real)).then_some(())?;
    (catalog::relation_kind(real) == b'r').then_some(())?;
    catalog::with_relation(real, pg_sys::NoLock, Lake::of).ok()?
}

/// Returns the attribute number and the type of each column that a summary should have.
pub(super) fn wanted_columns(lake: &Lake) -> Vec<(i16, pg_sys::Oid)> {
    let key_columns = |form: &pg_sys::FormData_pg_index| {
        // Without a time column, the column that rises may follow another one, as in `(room_id, sequence)`.
        let count = if lake.upper_bound.is_some() { 1 } else { form.indnkeyatts as usize };
        // SAFETY: the row is in the system cache, and its vector begins with the key columns.
        unsafe { form.indkey.values.as_slice(count) }.to_vec()
    };
    let indexes = catalog::with_relation(lake.table, pg_sys::NoLock, |table| table.indexes());
    let numbers = indexes.into_iter().filter_map(|index| syscache::read(index, key_columns)).flatten();
    let mut wanted: Vec<_> = numbers.map(|number| (number, catalog::column_type(lake.table, number))).collect();
    let time_column = lake.upper_bound.map(|cutoff| cutoff.key);
    wanted.retain(|(number, ty)| lake_queries::has_bound(*ty) && Some(*number) != time_column);
    wanted.sort_by_key(|(number, _)| *number);
    wanted.dedup();
    wanted
}

fn wants_lower_bound(lake: &Lake, ty: pg_sys::Oid) -> bool {
    lake.keeps_hot_rows
        && [pg_sys::INT2OID, pg_sys::INT4OID, pg_sys::INT8OID, pg_sys::UUIDOID].contains(&ty)
        && syscache::class(lake.table).is_some_and(|class| class.relispartition)
}

/// Whether a column was measured without the lower bound that it should have.
pub(super) fn lacks_lower_bound(lake: &Lake, column: &Column) -> bool {
    column.least.is_none() && column.greatest.is_some() && wants_lower_bound(lake, column.ty.into())
}

fn count(lake: &Lake, rows: Rows, source: &str) -> Result<i64> {
    let mut count = 0;
    let add = |found: &arrow_array::RecordBatch| {
        count += found.column(0).as_primitive::<Int64Type>().values().iter().sum::<i64>();
        Ok(())
    };
    // SAFETY: only a number is kept.
    unsafe { lake_queries::scan(lake, rows, &format!("SELECT count(*) FROM {source}"), add) }?;
    Ok(count)
}

/// Measures a table. If the result may not cover every state that `former` did, its `since` is zero.
fn measure(lake: &Lake, rows: Rows, former: &lake_summary::Found) -> Result<Summary> {
    let (table, wanted) = (&lake.cold.table, wanted_columns(lake));
    let mut summary = Summary { rows: count(lake, rows, &table.to_string())?, ..Summary::default() };
    if !embedded::is_used() {
        summary.head.sequence = session::with(|s| s.served_sequence(table))?;
    }
    // An emptied table begins anew, because its sequences may too.
    let former = former.as_ref().filter(|(former, _)| summary.rows > 0 || former.rows == 0);
    summary.since = former.filter(|(_, is_current)| *is_current).map_or(0, |(former, _)| former.since);
    let attributes: Vec<_> = wanted.iter().map(|(attribute, _)| *attribute).collect();
    let outputs = lake_queries::columns(lake, &attributes)?.ok_or_else(|| lake.changing())?;
    for ((attribute, ty), output) in wanted.into_iter().zip(outputs) {
        let is_same = |column: &&Column| (column.attribute, column.ty) == (attribute, ty.to_u32());
        let mut column =
            former.and_then(|(former, _)| former.columns.iter().find(is_same).cloned()).unwrap_or_else(|| {
                summary.since = 0;
                Column { attribute, ty: ty.to_u32(), greatest: None, least: None, has_nulls: false }
            });
        if lacks_lower_bound(lake, &column) {
            summary.since = 0;
        }
        let has_lower_bound = wants_lower_bound(lake, ty);
        if summary.rows > 0 {
            lake_queries::widen(lake, rows, &output, End::Greatest, &mut column.greatest)?;
            if has_lower_bound {
                lake_queries::widen(lake, rows, &output, End::Least, &mut column.least)?;
            }
            let name = quote::ident(&catalog::column_name(lake.table, attribute));
            let any_null = format!("(SELECT 1 FROM {table} WHERE {name} IS NULL LIMIT 1)");
            column.has_nulls = column.has_nulls || count(lake, rows, &any_null)? > 0;
        }
        // Any value is a lower bound for a column that has none left.
        column.least = column.least.take().or_else(|| column.greatest.clone()).filter(|_| has_lower_bound);
        summary.columns.push(column);
    }
    Ok(summary)
}

/// Returns the result of this transaction's commit to a REST catalog, which was measured on top of `base`.
fn committed_head(table: &TableRef, base: Head) -> Result<Head> {
    let recorded = if embedded::is_used() { None } else { lake_state::newest(table)? };
    let Some(pointer) = recorded.map(|row| row.state.pointer) else { return Ok(base) };
    // The engine may have rebased the commit on that of another program. Only a joint commit tells.
    Ok(match pointer.pending {
        Some(pending) if pending.sequence > base.sequence => base,
        pending => Head { sequence: pointer.sequence, snapshot: pending.and(pointer.snapshot).unwrap_or(0) },
    })
}

fn store(table: &TableRef, mut summary: Summary) {
    if summary.since == 0 {
        summary.since = xact::current_id();
    }
    lake_summary::write(table, Some(&summary));
}

/// Runs `commit`, and brings the summaries and row counts of the tables that it changes up to date in the same transaction.
pub fn commit_with(commit: fn() -> Result<()>) -> Result<()> {
    if !session::with(|s| s.txn.needs_commit()) || xact::is_on_standby() || !lake_summary::has_table() {
        return commit();
    }
    session::with(|s| s.refuse_doomed())?;
    xact::see_last_command();
    let mut tables: Vec<(TableRef, Option<i64>)> = publication::call(&Protocol::RowCounts)?;
    tables.sort_by_key(|(table, _)| table.to_string());
    let mut measured = Vec::new();
    for (table, _) in tables.iter().cloned() {
        locks::commits_xact(&table.to_string());
        let former = lake_summary::newest(&table)?;
        // The commit does not depend on this: without a summary, statements ask the lake.
        let attempt = |lake: Rc<Lake>| subxact::attempt(|| measure(&lake, Rows::Committing, &former).or_raise());
        let new = xact::with_snapshot(|| cold_tier(&table).and_then(attempt));
        if let Some((former, _)) = &former
            && new.as_ref().is_none_or(|new| new.columns != former.columns || (former.rows == 0 && new.rows > 0))
        {
            // The lake must not get these rows unless PostgreSQL gets their bounds, so the commit has to be joint.
            xact::current_id();
        }
        measured.extend((former.is_some() || new.is_some()).then_some((table, new)));
    }
    commit()?;
    tables.iter().for_each(|(table, rows)| lake_row_count::write(&table.to_string(), *rows));
    for (table, new) in measured {
        match new {
            Some(new) => {
                let (covers, head) = (lake_summary::state(&table)?, committed_head(&table, new.head)?);
                store(&table, Summary { covers, head, ..new });
            }
            None => lake_summary::write(&table, None),
        }
    }
    Ok(())
}

/// Removes the summary of a table that is being dropped or redefined.
pub fn forget(table: &TableRef) -> Result<()> {
    if lake_summary::newest(table)?.is_some() {
        locks::commits_xact(&table.to_string());
        lake_summary::write(table, None);
    }
    Ok(())
}

/// Measures a cold tier again, after a commit that has bypassed its summary or a new index.
pub fn refresh(table: &TableRef) -> Result<()> {
    measurable(table).map_or(Ok(()), |lake| update(&lake))
}

/// Like [`refresh`], but leaves no summary that misses the rows which the archiver has committed to a REST catalog.
pub fn cover_export(table: &TableRef) -> Result<()> {
    if embedded::is_used() {
        return Ok(());
    }
    locks::commits_xact(&table.to_string());
    measurable(table).map_or_else(|| forget(table), |lake| update(&lake))
}

fn measurable(table: &TableRef) -> Option<Rc<Lake>> {
    (lake_summary::has_table() && session::with(|s| s.txn.write_count()) == 0).then(|| cold_tier(table))?
}

fn catalog_head(table: &TableRef) -> Result<Head> {
    if embedded::is_used() {
        return Ok(Head::default());
    }
    let stats = session::with(|s| s.table_stats(table, true))?;
    Ok(Head { sequence: stats.sequence, snapshot: stats.snapshot.unwrap_or(0) })
}

fn update(lake: &Lake) -> Result<()> {
    let table = &lake.cold.table;
    session::ensure_connected_within(0)?;
    let head = catalog_head(table)?;
    let (covers, former) = (lake_summary::state(table)?, lake_summary::newest(table)?);
    if let Some((former, true)) = &former
        && former.head == head
        && former.columns.iter().map(|column| (column.attribute, column.ty.into())).eq(wanted_columns(lake))
        && !former.columns.iter().any(|column| lacks_lower_bound(lake, column))
    {
        return Ok(());
    }
    table_context::refresh_heads();
    let mut new = Summary { covers, ..measure(lake, Rows::WithDeleted, &former)? };
    // A later state was measured if there has been a commit in the meantime.
    if new.head.sequence <= head.sequence {
        new.head = head;
    }
    // A concurrent commit writes a summary of its own.
    if locks::try_commits_xact(&table.to_string())
        && lake_summary::state(table)? == new.covers
        && lake_summary::newest(table)?.unzip().0 == former.unzip().0
    {
        store(table, new);
    }
    Ok(())
}
