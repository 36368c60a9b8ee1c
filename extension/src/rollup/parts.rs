//! The *parts* of a rollup: the tables and partitions that hold the rows of its source, and its stored rows.
//!
//! DDL is not tracked. Instead, each part has a version that is derived from the catalogs, and counts as changed unless a
//! refresh has recorded that version. A statement that nobody foresaw therefore costs time, but no correctness.

use std::{cell::RefCell, collections::HashMap, ffi::CString, rc::Rc};

use coldfront_core::{
    ident::TableRef,
    ranges::{EVERYTHING, HIGHEST, LOWEST, Range},
};
use pgrx::pg_sys::{self, Oid};

use super::{
    key::KeyType,
    pending::Target,
    registry::{self, Rollup},
    triggers,
};
use crate::{
    catalog::{
        embedded, real_tables,
        table::{Kind, Table},
    },
    pg::{catalog, inval, io, memory::in_temporary_context, partition, syscache, tuples},
    validity::Basis,
};

/// `pg_inherits` and its index by child, for which pgrx has no bindings.
const INHERITS: (u32, u32) = (2611, 2680);
const DETACH_PENDING: i16 = 4;

/// The relation from which one rollup of a chain gets rows, or the stored table of the last one.
pub struct Input {
    pub level: usize,
    pub target: Target,
    pub ty: KeyType,
    root: Oid,
    /// The names of the columns that matter. The first has the time.
    pub columns: Vec<String>,
}

pub struct Part {
    pub relation: Oid,
    pub input: Rc<Input>,
    pub times: Range,
    /// This is `None` if changes can go unnoticed.
    pub version: Option<u64>,
    /// The lock that is needed to create or drop its triggers, if they are wrong.
    pub repair_lock: Option<u32>,
    pub lake: Option<TableRef>,
}

impl Input {
    /// Returns `None` if the relation has just been dropped.
    pub fn of(chain: &[Rc<Rollup>], level: usize) -> Option<Self> {
        let rollup = &chain[level.saturating_sub(1)];
        let definition = &rollup.definition;
        let (root, ty, time, others) = match level {
            0 => (definition.source, definition.bucket.input, definition.bucket.column, &definition.columns[..]),
            _ => (rollup.stored, definition.bucket.output, definition.bucket_column, &[][..]),
        };
        // SAFETY: the lookup accepts any attribute, and returns null or a C string.
        let name =
            |column: &i16| unsafe { pg_sys::get_attname(root, *column, true).as_ref().map(|it| catalog::text(it)) };
        let columns = [time].iter().chain(others).map(name).collect::<Option<_>>()?;
        Some(Self { level, target: Target::at(chain, level), ty, root, columns })
    }

    pub fn leaves(&self) -> Vec<Oid> {
        // A view that awaits its conversion can be written.
        let root = Table::of(self.root).filter(|_| catalog::relation_kind(self.root) == b'v');
        let base = root.filter(|view| view.kind == Kind::Decoupled).and_then(|view| view.real_table);
        let mut tree = catalog::with_descendants(base.unwrap_or(self.root), pg_sys::NoLock);
        tree.retain(|relation| catalog::relation_kind(*relation) != b'p');
        tree
    }

    pub fn time_column(&self, relation: Oid) -> Option<i16> {
        catalog::column_number(relation, &CString::new(self.columns[0].as_str()).ok()?)
    }

    /// Returns the times that the nearest bounds on the time column allow in a partition.
    fn times(&self, relation: Oid) -> Option<Range> {
        let parent = partition::parent(relation)?;
        // SAFETY: the bounds are used only in this call.
        let bounds = unsafe { partition::bounds(relation) }
            .filter(|_| partition::key_column(parent).is_some_and(|key| Some(key) == self.time_column(parent)));
        let Some(bounds) = bounds.filter(|it| !it.upperdatums().is_empty()) else {
            return self.times(parent);
        };
        let key = |bound| partition::first_value(bound).map(|value| self.ty.key(Some(value.constvalue())));
        let excluded = i64::from(bounds.upperdatums().len() == 1);
        let high = key(bounds.upperdatums()).map_or(HIGHEST, |end| (end - excluded).max(LOWEST));
        Some((key(bounds.lowerdatums()).unwrap_or(LOWEST), high))
    }
}

