//! Computes the entries that a new index would have for the cold rows, and discards them. The index does not cover
//! those rows, but must accept each of them when an UPDATE or a rewrite brings it back to the heap part.

use std::{cell::Cell, ffi::c_void, ptr::null_mut};

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, CommandTag::CMDTAG_REINDEX, Datum, IndexTuple, Relation, ffi::pg_guard_ffi_boundary},
};

use crate::{
    catalog::table_changes::{self, Change},
    error::{Error, Result},
    pg::{
        catalog, compat,
        gate::Unprivileged,
        handles::{Rel, Snapshot},
        interrupts, node, privilege,
        tree::{Tree, Walk},
        xact,
    },
    table::{cold_reader::ColdReader, indexes::keys::lake_state::LakeState, lake::Lake, scan::cold_scan::Request},
};

const PAGE_BYTES: usize = pg_sys::BLCKSZ as usize;
/// `BTMaxItemSize` of `access/nbtree.h`.
const BTREE_ROW_MAX_BYTES: usize = (PAGE_BYTES - 56) / 3 / 8 * 8 - 8;
/// `GiSTPageSize` of `access/gist_private.h`, less the row's line pointer.
const GIST_ROW_MAX_BYTES: usize = PAGE_BYTES - 44;
/// Values of this total size fit in a row of any index, with all headers and padding.
const VALUES_SAFE_BYTES: i32 = pg_sys::BLCKSZ as i32 / 4;
/// Room for a `GinState`, also if a later minor release has added to it.
const GIN_STATE_BYTES: usize = 2 * crate::pg::layouts::offsets::BYTES_GinState;
const KEYS_MAX: usize = pg_sys::INDEX_MAX_KEYS as usize;

/// `access/gin_private.h` and `access/gist_private.h` are not part of the generated bindings.
mod raw {
    use super::{Datum, IndexTuple, Relation, c_void};

    unsafe extern "C-unwind" {
        pub fn initGinState(state: *mut c_void, index: Relation);
        pub fn ginExtractEntries(
            state: *mut c_void,
            column: u16,
            value: Datum,
            is_null: bool,
            count: *mut i32,
            categories: *mut *mut i8,
        ) -> *mut Datum;
        pub fn GinFormTuple(
            state: *mut c_void,
            column: u16,
            key: Datum,
            category: i8,
            data: *mut c_void,
            bytes: usize,
            items: i32,
            raises: bool,
        ) -> IndexTuple;
        pub fn initGISTstate(index: Relation) -> *mut c_void;
        pub fn gistFormTuple(
            state: *mut c_void,
            index: Relation,
            values: *const Datum,
            nulls: *const bool,
            is_leaf: bool,
        ) -> IndexTuple;
    }
}

thread_local! {
    /// The last index that was checked, and the state of the lake before that.
    static CHECKED: Cell<Option<(pg_sys::Oid, LakeState)>> = const { Cell::new(None) };
}

/// The access method of an index, with its state.
#[derive(Clone, Copy)]
enum Method {
    Btree,
    Gin(*mut c_void),
    Gist(*mut c_void),
    Other,
}

impl Method {
    fn of(index: Rel<'_>) -> Self {
        // SAFETY: the index is open and has the access method of each call. The boundary turns an ERROR into a panic.
        unsafe {
            match index.class().relam {
                pg_sys::BTREE_AM_OID => Self::Btree,
                pg_sys::GIST_AM_OID => Self::Gist(pg_guard_ffi_boundary(|| raw::initGISTstate(index.as_ptr()))),
                pg_sys::GIN_AM_OID => {
                    let state = pg_sys::palloc0(GIN_STATE_BYTES);
                    pg_guard_ffi_boundary(|| raw::initGinState(state, index.as_ptr()));
                    Self::Gin(state)
                }
                _ => Self::Other,
            }
        }
    }

