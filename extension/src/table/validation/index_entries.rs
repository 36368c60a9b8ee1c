//! Computes the entries that an index would have for a row, and discards them. That raises the errors of an insertion into
//! the index, for a row that is stored in a data file.

use std::{ffi::c_void, ptr::null_mut};

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Datum, IndexTuple, Relation, ffi::pg_guard_ffi_boundary},
};

use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        gate::Unprivileged,
        handles::{Rel, Slot},
        tree::{Tree, Walk},
    },
};

const PAGE_BYTES: usize = pg_sys::BLCKSZ as usize;
/// `BTMaxItemSize` of `access/nbtree.h`.
const BTREE_ROW_MAX_BYTES: usize = (PAGE_BYTES - 56) / 3 / 8 * 8 - 8;
/// `GiSTPageSize` of `access/gist_private.h`, less the row's line pointer.
const GIST_ROW_MAX_BYTES: usize = PAGE_BYTES - 44;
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

/// The state of one index, which lives as long as an executor's state.
pub struct Entries {
    estate: *mut pg_sys::EState,
    info: Tree<'static, pg_sys::IndexInfo>,
    predicate: *mut pg_sys::ExprState,
    method: Method,
}

impl Entries {
    /// # Safety
    /// The executor's state outlives the use of the result, and the index stays open for that long.
    pub unsafe fn new(index: Rel<'_>, estate: *mut pg_sys::EState, token: Unprivileged) -> Self {
        // SAFETY: the caller vouches for the executor's state, in whose memory everything is allocated.
        unsafe {
            Tree::new(estate).memory().run(|| {
                let info = Tree::new(token.index_info(index));
                let predicate = token.prepare_conditions(info.predicate().as_ptr(), estate);
                Self { estate, info, predicate, method: Method::of(index) }
            })
        }
    }

    pub fn info(&self) -> Tree<'_, pg_sys::IndexInfo> {
        self.info
    }

    /// Whether the access method is known to reject large values.
    pub fn have_limit(&self) -> bool {
        !matches!(self.method, Method::Other)
    }

    /// Returns the values and the null flags of a row's entry, unless the predicate excludes the row.
    ///
    /// # Safety
    /// As for [`Self::check`].
    pub unsafe fn values(&self, row: Slot<'_>) -> Option<([Datum; KEYS_MAX], [bool; KEYS_MAX])> {
        let (mut values, mut nulls) = ([Datum::null(); KEYS_MAX], [false; KEYS_MAX]);
        // SAFETY: the executor's state is valid, and the arrays have room for the columns of any index.
        unsafe {
            let context = pg_sys::MakePerTupleExprContext(self.estate);
            (*context).ecxt_scantuple = row.as_ptr();
            if !pg_sys::ExecQual(self.predicate, context) {
                return None;
            }
            let (first_value, first_null) = (values.as_mut_ptr(), nulls.as_mut_ptr());
            pg_sys::FormIndexDatum(self.info.as_ptr(), row.as_ptr(), self.estate, first_value, first_null);
        }
        Some((values, nulls))
    }

    /// Returns an error if an entry of a row is too large, and raises that of an expression. It allocates in the executor's
    /// memory for the current row.
    ///
    /// # Safety
    /// The index is that of [`Self::new`], and the slot has every column of its table that the index reads.
    pub unsafe fn check(&self, index: Rel<'_>, row: Slot<'_>) -> Result<()> {
        let count = index.index_attributes().len();
        // SAFETY: the executor's state is valid, and the arrays have a value for each column of the index.
        unsafe {
            let Some((values, nulls)) = self.values(row) else { return Ok(()) };
            PgMemoryContexts::For((*pg_sys::MakePerTupleExprContext(self.estate)).ecxt_per_tuple_memory)
                .switch_to(|_| self.method.form(index, &values[..count], &nulls[..count]))
        }
    }
}

/// Returns the attributes on which the entries of an index depend. Zero is the whole row.
pub fn attributes(index: Rel<'_>, info: Tree<pg_sys::IndexInfo>) -> Vec<i16> {
    let computed = [info.expressions(), info.predicate()].into_iter().flat_map(|list| list.own_nodes::<pg_sys::Var>());
    let stored = index.index_attributes().iter().copied().filter(|number| *number != 0);
    stored.chain(computed.map(|column| column.varattno())).collect()
}
