//! Lets the engine's indexes follow CREATE INDEX, DROP INDEX, REINDEX and the statements that rewrite cold rows.
//!
//! No statement fails for their sake. The first lookup builds what is missing, and unused files expire.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use coldfront_core::index::requests::Build;
use pgrx::{
    pg_guard,
    pg_sys::{self, Oid},
};

use crate::{
    catalog::{programs, real_tables::is_real_table, table::Table, tier_tree::Cutoff},
    ddl::{create_table::new_tables::is_new, guard},
    gucs,
    pg::{catalog, config, partition, portal, xact},
    table::{
        self,
        indexes::{
            events::{self, Event},
            upkeep::{self, IndexedTable, attempt},
        },
    },
};

/// CREATE INDEX waits for this many cold rows.
const WAIT_ROWS_MAX: u64 = 10_000_000;
/// The time in which the engine has to list the files of a table, and in which it has to remove runs.
const LISTING_LIMIT: Duration = Duration::from_secs(5);
const REMOVAL_LIMIT: Duration = Duration::from_secs(1);

thread_local! {
    /// The tables that have lost an index. Their runs stay until COMMIT, so that a rollback costs no build.
    static SHRUNK: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
}

pub fn note_rewrite(table: Oid) {
    events::note(Event::Rewritten(table));
}

pub(super) fn note_conversion(table: Oid) {
    events::note(Event::Converted(table));
}

/// PostgreSQL marks the indexes that ALTER TABLE rebuilds, and those that a new partition inherits, as internal.
#[pg_guard]
pub extern "C-unwind" fn relation_created(relation: Oid, argument: Option<&pg_sys::ObjectAccessPostCreate>) {
    if argument.is_some_and(|it| !it.is_internal) {
        events::note(Event::Created(relation));
    }
}

#[pg_guard]
pub extern "C-unwind" fn relation_dropped(relation: Oid) {
    upkeep::table_of(relation).into_iter().for_each(|table| events::note(Event::DroppedFrom(table)));
}

/// Acts on the events that a utility statement has added after a position.
#[pg_guard]
pub extern "C-unwind" fn after_statement(position: usize, is_reindex: bool) {
    let events = events::take_from(position);
    if !xact::can_use_engine() || guard::is_suspended() || table::is_loading_dump() || config::is_binary_upgrade() {
        return;
    }
    xact::see_last_command();
    let (mut created, mut rewritten, mut rebuilt) = (Vec::new(), Vec::new(), BTreeMap::<u32, Vec<Oid>>::new());
    for event in events {
        match event {
            Event::Created(index) if !is_reindex && upkeep::table_of(index).is_some() => created.push(index),
            Event::DroppedFrom(table) if !is_reindex => SHRUNK.with_borrow_mut(|all| all.push(table)),
            Event::Rewritten(table) => rewritten.push((table, Build::Wait)),
            // Such a statement has to be instant.
            Event::Converted(table) => rewritten.push((table, Build::Start)),
            // The archiver rebuilds indexes only to shrink those of the hot rows.
            Event::Filled(index) if is_reindex && !programs::is_archiver() => {
                upkeep::table_of(index).inspect(|table| rebuilt.entry(table.to_u32()).or_default().push(index));
            }
            _ => {}
        }
    }
    remove(rebuilt);
    if let Err(cause) = rewritten.into_iter().try_for_each(build_after_rewrite) {
        pgrx::notice!("coldfront: the indexes do not cover the rewritten cold rows yet: {cause}");
    }
    // The partitions of a table share the limit, and the first failure.
    let mut rows_left = WAIT_ROWS_MAX;
    for index in created {
        if let Err(cause) = build(index, &mut rows_left) {
            pgrx::notice!("coldfront: index \"{}\" does not cover all cold rows yet: {cause}", name_of(index));
            break;
        }
    }
}

/// A heap table leaves a rewrite with all its indexes too. Otherwise the next writer would scan the rows for its key.
fn build_after_rewrite((table, build): (Oid, Build)) -> Result<(), String> {
    if !gucs::indexes::have_space() || xact::is_background_worker() || !is_real_table(table) || is_new(table) {
        return Ok(());
    }
    attempt(None, || IndexedTable::open(table)?.map_or(Ok(()), |table| table.build_all(build)))
}

/// Users know the index of a cold partition by that of its tiered table.
fn name_of(index: Oid) -> String {
    let parent =
        upkeep::table_of(index).filter(|it| Table::is_cold_partition(*it)).and_then(|_| partition::parent(index));
    catalog::schema_and_name(parent.unwrap_or(index)).1
}

/// The engine skips cold rows by their times without such an index. `coldfront._is_brin_on()` has the same rule.
fn is_brin_on_time_column(index: Oid) -> bool {
    let Some(table) = upkeep::table_of(index) else { return false };
    let by_rows = Table::of(table).and_then(|it| it.row_cutoff()).map(|(column, _)| column);
    let Some(column) = by_rows.or_else(|| Cutoff::key_name(table)) else { return false };
    catalog::with_relation(index, pg_sys::AccessShareLock, |opened| {
        opened.class().relam == pg_sys::BRIN_AM_OID
            && matches!(opened.key_attributes(), &[key] if key > 0 && catalog::column_name(table, key) == column)
    })
}

fn build(index: Oid, rows_left: &mut u64) -> Result<(), String> {
    let Some(table) = attempt(None, || IndexedTable::of_index(index))? else { return Ok(()) };
    let (name, relation) = (name_of(index), table.name());
    let Some(described) = table.first_variant(index) else {
        if !is_brin_on_time_column(index) {
            pgrx::notice!(
                "coldfront: index \"{name}\" cannot cover the cold rows of {relation}, so queries will scan them"
            );
        }
        return Ok(());
    };
    // A worker that repeats the DDL of a mesh must not hold up replication.
    if !gucs::indexes::have_space() || xact::is_background_worker() || upkeep::table_of(index).is_some_and(is_new) {
        return Ok(());
    }
    let found = attempt(Some(LISTING_LIMIT), || table.cover(described, Build::No))?;
    let how = match found.uncovered.iter().map(|(_, rows)| rows).sum() {
        0 => return Ok(()),
        rows if rows > *rows_left => Build::Start,
        rows => {
            *rows_left -= rows;
            Build::Wait
        }
    };
    let found = attempt(None, || table.cover(described, how))?;
    if how == Build::Start && found.obstacle.is_none() && !found.uncovered.is_empty() {
        pgrx::notice!(
            "coldfront: the cold rows of {relation} are added to index \"{name}\" in the background; \
             see coldfront.index_status"
        );
    }
    found.obstacle.map_or(Ok(()), Err)
}

/// Removes the runs of the dropped indexes of each table, and of those that are listed for it. The first failure ends this,
/// so that an outage costs at most one limit.
fn remove(tables: BTreeMap<u32, Vec<Oid>>) {
    let outcome =
        tables.into_iter().filter(|(table, _)| is_real_table((*table).into())).try_for_each(|(table, listed)| {
            attempt(Some(REMOVAL_LIMIT), || {
                IndexedTable::open(table.into())?.map_or(Ok(()), |table| table.remove(&listed))
            })
        });
    if let Err(cause) = outcome {
        pgrx::debug1!("coldfront: could not remove the files of an index: {cause}");
    }
}

pub fn before_commit() {
    remove(SHRUNK.take().into_iter().map(|table| (table.to_u32(), Vec::new())).collect());
}

pub fn end_transaction(committed: bool) {
    SHRUNK.take();
    // A portal is active while a concurrent statement commits one of its steps.
    if !committed || !portal::has_active() {
        events::take_from(0);
    }
}
