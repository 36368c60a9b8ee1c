//! The expressions and the predicate of an index whose keys PostgreSQL computes.
//!
//! The relation cache has them with SQL functions inlined under the search path of whoever used them first. That form must
//! neither run as the table's owner nor supply the keys of other sessions, so they are prepared anew from the catalog.

use std::ptr::null_mut;

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Node, Oid, Relation},
};

use crate::pg::{catalog, config, io, memory, node, privilege, subxact, xact};

/// The trees refer to the table as range table entry 1.
pub struct Expressions {
    memory: pg_sys::MemoryContext,
    /// One for each key column that is not a column of the table.
    pub keys: *mut pg_sys::List,
    pub predicate: *mut pg_sys::List,
}

/// Runs code of a table's owner. Any reader can cause this, so it neither gets their search path nor sends them notices.
pub fn as_owner<T>(table: Oid, f: impl FnOnce() -> T) -> T {
    let run = || if xact::active_snapshot().is_some() { f() } else { xact::with_snapshot(f) };
    let quietly = || config::with_setting(c"client_min_messages", c"error", run);
    privilege::as_restricted_owner(catalog::owner(table), || privilege::with_safe_search_path(quietly))
}

/// Whether a tree of an index equals one that refers to the table as `relid`.
///
/// # Safety
/// Both trees are null or valid.
pub unsafe fn is_same(mut own: *mut Node, other: *mut Node, relid: pg_sys::Index) -> bool {
    // SAFETY: only a copy is changed.
    unsafe {
        if relid != 1 && !own.is_null() && !other.is_null() && (*own).type_ == (*other).type_ {
            own = node::copy(own);
            pg_sys::ChangeVarNodes(own, 1, relid as i32, 0);
        }
        pg_sys::equal(own.cast(), other.cast())
    }
}

/// Whether the text of a tree may refer to anything that is not built in.
fn has_user_objects(tree: &str) -> bool {
    let numbers = tree.split(' ').filter_map(|word| word.trim_end_matches(['}', ')']).parse::<u32>().ok());
    numbers.max() >= Some(pg_sys::FirstNormalObjectId)
}

impl Expressions {
    /// Returns `None` if they cannot be prepared.
    ///
    /// # Safety
    /// The index is open.
    pub unsafe fn of(index: Relation) -> Option<Self> {
        // SAFETY: both columns hold trees, which are simplified as the relation cache does it.
        unsafe {
            let texts = [pg_sys::Anum_pg_index_indexprs, pg_sys::Anum_pg_index_indpred].map(|column| {
                let (cache, mut is_null) = (pg_sys::SysCacheIdentifier::INDEXRELID as i32, false);
                let text = pg_sys::SysCacheGetAttr(cache, (*index).rd_indextuple, column as i16, &raw mut is_null);
                (!is_null).then(|| io::with_text(text, str::to_owned))
            });
            if texts == [None, None] {
                return Some(Self { memory: null_mut(), keys: null_mut(), predicate: null_mut() });
            }
            let simplify = || {
                let parse = |text: &str| pg_sys::stringToNode(node::c_string(text)).cast();
                let fold = |text: &Option<String>| {
                    pg_sys::eval_const_expressions(null_mut(), text.as_deref().map_or(null_mut(), parse))
                };
                let [keys, predicate] = texts.each_ref().map(fold);
                [keys.cast(), pg_sys::make_ands_implicit(pg_sys::canonicalize_qual(predicate.cast(), false))]
            };
            let lists = match texts.iter().flatten().any(|text| has_user_objects(text)) {
                true => subxact::attempt(|| as_owner((*(*index).rd_index).indrelid, simplify))?,
                false => simplify(),
            };
            lists.iter().for_each(|list| pg_sys::fix_opfuncids(list.cast()));
            let memory = memory::child_of(pg_sys::CacheMemoryContext, c"coldfront index expressions");
            let [keys, predicate] = PgMemoryContexts::For(memory).switch_to(|_| lists.map(|list| node::copy(list)));
            Some(Self { memory, keys, predicate })
        }
    }
}

impl Drop for Expressions {
    fn drop(&mut self) {
        unsafe extern "C-unwind" {
            /// Declared without pgrx's guard, because this also runs while the process exits.
            fn MemoryContextDelete(context: pg_sys::MemoryContext);
        }
        if !self.memory.is_null() {
            // SAFETY: the context belongs to this value, and has no callbacks.
            unsafe { MemoryContextDelete(self.memory) };
        }
    }
}
