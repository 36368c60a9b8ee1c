//! The rollups of the database, according to the current catalogs. No view is locked to read them, so that DDL on a rollup
//! never blocks a writer.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use coldfront_core::{ranges::Ranges, sqlstate};
use pgrx::pg_sys::{self, Oid};

use super::definition::Definition;
use crate::{
    catalog::own_tables,
    error::{Error, Result},
    pg::{
        catalog, config, inval,
        memory::in_temporary_context,
        tree::List,
        tuples::{self, RowVersion},
    },
};

/// `ev_action` in `pg_rewrite`.
pub(super) const RULE_ACTION: i16 = 8;

/// A row of the registry. Its view may have been replaced with one that is no rollup.
#[derive(Clone, Copy)]
pub struct Entry {
    pub view: Oid,
    pub stored: Oid,
    pub source: Oid,
}

pub struct Rollup {
    pub view: Oid,
    pub stored: Oid,
    /// The version of the view's rule.
    pub(super) version: RowVersion,
    pub(super) definition: Definition,
}

impl Rollup {
    /// Returns the name of the source's column of which it has buckets.
    pub fn bucket_input(&self) -> String {
        catalog::column_name(self.definition.source, self.definition.bucket.column)
    }
}

/// A rollup, preceded by the rollups on which it is built. The first one reads a table.
pub type Chain = Vec<Rc<Rollup>>;

thread_local! {
    static ENTRIES: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
    static KNOWN: RefCell<Rc<[Rc<Rollup>]>> = RefCell::new(Rc::new([]));
    /// The value of [`inval::changes`] for which they were read, and whether there are any.
    static READ_AT: Cell<Option<(u64, bool)>> = const { Cell::new(None) };
}

/// A test that cannot fail, and costs next to nothing.
pub fn may_have_any() -> bool {
    READ_AT.get() != Some((inval::changes(), false))
}

/// Returns `coldfront.rollup_view`, unless the extension is missing or has not been updated.
pub fn table() -> Option<Oid> {
    let table = Oid::from(catalog::relation_oid("coldfront", "rollup_view"));
    (table != Oid::INVALID && !config::is_binary_upgrade() && own_tables::is_own(table)).then_some(table)
}

fn update() {
    let changes = inval::changes();
    if READ_AT.get().is_none_or(|(at, _)| at != changes) {
        let load = || {
            let entry = |row: &tuples::Row| Entry { view: row.oid(1), stored: row.oid(2), source: row.oid(3) };
            let entries = table().map(|table| tuples::all(table, entry)).unwrap_or_default();
            KNOWN.set(read(&entries).into());
            READ_AT.set(Some((changes, !entries.is_empty())));
            ENTRIES.set(entries);
        };
        // SAFETY: the entries have only OIDs, and the definitions keep their trees as text.
        unsafe { in_temporary_context(load) };
    }
}

pub fn entry(test: impl Fn(&Entry) -> bool) -> Option<Entry> {
    update();
    ENTRIES.with_borrow(|all| all.iter().copied().find(test))
}

pub fn entries() -> Vec<Entry> {
    update();
    ENTRIES.with_borrow(Clone::clone)
}

pub fn all() -> Rc<[Rc<Rollup>]> {
    update();
    KNOWN.with_borrow(Rc::clone)
}

/// Reads the row of a view in `pg_rewrite`.
pub(super) fn with_rule<T>(view: Oid, read: impl FnOnce(&tuples::Row) -> T) -> Option<T> {
    let keys = [view.into(), c"_RETURN".as_ptr().into()];
    // SAFETY: the keys are those of the cache.
    unsafe { tuples::cached(pg_sys::SysCacheIdentifier::RULERELNAME, keys, read) }
}

fn read(entries: &[Entry]) -> Vec<Rc<Rollup>> {
    let former = KNOWN.with_borrow(Rc::clone);
    let load = |&Entry { view, stored, source }| {
        let rollup = with_rule(view, |rule| {
            let version = rule.version();
            let known = former.iter().find(|it| (it.view, it.stored, it.version) == (view, stored, version));
            known.cloned().or_else(|| {
                // SAFETY: the action of a view is a list of one query.
                let query = unsafe {
                    let action = pg_sys::stringToNode(pg_sys::text_to_cstring(rule.get(RULE_ACTION)?.cast_mut_ptr()));
                    List::<pg_sys::Query>::new(action.cast()).at(0)
                };
                let definition = Definition::of(query)?;
                Some(Rc::new(Rollup { view, stored, version, definition }))
            })
        });
        // CREATE OR REPLACE VIEW must not attach a rollup to the table of another owner.
        rollup?.filter(|rollup| rollup.definition.source == source)
    };
    entries.iter().filter_map(load).collect()
}

pub fn find(view: Oid) -> Option<Rc<Rollup>> {
    all().iter().find(|rollup| rollup.view == view).cloned()
}

pub fn chain(view: Oid) -> Option<Chain> {
    let mut chain: Chain = std::iter::successors(find(view), |rollup| find(rollup.definition.source)).collect();
    chain.reverse();
    let fits = |pair: &[Rc<Rollup>]| pair[0].definition.bucket_column == pair[1].definition.bucket.column;
    (!chain.is_empty() && chain.windows(2).all(fits)).then_some(chain)
}

pub fn chain_of_stored(table: Oid) -> Option<Chain> {
    chain(all().iter().find(|rollup| rollup.stored == table)?.view)
}

pub fn chains() -> Vec<Chain> {
    all().iter().filter_map(|rollup| chain(rollup.view)).collect()
}

pub fn require(view: Oid) -> Result<Chain> {
    chain(view).ok_or_else(|| {
        Error::refused(
            sqlstate::UNDEFINED_OBJECT,
            format!("coldfront: {} is not a rollup", catalog::qualified_name(view)),
            "If its view was replaced, or restored without the extension's data, create the rollup again.",
        )
    })
}

pub fn last(chain: &[Rc<Rollup>]) -> &Rollup {
    chain.last().expect("a chain has a rollup")
}

/// Maps times of the first rollup's source to buckets of the last rollup.
pub fn buckets(chain: &[Rc<Rollup>], times: &Ranges) -> Ranges {
    chain.iter().fold(times.clone(), |times, rollup| rollup.definition.bucket.of_times(&times))
}