/// Returns the parts of a chain's last rollup.
pub fn of(chain: &[Rc<Rollup>]) -> Rc<[Part]> {
    type Known = (u64, Rc<[Basis]>, Rc<[Part]>);
    thread_local! {
        static KNOWN: RefCell<HashMap<Oid, Known>> = RefCell::default();
    }
    let (view, changes) = (registry::last(chain).view, inval::changes());
    if let Some((at, bases, known)) = KNOWN.with_borrow(|all| all.get(&view).cloned())
        && at == changes
        && !bases.iter().any(Basis::is_outdated)
    {
        return known;
    }
    // SAFETY: a basis has no pointer.
    let bases: Rc<[_]> =
        unsafe { in_temporary_context(|| chain.iter().map(|rollup| rollup.definition.basis()).collect()) };
    let (mut parts, definitions) = (Vec::new(), definition_versions(chain, &bases));
    for input in (0..=chain.len()).filter_map(|level| Input::of(chain, level)).map(Rc::new) {
        // SAFETY: a part has only names and numbers.
        let describe = |leaf| unsafe { in_temporary_context(|| describe(leaf, &input, definitions.as_deref())) };
        parts.extend(input.leaves().into_iter().map(describe));
    }
    let parts = Rc::<[Part]>::from(parts);
    KNOWN.with_borrow_mut(|all| all.insert(view, (changes, bases, parts.clone())));
    parts
}

/// Returns `None` if no stored result of the queries can be trusted.
fn definition_versions(chain: &[Rc<Rollup>], bases: &[Basis]) -> Option<Vec<u64>> {
    let mut numbers = Vec::new();
    for (rollup, basis) in chain.iter().zip(bases) {
        // A refresh has another search path than a read.
        if basis.gaps.is_mutable
            || basis.gaps.reads_any_setting
            || basis.gaps.is_ambiguous
            || rollup.definition.bucket.is_redefined()
        {
            return None;
        }
        let writers = basis.writers.iter().map(|writer| u64::from(writer.into_inner()));
        numbers.extend(rollup.version.numbers().into_iter().chain([basis.fingerprint]).chain(writers));
    }
    Some(numbers)
}

fn describe(relation: Oid, input: &Rc<Input>, definitions: Option<&[u64]>) -> Part {
    let (file, column) = (storage(relation), input.time_column(relation));
    let is_heap = catalog::relation_kind(relation) == b'r' && !real_tables::is_real_table(relation);
    let table = (!is_heap).then(|| Table::of(relation)).flatten();
    let triggers = column.filter(|_| is_heap).and_then(|column| triggers::versions(relation, input.target, column));
    let repair_lock = file
        .and(column)
        .filter(|_| triggers.is_none())
        .and_then(|column| triggers::lock_to_repair(relation, input.target, column));
    let version = || {
        let mut numbers = [definitions?, &[file?, column? as u64], &links(relation)?].concat();
        match &table {
            Some(table) => numbers.extend(lake_identity(relation, table)?),
            None => numbers.extend(triggers?.into_iter().flat_map(|version| version.numbers())),
        }
        Some(io::hash(&numbers.into_iter().flat_map(u64::to_le_bytes).collect::<Vec<_>>()))
    };
    // The bound of a cold partition moves without a new version.
    let times = (!Table::is_cold_partition(relation)).then(|| input.times(relation)).flatten().unwrap_or(EVERYTHING);
    let version = version();
    Part { relation, input: input.clone(), times, version, repair_lock, lake: table.map(|table| table.iceberg()) }
}

/// Returns the number of a relation's file, which TRUNCATE and rewrites change, unless a crash could empty it.
fn storage(relation: Oid) -> Option<u64> {
    let class = syscache::class(relation)?;
    (class.relpersistence as u8 == b'p').then_some(class.relfilenode.to_u32().into())
}

/// Returns the tables of which one is a partition or a child, at any depth.
pub fn ancestors(child: Oid) -> Vec<Oid> {
    let parents = tuples::matching((INHERITS.0.into(), INHERITS.1.into()), (1, child), None, |row| row.oid(2));
    parents.into_iter().flat_map(|parent| ancestors(parent).into_iter().chain([parent])).collect()
}

/// Returns the versions of the links to all ancestors, unless one is being detached.
fn links(child: Oid) -> Option<Vec<u64>> {
    let found = tuples::matching((INHERITS.0.into(), INHERITS.1.into()), (1, child), None, |row| {
        (row.number(DETACH_PENDING) == Some(0)).then(|| (row.oid(2), row.version()))
    });
    let mut numbers = Vec::new();
    for link in found {
        let (parent, version) = link?;
        numbers.extend(version.numbers().into_iter().chain(links(parent)?));
    }
    Some(numbers)
}

fn lake_identity(relation: Oid, table: &Table) -> Option<Vec<u64>> {
    let name = io::hash(table.iceberg_table.as_bytes());
    let mut numbers = vec![name, table.foreign_table?.to_u32().into(), embedded::is_used().into()];
    if table.real_table != Some(relation) {
        // The view of another server's tiered table has the cutoff in its rule.
        let rule = registry::with_rule(relation, |row| row.version());
        numbers.extend(rule.filter(|_| table.kind == Kind::ReadOnly)?.numbers());
    }
    Some(numbers)
}
