//! The expressions and the predicate of an index whose keys PostgreSQL computes.
//!
//! The relation cache has them with SQL functions inlined under the search path of whoever used them first. That form must
//! neither run as the table's owner nor supply the keys of other sessions, so they are prepared anew from the catalog.

use std::ptr::null_mut;

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Oid},
};

use crate::pg::{
    catalog, config,
    deadline::{Share, watch},
    gate::Unprivileged,
    handles::Rel,
    io, memory, node, privilege, subxact, switch,
    tree::{List, Walk},
    user_code, xact,
};

/// The trees refer to the table as range table entry 1.
pub struct Expressions {
    memory: pg_sys::MemoryContext,
    keys: List<'static>,
    predicate: List<'static>,
    has_user_objects: bool,
}

/// Runs code of a table's owner. Any reader can cause this, so it neither gets their search path nor sends them notices.
pub fn as_owner<T>(table: Oid, f: impl FnOnce() -> T) -> T {
    watch::note_table(table);
    let run = || xact::with_any_snapshot(f);
    let quietly = || config::with_setting(c"client_min_messages", c"error", run);
    privilege::as_restricted_owner(catalog::owner(table), || config::with_safe_search_path(quietly))
}

/// Whether a tree of an index equals one that refers to the table as `relid`.
pub fn is_same<'a>(own: impl Walk<'a>, other: impl Walk<'a>, relid: pg_sys::Index) -> bool {
    let (Some(mut own), Some(other)) = (own.root(), other.root()) else { return own.root() == other.root() };
    if relid != 1 && own.tag() == other.tag() {
        own = own.renumbered(1, relid as i32);
    }
    own.equals(other)
}

/// Whether the text of a tree may refer to anything that is not built in.
fn has_user_objects(tree: &str) -> bool {
    let numbers = tree.split(' ').filter_map(|word| word.trim_end_matches(['}', ')']).parse::<u32>().ok());
    numbers.max() >= Some(pg_sys::FirstNormalObjectId)
}

impl Expressions {
    /// Returns `None` if they cannot be prepared.
    pub fn of(index: Rel<'_>) -> Option<Self> {
        let (table, row) = (index.index_form().table, index.read(|entry| entry.rd_indextuple));
        // SAFETY: both columns hold trees, which are simplified as the relation cache does it. Their copies are
        // only lent out while this value keeps their memory.
        unsafe {
            let texts = [pg_sys::Anum_pg_index_indexprs, pg_sys::Anum_pg_index_indpred].map(|column| {
                let (cache, mut is_null) = (pg_sys::SysCacheIdentifier::INDEXRELID as i32, false);
                let text = pg_sys::SysCacheGetAttr(cache, row, column as i16, &raw mut is_null);
                (!is_null).then(|| io::with_text(text, str::to_owned))
            });
            if texts == [None, None] {
                return Some(Self {
                    memory: null_mut(),
                    keys: List::EMPTY,
                    predicate: List::EMPTY,
                    has_user_objects: false,
                });
            }
            let simplify = |token: Unprivileged| {
                let parse = |text: &str| pg_sys::stringToNode(node::c_string(text)).cast();
                let fold = |text: &Option<String>| token.fold(text.as_deref().map_or(null_mut(), parse));
                let [keys, predicate] = texts.each_ref().map(fold);
                [keys.cast(), pg_sys::make_ands_implicit(pg_sys::canonicalize_qual(predicate.cast(), false))]
            };
            let has_user_objects = texts.iter().flatten().any(|text| has_user_objects(text));
            let lists = match has_user_objects {
                // A refusal says nothing about the index, so it must not end up in the cached description.
                true if user_code::is_refused() => as_owner(table, || simplify(Unprivileged::require())),
                true => subxact::attempt(|| as_owner(table, || simplify(Unprivileged::require())))?,
                false => Unprivileged::enter_for(index, simplify),
            };
            lists.iter().for_each(|list| pg_sys::fix_opfuncids(list.cast()));
            let memory = memory::child_of(pg_sys::CacheMemoryContext, c"coldfront index expressions");
            let [keys, predicate] =
                PgMemoryContexts::For(memory).switch_to(|_| lists.map(|list| List::new(node::copy(list))));
            Some(Self { memory, keys, predicate, has_user_objects })
        }
    }

    /// Whether all sessions can rely on the keys that this one computes. Another role could steer the owner's functions,
    /// and a drain has no time for them.
    pub fn may_be_computed_here(&self, table: Oid) -> bool {
        !self.has_user_objects
            || (switch::may_become(catalog::owner(table)) && watch::current_share() != Some(Share::Brief))
    }

    pub fn has_user_objects(&self) -> bool {
        self.has_user_objects
    }

    /// Returns an expression for each key column that is not a column of the table.
    pub fn keys(&self) -> List<'_> {
        self.keys
    }

    pub fn predicate(&self) -> List<'_> {
        self.predicate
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
