//! Derives the identity of computed keys from everything that they depend on, so that a change discards their runs.
//!
//! Trees are read in their text form, which has OIDs instead of names, and so survives renames and restarts.

use std::collections::BTreeSet;

use pgrx::pg_sys::{self, FirstNormalObjectId, SysCacheIdentifier};

use super::settings::Settings;
use crate::pg::{catalog, collation, compat, io, node};

// `pg_language.dat` and `pg_proc.dat` fix these OIDs.
const INTERNAL_LANGUAGE: u32 = 12;
const C_LANGUAGE: u32 = 13;
const CURRENT_SETTING: [u32; 2] = [2077, 3294];

pub struct Identity {
    pub text: String,
    /// The transactions that wrote the functions and labels. They reveal a change that was taken back during a build.
    pub writers: Vec<pg_sys::TransactionId>,
    /// The values in the identity, if the keys may depend on them.
    pub settings: Option<Settings>,
}

#[derive(Default)]
struct Facts {
    text: String,
    /// Each function comes with the value that `has_fixed_path` had at its call.
    functions: BTreeSet<(u32, bool)>,
    /// The current function, or one of its callers, sets `search_path`.
    has_fixed_path: bool,
    collations: BTreeSet<u32>,
    types: BTreeSet<u32>,
    may_follow_settings: bool,
    reads_any_setting: bool,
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
    /// `tree` is in the form of `nodeToString`. Returns `None` if the keys may depend on `search_path`, or on any setting at all.
    pub fn of(tree: &str) -> Option<Self> {
        // Functions such as those of citext use the default collation, whatever their arguments have.
        let mut facts = Facts { collations: [pg_sys::DEFAULT_COLLATION_OID.to_u32()].into(), ..Facts::default() };
        facts.add_tree(tree);
        // The text form of an extension's type may contain floats, and so may the result of any output function.
        let may_print = (!facts.types.is_empty() && tree.contains("{COERCEVIAIO"))
            || tree.contains(&format!(":funcresulttype {} ", pg_sys::CSTRINGOID.to_u32()));
        let settings = (facts.may_follow_settings || may_print).then(Settings::current);
        facts.text += &format!("{settings:?}");
        let versions: Vec<_> = facts.collations.iter().map(|oid| collation::version((*oid).into())).collect();
        let text = format!("{} {versions:?} {:016x}", pg_sys::PG_MAJORVERSION_NUM, io::hash(facts.text.as_bytes()));
        (!facts.reads_any_setting).then_some(Self { text, writers: facts.writers, settings })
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
                (_, Some(oid)) if field.ends_with("type") || field.ends_with("typeid") => self.add_type(oid.into()),
                _ => {}
            }
        }
    }

    /// Labels and attributes decide how a stored value is read, and a transaction that changes them may roll back.
    fn add_type(&mut self, ty: pg_sys::Oid) {
        if ty.to_u32() < FirstNormalObjectId || !self.types.insert(ty.to_u32()) {
            return;
        }
        // SAFETY: each lookup suits the kind of the type, and the descriptor is a copy.
        unsafe {
            pg_sys::check_stack_depth();
            match pg_sys::get_typtype(ty) as u8 {
                pg_sys::TYPTYPE_ENUM => self.add_labels(ty),
                pg_sys::TYPTYPE_DOMAIN => self.add_type(pg_sys::getBaseType(ty)),
                pg_sys::TYPTYPE_RANGE => self.add_type(pg_sys::get_range_subtype(ty)),
                pg_sys::TYPTYPE_MULTIRANGE => self.add_type(pg_sys::get_multirange_range(ty)),
                pg_sys::TYPTYPE_COMPOSITE => {
                    let row = pg_sys::lookup_rowtype_tupdesc_copy(ty, -1);
                    for field in (0..(*row).natts).map(|at| &*compat::attribute(row, at)) {
                        self.text += &format!("{:?}", (catalog::text(field.attname.data.as_ptr()), field.atttypmod));
                        let (ty, collation) = (field.atttypid.to_u32(), field.attcollation.to_u32());
                        self.add_tree(&format!(":vartype {ty} :varcollid {collation}"));
                    }
                }
                _ => self.add_type(pg_sys::get_element_type(ty)),
            }
        }
    }

    fn add_labels(&mut self, ty: pg_sys::Oid) {
        let (cache, none) = (SysCacheIdentifier::ENUMTYPOIDNAME as i32, pg_sys::Datum::null());
        let mut labels = BTreeSet::new();
        // SAFETY: the list has rows of `pg_enum`, and is pinned until it is released.
        unsafe {
            let list = pg_sys::SearchSysCacheList(cache, 1, ty.into(), none, none);
            for member in (*list).members.as_slice((*list).n_members as usize) {
                let tuple = &raw mut (**member).tuple;
                let form = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_enum>();
                labels.insert((form.oid.to_u32(), catalog::text(form.enumlabel.data.as_ptr())));
                self.writers.push((*(*tuple).t_data).t_choice.t_heap.t_xmin);
            }
            pg_sys::ReleaseCatCacheList(list);
        }
        self.text += &format!("{labels:?}");
    }

    fn add_function(&mut self, oid: u32) {
        self.reads_any_setting |= CURRENT_SETTING.contains(&oid);
        if oid < FirstNormalObjectId || !self.functions.insert((oid, self.has_fixed_path)) {
            return;
        }
        let cache = SysCacheIdentifier::PROCOID as i32;
        // SAFETY: the tuple is pinned until it is released, and each column has a variable length.
        let (language, [source, body, library, settings]) = unsafe {
            pg_sys::check_stack_depth();
            let Some(tuple) = pg_sys::SearchSysCache1(cache, oid.into()).as_mut() else { return };
            let form = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_proc>();
            self.text += &format!("{:?}", (oid, form.prolang.to_u32(), form.proisstrict));
            // A user's function in the language `internal` is often an immutable alias of a stable one.
            self.may_follow_settings |= form.prolang.to_u32() != C_LANGUAGE;
            self.writers.push((*tuple.t_data).t_choice.t_heap.t_xmin);
            use pg_sys::{Anum_pg_proc_probin, Anum_pg_proc_proconfig, Anum_pg_proc_prosqlbody, Anum_pg_proc_prosrc};
            let columns = [Anum_pg_proc_prosrc, Anum_pg_proc_prosqlbody, Anum_pg_proc_probin, Anum_pg_proc_proconfig];
            let texts = columns.map(|column| {
                let mut is_null = false;
                let value = pg_sys::SysCacheGetAttr(cache, tuple, column as i16, &raw mut is_null);
                if is_null { String::new() } else { io::with_varlena(value, |it| String::from_utf8_lossy(it).into()) }
            });
            let language = form.prolang.to_u32();
            pg_sys::ReleaseSysCache(tuple);
            (language, texts)
        };
        // Keys are computed without the session's search path, under which a name in source text could mean something else.
        let had_fixed_path = self.has_fixed_path;
        if settings.contains("search_path=") {
            self.has_fixed_path = !settings.contains("$user");
        }
        let resolves_names = body.is_empty() && ![INTERNAL_LANGUAGE, C_LANGUAGE].contains(&language);
        self.reads_any_setting |= resolves_names && !self.has_fixed_path;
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
        self.has_fixed_path = had_fixed_path;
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