    /// Forms the index rows for the values of one row of the table.
    unsafe fn form(self, index: Rel<'_>, values: &[Datum], nulls: &[bool]) -> Result<()> {
        // SAFETY: there is a value for each column of the index. The boundary turns an ERROR into an unwinding panic.
        let (row, maximum) = unsafe {
            // PostgreSQL 16 does not declare the arrays const.
            let (first_value, first_null) = (values.as_ptr().cast_mut(), nulls.as_ptr().cast_mut());
            match self {
                Self::Btree => (
                    pg_sys::index_form_tuple(index.descriptor().as_ptr(), first_value, first_null),
                    BTREE_ROW_MAX_BYTES,
                ),
                Self::Gist(state) => (
                    pg_guard_ffi_boundary(|| raw::gistFormTuple(state, index.as_ptr(), first_value, first_null, true)),
                    GIST_ROW_MAX_BYTES,
                ),
                Self::Gin(state) => {
                    for (column, (value, is_null)) in (1..).zip(values.iter().zip(nulls)) {
                        pg_guard_ffi_boundary(|| {
                            let (mut count, mut categories) = (0, null_mut());
                            let keys = raw::ginExtractEntries(
                                state,
                                column,
                                *value,
                                *is_null,
                                &raw mut count,
                                &raw mut categories,
                            );
                            for at in 0..count as usize {
                                raw::GinFormTuple(
                                    state,
                                    column,
                                    *keys.add(at),
                                    *categories.add(at),
                                    null_mut(),
                                    0,
                                    0,
                                    true,
                                );
                            }
                        });
                    }
                    return Ok(());
                }
                Self::Other => return Ok(()),
            }
        };
        // SAFETY: the row has just been formed.
        let bytes = usize::from(unsafe { (*row).t_info }) & pg_sys::INDEX_SIZE_MASK as usize;
        if bytes <= maximum {
            return Ok(());
        }
        let name = catalog::schema_and_name(index.oid()).1;
        let message = format!("index row size {bytes} exceeds maximum {maximum} for index \"{name}\"");
        Err(Error::refused("54000", message, "A cold row has this value. Index a hash of the value instead."))
    }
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
    let token = Unprivileged::require();
    // SAFETY: the executor's state is valid, and the slot has every column that the index reads.
    unsafe {
        let (info, method) = (Tree::new(token.index_info(index)), Method::of(index));
        let columns = index.index_attributes();
        let count = columns.len();
        let conditions = match method {
            _ if !(info.expressions().is_empty() && info.predicate().is_empty()) => Some(Vec::new()),
            Method::Other => None,
            _ => large_rows(table, columns),
        };
        let Some(conditions) = conditions else { return Ok(()) };
        let is_used = in_expressions(info);
        let request = Request {
            needs: &|number| columns.contains(&number) || is_used(number) || is_used(0),
            conditions: &conditions,
            ..Request::all(table, snapshot)
        };
        let (context, predicate) =
            (pg_sys::MakePerTupleExprContext(estate), token.prepare_conditions(info.predicate().as_ptr(), estate));

        let (mut values, mut nulls) = ([Datum::null(); KEYS_MAX], [false; KEYS_MAX]);
        let mut rows = ColdReader::open((table, lake), &request);
        let slot = rows.row().as_ptr();
        (*context).ecxt_scantuple = slot;
        while rows.next()?.is_some() {
            interrupts::serve();
            pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            if pg_sys::ExecQual(predicate, context) {
                pg_sys::FormIndexDatum(info.as_ptr(), slot, estate, values.as_mut_ptr(), nulls.as_mut_ptr());
                PgMemoryContexts::For((*context).ecxt_per_tuple_memory)
                    .switch_to(|_| method.form(index, &values[..count], &nulls[..count]))?;
            }
        }
        rows.close();

        Ok(())
    }
}

/// Returns a test for whether the expressions or the predicate of an index use an attribute. Zero is the whole row.
fn in_expressions(info: Tree<pg_sys::IndexInfo>) -> impl Fn(i16) -> bool {
    let columns = [info.expressions(), info.predicate()].into_iter().flat_map(|list| list.own_nodes::<pg_sys::Var>());
    let used: Vec<_> = columns.map(|column| column.varattno()).collect();
    move |number| used.contains(&number)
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
        true => is_rewritten && in_expressions(info)(0),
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
