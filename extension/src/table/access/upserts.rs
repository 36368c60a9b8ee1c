//! Finds the cold rows with which the new rows of INSERT … ON CONFLICT conflict.
//!
//! The executor searches for one key at a time, and a request for each would take ten times as long as on a heap. Once a few
//! keys have needed the lake, the source is therefore read ahead, and one request looks up the keys of its next rows.

use std::{
    cell::{Cell, RefCell},
    ffi::CString,
    rc::Rc,
};

use pgrx::pg_sys::{self, Datum, ModifyTableState, OnConflictAction};

use super::{
    between_rows::{self, Code},
    statement,
};
use crate::{
    error::Result,
    pg::{catalog, tree::Tree, xact},
    table::{
        index_key::Key,
        indexes::keys::{
            batches::{self, Conflicts},
            lake_state::LakeState,
            probe,
        },
        lake::Lake,
        scan::custom_scan::outer_rows::{self, OuterRows},
    },
};

/// This many keys are looked up alone first. The number grows by the second one after rows were read in vain.
const SINGLE_KEYS: u32 = 4;
const PATIENCE_GROWTH: u32 = 8;
const KEYS_MAX: usize = 1024;

/// The rows that have a key.
pub struct Rows {
    pub ids: Vec<u64>,
    /// Otherwise they cannot be fetched, and the statement does not look at their values.
    pub are_remembered: bool,
}

/// What a statement has learned about one index. The memory of its executor owns it.
struct Search {
    writer: Tree<'static, ModifyTableState>,
    index: pg_sys::Oid,
    conflicts: RefCell<Conflicts>,
    /// The keys that are still looked up alone, and how many those were at first.
    single_keys: Cell<u32>,
    patience: Cell<u32>,
}

thread_local! {
    static SEARCHES: RefCell<Vec<*const Search>> = const { RefCell::new(Vec::new()) };
}

impl Drop for Search {
    fn drop(&mut self) {
        SEARCHES.with_borrow_mut(|all| all.retain(|other| !std::ptr::eq(*other, self)));
    }
}

fn action(writer: Tree<ModifyTableState>) -> OnConflictAction::Type {
    // SAFETY: the plan of this node is a ModifyTable.
    unsafe { (*writer.plan_state().plan().expect_kind::<pg_sys::ModifyTable>().as_ptr()).onConflictAction }
}

/// Like [`probe::rows`], for a search with a dirty snapshot. The transaction has locked the rows of the lake.
///
/// # Safety
/// The key has a value of the right type for each column.
pub unsafe fn rows(lake: &Rc<Lake>, key: &Key, state: LakeState) -> Result<Rows> {
    let writer = statement::sole_writer().filter(|writer| action(*writer) != OnConflictAction::ONCONFLICT_NONE);
    let Some(writer) = writer.filter(|_| !key.attributes().contains(&0)) else {
        // SAFETY: the key is passed on unchanged.
        return unsafe { probe::rows(lake, key, state, true) }.map(|ids| Rows { ids, are_remembered: true });
    };
    // Above READ COMMITTED, DO NOTHING has to know whether its snapshot sees the row.
    let are_remembered = action(writer) != OnConflictAction::ONCONFLICT_NOTHING || xact::uses_transaction_snapshot();
    // SAFETY: the executor is running, and the source has values of the right types.
    let ids = unsafe {
        let known = match statement::has_one_row(writer) {
            true => None,
            false => Search::of(writer, key.index.oid()).find(lake, key, state, are_remembered)?,
        };
        known.map_or_else(|| probe::rows(lake, key, state, are_remembered), Ok)?
    };
    Ok(Rows { ids, are_remembered })
}

impl Search {
    /// # Safety
    /// The result is used only while the executor runs.
    unsafe fn of<'a>(writer: Tree<'static, ModifyTableState>, index: pg_sys::Oid) -> &'a Self {
        // SAFETY: a search removes its entry when it is dropped.
        unsafe {
            let is_same = |it: &*const Self| (**it).writer == writer && (**it).index == index;
            &*SEARCHES.with_borrow(|all| all.iter().copied().find(is_same)).unwrap_or_else(|| {
                let (single_keys, patience) = (SINGLE_KEYS.into(), SINGLE_KEYS.into());
                let search = Self { writer, index, conflicts: RefCell::default(), single_keys, patience };
                let search = writer.plan_state().estate().memory().keep(search).cast_const();
                SEARCHES.with_borrow_mut(|all| all.push(search));
                search
            })
        }
    }

    /// Returns `None` if the key has to be looked up alone.
    unsafe fn find(&self, lake: &Rc<Lake>, key: &Key, state: LakeState, remembers: bool) -> Result<Option<Vec<u64>>> {
        let has_read_ahead = Cell::new(false);
        let upcoming = || self.upcoming(key).inspect(|_| has_read_ahead.set(true));
        // SAFETY: the source has an output of the right type for each attribute.
        let found =
            unsafe { batches::conflicts((lake, key, state), remembers, &mut self.conflicts.borrow_mut(), upcoming) }?;
        // The engine has declined, or the keys are not those of the source.
        if found.is_none() && has_read_ahead.get() {
            self.patience.set(self.patience.get().saturating_mul(PATIENCE_GROWTH));
            self.single_keys.set(self.patience.get());
        }
        Ok(found)
    }

    /// Returns the values of each key column in the current row of the source and in the next ones.
    fn upcoming(&self, key: &Key) -> Option<Vec<Vec<Option<Datum>>>> {
        if let Some(left) = self.single_keys.get().checked_sub(1) {
            self.single_keys.set(left);
            if left == 0 && !may_read_ahead(self.writer, key) {
                self.single_keys.set(u32::MAX);
            }
            return None;
        }
        // SAFETY: the node is inserting a row of its source.
        let source = unsafe { OuterRows::of_source(self.writer) };
        source.batch()?;
        // A partition may number its columns differently.
        let target = self.writer.first_target().relation().oid();
        let values = |attribute: &i16| {
            let name = CString::new(catalog::column_name(key.table.oid(), *attribute)).ok()?;
            Some(source.values(catalog::column_number(target, &name)?, KEYS_MAX))
        };
        key.attributes().iter().map(values).collect()
    }
}

/// Nothing else in the statement may be able to notice it. Like COPY, this then draws the numbers of a sequence early.
fn may_read_ahead(writer: Tree<ModifyTableState>, key: &Key) -> bool {
    let target = writer.first_target().relation().oid();
    // The rows in between may go to any partition.
    let code = match target == key.table.oid() {
        true => between_rows::code(writer, key.table),
        false => between_rows::code_of_partitions(writer, target),
    };
    let may_draw_numbers = code == Code::Inert && action(writer) == OnConflictAction::ONCONFLICT_NOTHING;
    code != Code::Any && outer_rows::source_has_no_side_effects(writer, may_draw_numbers)
}
