//! Lookups in the tree of a partitioned table. None of them takes a lock.

use pgrx::pg_sys;

use super::{
    catalog,
    gate::Unprivileged,
    handles::Rel,
    node,
    tree::{List, Tree},
};

/// The attribute number of `pg_partitioned_table.partattrs`.
const KEY_COLUMNS: i16 = 5;
/// Those of `partstrat`, `partclass` and `partcollation`.
const STRATEGY: i16 = 2;
const KEY_CLASSES: i16 = 6;
const KEY_COLLATIONS: i16 = 7;
/// The comparison function of a B-tree operator class, as in `access/nbtree.h`.
const BTORDER_PROC: i16 = 1;

unsafe extern "C-unwind" {
    /// `catalog/partition.h`; not part of the generated bindings.
    fn get_partition_ancestors(relation: pg_sys::Oid) -> *mut pg_sys::List;
    /// `catalog/pg_inherits.h`; not part of the generated bindings.
    fn find_inheritance_children(parent: pg_sys::Oid, lock: i32) -> *mut pg_sys::List;
}

/// Returns the table of which a relation is a partition.
pub fn parent(partition: pg_sys::Oid) -> Option<pg_sys::Oid> {
    // SAFETY: both lookups accept any OID, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        pg_sys::get_rel_relispartition(partition).then_some(())?;
        node::oids(pg_sys::ffi::pg_guard_ffi_boundary(|| get_partition_ancestors(partition))).first().copied()
    }
}

/// Returns a relation, followed by the tables of which it is a partition at any level.
pub fn with_ancestors(relation: pg_sys::Oid) -> impl Iterator<Item = pg_sys::Oid> {
    std::iter::successors(Some(relation), |child| parent(*child))
}

/// Returns the direct partitions of a table.
pub fn children(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    // SAFETY: the lookup accepts any OID, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        node::oids(pg_sys::ffi::pg_guard_ffi_boundary(|| find_inheritance_children(table, pg_sys::NoLock as i32)))
    }
}

/// Returns the attribute number of the first column of a table's partition key, unless that is an expression.
pub fn key_column(table: pg_sys::Oid) -> Option<i16> {
    // SAFETY: the attribute is an int2vector with at least one element.
    let first = |columns: pg_sys::Datum| unsafe { *(*columns.cast_mut_ptr::<pg_sys::int2vector>()).values.as_ptr() };
    with_attribute(pg_sys::SysCacheIdentifier::PARTRELID as i32, table, KEY_COLUMNS, first)
        .filter(|column| *column != 0)
}

/// The key of a table that is partitioned by list on a column.
#[derive(Clone, Copy)]
pub struct ListKey {
    pub table: pg_sys::Oid,
    comparison: pg_sys::Oid,
    collation: pg_sys::Oid,
}

impl ListKey {
    pub fn of(table: pg_sys::Oid) -> Option<Self> {
        let cache = pg_sys::SysCacheIdentifier::PARTRELID as i32;
        with_attribute(cache, table, STRATEGY, |strategy| strategy.value() as u8).filter(|it| *it == b'l')?;
        // SAFETY: both attributes are oidvectors with one element.
        let first = |all: pg_sys::Datum| unsafe { *(*all.cast_mut_ptr::<pg_sys::oidvector>()).values.as_ptr() };
        let class = with_attribute(cache, table, KEY_CLASSES, first)?;
        // SAFETY: the lookups accept any OID.
        let comparison = unsafe {
            let ty = pg_sys::get_opclass_input_type(class);
            pg_sys::get_opfamily_proc(pg_sys::get_opclass_family(class), ty, ty, BTORDER_PROC)
        };
        Some(Self { table, comparison, collation: with_attribute(cache, table, KEY_COLLATIONS, first)? })
    }

    /// Returns the attribute number of the key's column in another table of the same tree.
    pub fn column_in(self, other: pg_sys::Oid) -> Option<i16> {
        let name = catalog::column_name(self.table, key_column(self.table)?);
        catalog::column_number(other, &std::ffi::CString::new(name).ok()?)
    }

