//! Computes the entries that a new index would have for the cold rows, and discards them. The index does not cover
//! those rows, but must accept each of them when an UPDATE or a rewrite brings it back to the heap part.

use std::cell::Cell;

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, CommandTag::CMDTAG_REINDEX},
};

use super::{
    expressions::{Kind, kind},
    index_entries::{Entries, attributes},
};
use crate::{
    catalog::table_changes::{self, Change},
    error::Result,
    fdw::Nested,
    pg::{
        catalog, compat,
        gate::Unprivileged,
        handles::{Rel, Snapshot},
        interrupts, node, privilege,
        tree::Tree,
        xact,
    },
    table::{cold_reader::ColdReader, indexes::keys::lake_state::LakeState, lake::Lake, scan::cold_scan::Request},
};

/// Values of this total size fit in a row of any index, with all headers and padding.
const VALUES_SAFE_BYTES: i32 = pg_sys::BLCKSZ as i32 / 4;
thread_local! {
    /// The last index that was checked, and the state of the lake before that.
    static CHECKED: Cell<Option<(pg_sys::Oid, LakeState)>> = const { Cell::new(None) };
}

/// Returns the conditions for the rows that may be too large for an index on plain columns, or `None` if no row is.
pub(in crate::table) fn large_rows<'a>(table: Rel<'a>, columns: &[i16]) -> Option<Vec<Tree<'a>>> {
    // SAFETY: a missing column raises an error, and the functions get arguments of their types.
    unsafe {
        let share = VALUES_SAFE_BYTES / columns.len() as i32;
        let mut tests = Vec::new();
        for number in columns {
            let column = node::column(1, table.oid(), *number);
            let mut typmod = (*column).vartypmod;
            let ty = pg_sys::getBaseTypeAndTypmod((*column).vartype, &raw mut typmod);
            let fixed = i32::from(pg_sys::get_typlen(ty));
            if (0..=share).contains(&if fixed > 0 { fixed } else { pg_sys::type_maximum_size(ty, typmod) }) {
                continue;
            }
            if ![pg_sys::TEXTOID, pg_sys::VARCHAROID].contains(&ty) {
                return Some(Vec::new());
            }
            let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
            let text = pg_sys::makeRelabelType(column.cast(), pg_sys::TEXTOID, -1, (*column).varcollid, form);
            let length = node::call(pg_sys::F_OCTET_LENGTH_TEXT, pg_sys::INT4OID, &[text.cast()]);
            let none = pg_sys::InvalidOid;
            let limit = pg_sys::makeConst(pg_sys::INT4OID, -1, none, 4, share.into(), false, true);
            let less = pg_sys::Int4LessOperator.into();
            tests.push(pg_sys::make_opclause(less, pg_sys::BOOLOID, false, limit.cast(), length.cast(), none, none));
        }
        (!tests.is_empty()).then(|| vec![Tree::new(node::connective(pg_sys::BoolExprType::OR_EXPR, tests))])
    }
}

/// Raises the error that the build of an index would raise if the cold rows were in the heap part.
pub fn check(table: Rel<'_>, index: Rel<'_>) -> Result<()> {
    // REINDEX CONCURRENTLY creates a copy of an index, which accepts the same rows as a valid original.
    let is_copy = !index.index_form().is_ready && xact::is_running(CMDTAG_REINDEX) && !has_failed_index(table);
    let Some(lake) = Lake::of(table)?.filter(|lake| !lake.is_empty_tier() && !is_copy) else { return Ok(()) };
    assert_eq!(index.index_form().table, table.oid(), "the index belongs to the table");
    CHECKED.set(Some((index.oid(), LakeState::of(&lake)?)));
    privilege::as_restricted_owner(table.class().relowner, || {
        // SAFETY: the index belongs to the table, and the executor's state outlives everything that is allocated in it.
        compat::with_search_path_of_index_builds(|| unsafe {
            let estate = pg_sys::CreateExecutorState();
            let outcome = PgMemoryContexts::For((*estate).es_query_cxt)
                .switch_to(|_| xact::with_newest_snapshot(|snapshot| scan((table, &lake), index, estate, snapshot)));
            pg_sys::FreeExecutorState(estate);
            outcome
        })
    })
}

unsafe fn scan(
    (table, lake): (Rel<'_>, &Lake),
    index: Rel<'_>,
    estate: *mut pg_sys::EState,
    snapshot: Snapshot<'_>,
) -> Result<()> {
    // SAFETY: the executor's state is valid, and the slot has every column that the index reads.
    unsafe {
        let entries = Entries::new(index, estate, Unprivileged::require());
        let columns = index.index_attributes();
        // A predicate that cannot fail only tells which rows have entries.
        let (keys, predicate) = (entries.info().expressions(), entries.info().predicate());
        let is_filter = kind(predicate) == Kind::Comparison;
        let conditions = match !keys.is_empty() || !is_filter {
            true => Some(Vec::new()),
            false => entries.have_limit().then(|| large_rows(table, columns)).flatten(),
        };
        let Some(mut conditions) = conditions else { return Ok(()) };
        conditions.extend(predicate.iter().filter(|_| is_filter));
        let used = attributes(index, entries.info());
        let request = Request {
            needs: &|number| used.contains(&number) || used.contains(&0),
            conditions: &conditions,
            nested: Nested { needs_only_values: true, ..Nested::default() },
            ..Request::all(table, snapshot)
        };
        let mut rows = ColdReader::open((table, lake), &request);
        while rows.next()?.is_some() {
            interrupts::serve();
            pg_sys::MemoryContextReset((*pg_sys::MakePerTupleExprContext(estate)).ecxt_per_tuple_memory);
            entries.check(index, rows.row())?;
        }
        rows.close();
        Ok(())
    }
}

/// Whether an open table has an invalid index other than the copies that this transaction has created.
fn has_failed_index(table: Rel<'_>) -> bool {
    let has_failed = |index: Rel<'_>| !index.index_form().is_valid && index.read(|entry| entry.rd_createSubid) == 0;
    table.indexes().into_iter().any(|index| catalog::with_relation(index, pg_sys::AccessShareLock, has_failed))
}

/// Has an invalid index checked like a new one if REINDEX or a rewrite is about to make it valid. The same goes for an
/// index on whole rows, which a rewrite changes without creating the index again.
pub fn before_build(index: Rel<'_>, info: Tree<pg_sys::IndexInfo>) {
    let form = index.index_form();
    let is_rewritten = table_changes::of(form.table).iter().any(Change::affects_columns);
    let needs_check = match form.is_valid {
        true => is_rewritten && attributes(index, info).contains(&0),
        false => !info.is_concurrent() && (is_rewritten || xact::is_running(CMDTAG_REINDEX)),
    };
    if needs_check {
        table_changes::note(index.oid(), Change::IndexCreated);
    }
}

/// CREATE INDEX CONCURRENTLY is checked in its first transaction. Until writers maintain the index, further rows can
/// reach the lake, so its last scan repeats the check if the lake has changed.
pub fn before_last_scan(table: Rel<'_>, index: Rel<'_>) -> Result<()> {
    let Some((_, state)) = CHECKED.take().filter(|(checked, _)| *checked == index.oid()) else { return Ok(()) };
    match Lake::of(table)? {
        Some(lake) if LakeState::of(&lake)? != state => check(table, index),
        _ => Ok(()),
    }
}
