//! The calls through which the write paths report their changes, except for the [triggers](super::triggers) of heap tables.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use coldfront_core::{
    commit::Protocol,
    ident::TableRef,
    ranges::{EVERYTHING, Ranges},
};
use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, Oid},
};

use super::{
    conditions::Comparison,
    key::KeyType,
    lake,
    parts::{self, Input},
    pending::{self, Target},
    registry,
};
use crate::{
    engine::session,
    error::Result,
    gucs,
    pg::{catalog, executor::Expression, inval, locks, memory::in_temporary_context, partition, tree::Tree, xact},
    txn::publication,
};

/// A column of a table whose values are keys of a target.
pub struct Watch {
    target: Target,
    column: i16,
    ty: KeyType,
}

type Watches = BTreeMap<u32, Rc<Vec<Watch>>>;

thread_local! {
    static WATCHES: RefCell<Option<(u64, Watches)>> = const { RefCell::new(None) };
    pub(super) static HAS_REFRESHED: Cell<bool> = const { Cell::new(false) };
}

/// Returns `None` if no rollup depends on the rows of a table.
pub fn watches(table: Oid) -> Option<Rc<Vec<Watch>>> {
    let changes = inval::changes();
    if WATCHES.with_borrow(|known| known.as_ref().is_none_or(|(at, _)| *at != changes)) {
        // SAFETY: a watch has only numbers.
        WATCHES.set(Some((changes, unsafe { in_temporary_context(find_watches) })));
    }
    WATCHES.with_borrow(|known| known.as_ref()?.1.get(&table.to_u32()).cloned())
}

/// A rollup on another one derives its changes from that one's.
fn is_own_level(chain: &registry::Chain, level: usize) -> bool {
    chain.len() == level.max(1)
}

fn find_watches() -> Watches {
    let mut all = BTreeMap::<u32, Vec<Watch>>::new();
    for chain in registry::chains() {
        let levels = (0..=chain.len()).filter(|level| is_own_level(&chain, *level));
        for input in levels.filter_map(|level| Input::of(&chain, level)) {
            for leaf in input.leaves() {
                let watch = input.time_column(leaf).map(|column| Watch { target: input.target, column, ty: input.ty });
                all.entry(leaf.to_u32()).or_default().extend(watch);
            }
        }
    }
    all.into_iter().map(|(table, watches)| (table, Rc::new(watches))).collect()
}

/// Notes a row that is inserted or deleted.
pub fn note_row(watches: &[Watch], value: impl Fn(i16) -> Option<Datum>) {
    for watch in watches {
        let key = watch.ty.key(value(watch.column));
        pending::note(watch.target, (key, key));
    }
}

/// Whether so few rows should be read before they are deleted, because [`note_matches`] may make all buckets stale.
pub fn wants_rows(table: Oid, count: u64) -> bool {
    gucs::bulk_rows().is_some_and(|large| count < large) && watches(table).is_some()
}

/// Notes that rows are deleted unread, because they satisfy the conditions of a scan.
///
/// # Safety
/// The conditions belong to the running scan.
pub unsafe fn note_matches(scan: Tree<pg_sys::ScanState>, conditions: &[Tree]) {
    let note = || {
        for watch in watches(scan.relation().expect("the scan has a table").oid()).unwrap_or_default().iter() {
            let mut times = Ranges::of(EVERYTHING);
            let comparisons = conditions.iter().filter_map(|clause| Comparison::of(*clause));
            for comparison in comparisons.filter(|it| it.column.varattno() == watch.column) {
                // SAFETY: the operand belongs to the scan, and needs no row.
                let value = || unsafe { Expression::detached(comparison.operand(), scan.plan_state()) }.value();
                times = times.within(comparison.keys(watch.ty, value));
            }
            times.iter().for_each(|range| pending::note(watch.target, range));
        }
    };
    // SAFETY: the ranges that are noted have only numbers.
    unsafe { in_temporary_context(note) };
}

/// TRUNCATE gives a part a new version, unless the same transaction has created its file.
#[pg_guard]
pub extern "C-unwind" fn note_truncation(table: Oid) {
    if HAS_REFRESHED.get() {
        note_any_rows(table);
    }
}

/// Notes that a table gains or loses rows whose times are unknown.
pub fn note_any_rows(table: Oid) {
    watches(table).unwrap_or_default().iter().for_each(|watch| pending::note(watch.target, EVERYTHING));
}

/// Notes the rows between two cutoffs of a tiered table. They may come from a partition that no refresh has seen.
pub fn note_moved_cutoff(table: Oid, cold: Oid, cutoffs: [Datum; 2]) {
    for watch in watches(cold).unwrap_or_default().iter() {
        let is_key = partition::key_column(table)
            .is_some_and(|key| catalog::column_name(table, key) == catalog::column_name(cold, watch.column));
        let [old, new] = cutoffs.map(|cutoff| watch.ty.key(Some(cutoff)));
        pending::note(watch.target, if is_key { (old.min(new), old.max(new) - 1) } else { EVERYTHING });
    }
}

/// Notes that any row of an Iceberg table may change. `None` stands for all tables.
pub fn note_table(table: Option<&TableRef>) {
    note_lake(table, |_| None);
}

/// Notes the commit of another program to the embedded catalog, which does not fail for the sake of a rollup.
pub fn note_commit(table: &TableRef, before: &str, after: &str) {
    note_lake(Some(table), |input| lake::between_files(input, table, before, after).ok());
}

fn note_lake(table: Option<&TableRef>, changed: impl Fn(&Input) -> Option<Ranges>) {
    let Some(registry) = registry::table() else { return };
    // These writers lock no part, so the first refresh of a rollup waits for this lock instead. A standby permits it.
    locks::relation_in(registry, pg_sys::RowExclusiveLock);
    for chain in registry::chains() {
        for part in parts::of(&chain).iter().filter(|part| is_own_level(&chain, part.input.level)) {
            if table.is_none() || part.lake.as_ref() == table {
                let times = changed(&part.input).unwrap_or_else(|| Ranges::of(EVERYTHING));
                times.iter().for_each(|range| pending::note(part.input.target, range));
            }
        }
    }
}

pub fn before_commit() -> Result<()> {
    if session::with(|s| s.txn.has_raw_writes() && s.txn.needs_commit()) {
        session::with(|s| s.refuse_doomed())?;
        let tables: Vec<TableRef> = publication::call(&Protocol::ChangedTables)?;
        xact::with_snapshot(|| tables.iter().for_each(|table| note_table(Some(table))));
    }
    pending::flush(false);
    Ok(())
}

pub fn end_transaction() {
    HAS_REFRESHED.set(false);
    pending::forget();
}