    /// Whether the key's table, which is `opened`, has a partition for a value.
    ///
    /// # Safety
    /// The value has the type of the key.
    pub unsafe fn has_partition(mut self, opened: Rel<'_>, value: Option<pg_sys::Datum>) -> bool {
        // SAFETY: PostgreSQL keeps a partition descriptor for as long as its table is open.
        Unprivileged::enter_for(opened, |token| unsafe {
            let bounds = token.partitions(opened, true).boundinfo;
            match (bounds.as_ref(), value) {
                (None, _) => false,
                (Some(known), _) if known.default_index >= 0 => true,
                (Some(known), None) => known.null_index >= 0,
                (Some(_), Some(value)) => {
                    let (mut function, mut is_equal) = (pg_sys::FmgrInfo::default(), false);
                    pg_sys::fmgr_info(self.comparison, &raw mut function);
                    let collation = &raw mut self.collation;
                    pg_sys::partition_list_bsearch(&raw mut function, collation, bounds, value, &raw mut is_equal) >= 0
                        && is_equal
                }
            }
        })
    }
}

/// Returns a copy of the bounds of a partition.
///
/// # Safety
/// The current memory context is not reset while the result is used.
pub unsafe fn bounds<'a>(partition: pg_sys::Oid) -> Option<Tree<'a, pg_sys::PartitionBoundSpec>> {
    // SAFETY: the attribute is the text of a PartitionBoundSpec.
    let parse = |text: pg_sys::Datum| unsafe {
        Tree::new(pg_sys::stringToNode(pg_sys::text_to_cstring(text.cast_mut_ptr())).cast())
    };
    with_attribute(
        pg_sys::SysCacheIdentifier::RELOID as i32,
        partition,
        pg_sys::Anum_pg_class_relpartbound as i16,
        parse,
    )
}

/// Returns the first value of a range bound, unless that is MINVALUE or MAXVALUE.
pub fn first_value(bound: List<pg_sys::PartitionRangeDatum>) -> Option<Tree<pg_sys::Const>> {
    bound.first()?.value()?.downcast()
}

/// A constraint of a partition, by its name or that of its column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Constraint<'a> {
    Check(&'a str),
    NotNull(&'a str),
}

/// Whether the planner can prove a constraint from a partition's bounds, its other NOT NULL constraints, and the CHECK
/// constraints in `given`. The proof can call the functions in these constraints.
pub fn implies(partition: Rel<'_>, given: &[String], wanted: Constraint) -> bool {
    let token = Unprivileged::require();
    // SAFETY: the descriptor is read before any expression is simplified, which could rebuild it. The boundary turns an
    // ERROR into an unwinding panic.
    unsafe {
        let (descriptor, mut premises, mut conclusion) = (partition.descriptor(), Vec::new(), None);
        for column in descriptor.attributes() {
            if column.attnotnull && !column.attisdropped {
                let test = node::make::<pg_sys::NullTest>();
                (*test).arg =
                    pg_sys::makeVar(1, column.attnum, column.atttypid, column.atttypmod, column.attcollation, 0).cast();
                (*test).nulltesttype = pg_sys::NullTestType::IS_NOT_NULL;
                match wanted == Constraint::NotNull(&catalog::name(&column.attname)) {
                    true => conclusion = Some(test.cast::<pg_sys::Node>()),
                    false => premises.push(test.cast::<pg_sys::Node>()),
                }
            }
        }
        for check in descriptor.checks() {
            let name = catalog::text(check.ccname);
            if wanted == Constraint::Check(&name) {
                conclusion = Some(pg_sys::stringToNode(check.ccbin).cast());
            } else if given.contains(&name) {
                premises.push(pg_sys::stringToNode(check.ccbin).cast());
            }
        }
        let Some(conclusion) = conclusion else { return false };
        premises.extend(node::members(token.partition_conditions(partition)));
        let simplify = |one| pg_sys::canonicalize_qual(token.fold(one).cast(), true);
        let conclusions = pg_sys::make_ands_implicit(simplify(conclusion));
        // A constraint also admits the rows for which it is NULL, so a weak implication is wanted.
        pg_sys::predicate_implied_by(conclusions, node::list(premises.into_iter().map(simplify)), true)
    }
}

fn with_attribute<T>(cache: i32, key: pg_sys::Oid, attribute: i16, read: impl FnOnce(pg_sys::Datum) -> T) -> Option<T> {
    // SAFETY: the tuple is pinned until it is released.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(cache, key.into()).as_mut()?;
        let mut is_null = false;
        let value = pg_sys::SysCacheGetAttr(cache, tuple, attribute, &raw mut is_null);
        let result = (!is_null).then(|| read(value));
        pg_sys::ReleaseSysCache(tuple);
        result
    }
}
