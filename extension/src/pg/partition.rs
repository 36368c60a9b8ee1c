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
