//! Derives the identity of computed keys from everything that they depend on, so that a change discards their runs.
//!
//! Trees are read in their text form, which has OIDs instead of names, and so survives renames and restarts.

use std::collections::BTreeSet;

use pgrx::pg_sys::{self, FirstNormalObjectId, SysCacheIdentifier};

use crate::pg::{collation, io, node};

pub struct Identity {
    pub text: String,
    /// The transactions that wrote the functions. They reveal a change that was taken back during a build.
    pub writers: Vec<pg_sys::TransactionId>,
}

#[derive(Default)]
struct Facts {
    text: String,
    functions: BTreeSet<u32>,
    collations: BTreeSet<u32>,
    writers: Vec<pg_sys::TransactionId>,
}

/// Returns each word of a tree with the one before it, which may be the name of its field.
fn fields(tree: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::once("").chain(tree.split(' ')).zip(tree.split(' '))
}

fn number(word: &str) -> Option<u32> {
    word.trim_end_matches(['}', ')']).parse().ok()
}

/// Whether a tree may refer to anything that is not built in.
pub fn has_user_objects(tree: &str) -> bool {
    tree.split(' ').filter_map(number).any(|oid| oid >= FirstNormalObjectId)
}

impl Identity {
    /// `tree` is in the form of `nodeToString`.
    pub fn of(tree: &str) -> Self {
        // Functions such as those of citext use the default collation, whatever their arguments have.
        let mut facts = Facts { collations: [pg_sys::DEFAULT_COLLATION_OID.to_u32()].into(), ..Facts::default() };
        facts.add_tree(tree);
        let versions: Vec<_> = facts.collations.iter().map(|oid| collation::version((*oid).into())).collect();
        let text = format!("{} {versions:?} {:016x}", pg_sys::PG_MAJORVERSION_NUM, io::hash(facts.text.as_bytes()));
        Self { text, writers: facts.writers }
    }
}

impl Facts {
    fn add_tree(&mut self, tree: &str) {
        for (field, word) in fields(tree) {
            let is_position = field == ":location";
            self.text.extend([if is_position { word.trim_start_matches(|c| c != '}') } else { word }, " "]);
            match (field, number(word)) {
                (":funcid" | ":opfuncid", Some(function)) => self.add_function(function),
                (":inputcollid" | ":varcollid" | ":resultcollid" | ":constcollid", Some(oid @ 1..)) => {
                    self.collations.insert(oid);
                }
                _ => {}
            }
        }
    }

    fn add_function(&mut self, oid: u32) {
        if oid < FirstNormalObjectId || !self.functions.insert(oid) {
            return;
        }
        let cache = SysCacheIdentifier::PROCOID as i32;
        // SAFETY: the tuple is pinned until it is released, and each column has a variable length.
        let [source, body, library, settings] = unsafe {
            pg_sys::check_stack_depth();
            let Some(tuple) = pg_sys::SearchSysCache1(cache, oid.into()).as_mut() else { return };
            let form = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_proc>();
            self.text += &format!("{:?}", (oid, form.prolang.to_u32(), form.proisstrict));
            self.writers.push((*tuple.t_data).t_choice.t_heap.t_xmin);
            use pg_sys::{Anum_pg_proc_probin, Anum_pg_proc_proconfig, Anum_pg_proc_prosqlbody, Anum_pg_proc_prosrc};
            let columns = [Anum_pg_proc_prosrc, Anum_pg_proc_prosqlbody, Anum_pg_proc_probin, Anum_pg_proc_proconfig];
            let texts = columns.map(|column| {
                let mut is_null = false;
                let value = pg_sys::SysCacheGetAttr(cache, tuple, column as i16, &raw mut is_null);
                if is_null { String::new() } else { io::with_varlena(value, |it| String::from_utf8_lossy(it).into()) }
            });
            pg_sys::ReleaseSysCache(tuple);
            texts
        };
        self.text += &format!("{:?}", (&source, library, settings));
        self.add_tree(&body);
        // PostgreSQL does not record what source text calls, so all functions count that it seems to name.
        for before in source.rsplit('(').skip(1).map(str::trim_end) {
            let name = match before.strip_suffix('"') {
                Some(quoted) => quoted.rsplit('"').next().map(str::to_owned),
                None => before.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().map(str::to_ascii_lowercase),
            };
            name.iter().flat_map(|name| functions_named(name)).for_each(|callee| self.add_function(callee));
        }
    }
}

fn functions_named(name: &str) -> BTreeSet<u32> {
    let (cache, none) = (SysCacheIdentifier::PROCNAMEARGSNSP as i32, pg_sys::Datum::null());
    // SAFETY: the name is cut to the length of its type, and the list is pinned until it is released.
    unsafe {
        let name = io::call(pg_sys::namein, &[Some(node::c_string(name).into())]);
        let list = pg_sys::SearchSysCacheList(cache, 1, name, none, none);
        let members = (*list).members.as_slice((*list).n_members as usize).iter();
        let forms = members.map(|it| &*pg_sys::GETSTRUCT(&raw mut (**it).tuple).cast::<pg_sys::FormData_pg_proc>());
        let found = forms.filter(|it| !pg_sys::isAnyTempNamespace(it.pronamespace)).map(|it| it.oid.to_u32()).collect();
        pg_sys::ReleaseCatCacheList(list);
        found
    }
}
